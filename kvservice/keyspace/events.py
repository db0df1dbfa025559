"""The classes of keyspace events, and the setting ``notify-keyspace-events`` that selects which are published.

A command reports an event right after it has changed the key::

    if ctx.on_event is not None:
        ctx.on_event(HASH, b"hset", key)

With no subscribers this costs one check. state_machine/tables/notifications delivers the events.

Reference: the Redis page "Keyspace notifications"; names, order and conditions of the events are those of Redis 7.2.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

GENERIC: Final = b"g"
STRING: Final = b"$"
LIST: Final = b"l"
SET: Final = b"s"
HASH: Final = b"h"
SORTED_SET: Final = b"z"
STREAM: Final = b"t"
MODULE: Final = b"d"
"""The class of the JSON commands, which are a module in Redis."""
EXPIRED: Final = b"x"
EVICTED: Final = b"e"
NEW: Final = b"n"
MISSED: Final = b"m"
WHOLE: Final = b""
"""The class of FLUSHDB and SWAPDB. Redis publishes no event for them, so the class has no letter."""
FEED_ONLY: Final = b"-"
"""The class of changes for which Redis publishes no event. Only the change feed (gRPC Watch) reports them."""

NOTIFY: Final = "notify-keyspace-events"
ALL: Final = "g$lshzxetd"
"""The classes that the letter A stands for."""
BY_KEY: Final = "K"
BY_EVENT: Final = "E"
LETTERS: Final = frozenset(ALL + "AKEmn")


def letters_of(text: str) -> str:
    """Return the letters of a setting, each once and in Redis's order. Raise ValueError for an unknown letter."""
    wanted = set(text)
    if not wanted <= LETTERS:
        raise ValueError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    if "A" in wanted or wanted.issuperset(ALL):
        wanted = wanted.difference(ALL) | {"A"}
    return "".join(letter for letter in f"A{ALL}nKEm" if letter in wanted)


def shown(letters: str) -> str:
    """Format the result of ``letters_of`` as CONFIG GET does, which hides n next to A although n stays in effect."""
    return letters.replace("n", "") if "A" in letters else letters


def classes_of(letters: Iterable[str]) -> frozenset[bytes]:
    """Return the classes that letters of a setting stand for."""
    named = set(letters)
    return frozenset(letter.encode() for letter in (named | set(ALL) if "A" in named else named) - set("AKE"))
