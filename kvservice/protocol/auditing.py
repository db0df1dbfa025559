"""What a command declares to be in the audit trail (node/audit), and the event that it leaves there.

Guarantees: an event's texts are bounded, and have no control characters.
Leaves to the declaration: leaving out secrets, in ``Audit.shown``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Flag, auto
from typing import Final, NamedTuple

from msgspec import Struct, msgpack

from kvservice.settings.printable import escaped, quoted

Words = Sequence[bytes]

MANY_KEYS: Final = 1_000
"""A command, script or transaction that deletes so many keys does so in bulk.

``xargs`` sends several thousands at a time, and applications far fewer."""
WORDS_MAX: Final = 24
WORD_BYTES_MAX: Final = 100
TEXT_CHARACTERS_MAX: Final = 600
"""Enough for a user's rules or an index's schema, while a line stays near 1 KiB."""


class State(Flag):
    """Replicated state that node commands and administrative calls change through internal commands."""

    NONE = 0
    USERS = auto()
    SETTINGS = auto()
    SHARDS = auto()
    TIME = auto()


def no_words(_args: Words) -> Words:
    """Show no argument."""
    return ()


class Audit(NamedTuple):
    """How a command appears in the audit trail."""

    name: str = ""
    """Replaces the name of an internal command by what its client has called."""
    shown: Callable[[Words], Words] | None = None
    """Returns the arguments to show. None: all that follow the name."""
    applies: Callable[[Words], bool] | None = None
    """Returns whether a call with these arguments is audited. None: every call is."""
    through: State = State.NONE
    """For a node command: the state whose next change is its entry."""
    step_of: State = State.NONE
    """For the internal command that makes such a change. It leaves no event, but gives its index to the one that is
    under way. If it shows arguments, the other command must have one of them."""
    only_many_keys: bool = False
    """Whether only calls with MANY_KEYS are audited, and the others take the fast path. The function then calls
    ``tables.on_audited`` itself, because a wrapper would slow them."""


AUDITED: Final = Audit()


class AuditEvent(Struct, kw_only=True):
    """The fields of an event. It travels by name, so that versions can add fields."""

    command: str
    arguments: str = ""
    user: str | None
    """None only in the header of a stored entry whose client was not described."""
    address: str
    client_name: str = ""
    outcome: str = "done"
    index: int | None = None
    after_index: int | None = None
    """Without ``index``: an entry that did not have the change yet."""
    shard: int = 0
    db: int | None = None
    script: str = ""
    count: int = 1
    """How often a client's scripts have called the command in this entry."""
    origin: bytes = b""
    """In the header of an entry: the process that is to write the event."""
    relayed_over: int = 0
    """That process's number for the link to the client's node, if that belongs to another shard."""


encode_events: Final = msgpack.Encoder().encode
decode_events: Final = msgpack.Decoder(list[AuditEvent]).decode


def text_of(word: bytes) -> str:
    """Return the beginning of a client's text."""
    return escaped(bytes(word[:WORD_BYTES_MAX])) + "…" * (len(word) > WORD_BYTES_MAX)


def line_of(words: Words) -> str:
    """Return the first arguments as on a command line, and how many there are if some are left out."""
    shown: list[str] = []
    room = TEXT_CHARACTERS_MAX
    for word in words[:WORDS_MAX]:
        text = text_of(word)
        if not text or " " in text or '"' in text:
            text = quoted(bytes(word[:WORD_BYTES_MAX])) + "…" * (len(word) > WORD_BYTES_MAX)
        if (room := room - len(text) - 1) < 0:
            break
        shown.append(text)
    return " ".join(shown if len(shown) == len(words) else [*shown, f"… ({len(words)} in all)"])
