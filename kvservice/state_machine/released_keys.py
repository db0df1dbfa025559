"""Finds the keys of a command as earlier releases do, where the result is part of what their entries did.

Up to feature level 3, SORT's keys were found by a parser that also took the argument of STORE for an option. The slot
check of those entries has to give the same result at replay, and the digest has to name the same keys on all members.
The word is marked instead of calling another parser, because the SORT may be inside any wrapper.
"""

from __future__ import annotations

from kvservice.protocol.table import Args, KeyFinder


class ReleasedStore(bytes):
    """The word STORE, whose argument ``commands.generic.sort.keys_of`` does not skip."""

    __slots__ = ()


def keys_at_level_3(find: KeyFinder, args: Args) -> list[bytes]:
    """Return what a key finder of the release of feature level 3 returns."""
    marked = [ReleasedStore(word) if len(word) == 5 and word.upper() == b"STORE" else word for word in args]
    return [bytes(key) for key in find(marked)]


def keys_at_level_2(find: KeyFinder, args: Args) -> list[bytes]:
    """Return what a key finder of the release of feature level 2 returns.

    It finds no key in an XREADGROUP with CLAIM, because it cannot parse that option. So the word is made unknown here
    too. A key may have that name, and gets it back.
    """
    hidden = [word + b"?" if len(word) == 5 and word.upper() == b"CLAIM" else word for word in args]
    words = {id(new): old for new, old in zip(hidden, args, strict=True) if new is not old}
    return keys_at_level_3(lambda marked: [words.get(id(key), key) for key in find(marked)], hidden)
