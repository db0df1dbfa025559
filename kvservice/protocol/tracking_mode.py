"""The options of client-side caching (CLIENT TRACKING), and what it needs to know of scripts."""

from __future__ import annotations

from typing import Final

MODE_OF_CACHING: Final = {b"YES": "optin", b"NO": "optout"}
"""The mode in which each argument of CLIENT CACHING is valid."""


class TrackingMode:
    """The tracking options of one client."""

    __slots__ = (
        "asks",
        "has_added_data",
        "is_broadcast",
        "is_broken",
        "is_marked",
        "may_have_cached",
        "no_loop",
        "prefixes",
        "redirect",
    )

    def __init__(self) -> None:
        self.is_broadcast = False
        """BCAST: invalidations are sent for all keys with certain prefixes, instead of for the keys read."""
        self.prefixes: dict[bytes, None] = {}
        self.asks = ""
        """``optin`` tracks only reads after CLIENT CACHING YES; ``optout`` all but those after CLIENT CACHING NO."""
        self.is_marked = False
        """Whether CACHING was sent for the next command."""
        self.has_added_data = False
        """Whether the client's last command may have taken memory above maxmemory."""
        self.may_have_cached = True
        """False for a client in OPTIN mode that has never sent CLIENT CACHING YES."""
        self.no_loop = False
        """NOLOOP: no invalidations for the client's own writes."""
        self.redirect = 0
        """REDIRECT: the id of the connection that receives the invalidations, or 0."""
        self.is_broken = False
        """Whether that connection is gone."""

    @property
    def tracks_next(self) -> bool:
        """Whether the keys that the next command reads are tracked."""
        return not self.is_broadcast and not (self.asks and self.is_marked != (self.asks == "optin"))


class ScriptReads:
    """The keys that a client's scripts have read in one batch. A key that was read twice may be in several sets."""

    __slots__ = ("changed", "current", "index", "is_complete", "overwritten")

    def __init__(self, index: int, *, is_complete: bool = True) -> None:
        self.index = index
        """The last entry that was applied when the batch began."""
        self.current: dict[bytes, None] = {}
        """The keys that have not changed since they were last read."""
        self.changed: dict[bytes, None] = {}
        """The keys that have changed since they were read, and not certainly by the client itself."""
        self.overwritten: dict[bytes, None] = {}
        """The keys that the client itself has changed since it read them."""
        self.is_complete = is_complete
        """If False, the scripts may have read any other key too."""
