"""Keyspace events: their classes, and the setting ``notify-keyspace-events`` that names those which are told.

A command that changes a key says so where it does, behind the change::

    if ctx.on_event is not None:
        ctx.on_event(HASH, b"hset", key)

Nobody listens most of the time, and then this costs one look. Who listens is in state_machine/tables/notifications.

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
EXPIRED: Final = b"x"
EVICTED: Final = b"e"
NEW: Final = b"n"
MISSED: Final = b"m"
WHOLE: Final = b""
"""Of what happens to all keys of a database. Redis tells nobody of it, and so there is no letter."""
UNTOLD: Final = b"-"
"""Of a change that Redis does not tell. Who watches by gRPC hears of it."""

NOTIFY: Final = "notify-keyspace-events"
"""The setting."""
ALL: Final = "g$lshzxetd"
"""What the letter A stands for; d is the class of modules, of which there are none."""
BY_KEY: Final = "K"
BY_EVENT: Final = "E"
LETTERS: Final = frozenset(ALL + "AKEmn")


def letters_of(text: str) -> str:
    """Return the classes that a setting names, each once, in the order of Redis. Raise ValueError for others."""
    wanted = set(text)
    if not wanted <= LETTERS:
        raise ValueError("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    if "A" in wanted or wanted.issuperset(ALL):
        wanted = wanted.difference(ALL) | {"A"}
    return "".join(letter for letter in f"A{ALL}nKEm" if letter in wanted)


def shown(letters: str) -> str:
    """Return letters of ``letters_of`` as CONFIG GET shows them: without n beside A, though it counts."""
    return letters.replace("n", "") if "A" in letters else letters


def classes_of(letters: Iterable[str]) -> frozenset[bytes]:
    """Return the classes that letters of a setting stand for."""
    named = set(letters)
    return frozenset(letter.encode() for letter in (named | set(ALL) if "A" in named else named) - set("AKE"))
