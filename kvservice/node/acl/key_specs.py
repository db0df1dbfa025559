"""The key specifications of COMMAND INFO, and the key flags that ACL checks use, read from a command's spec.

RO, RW, OW and RM: the command reads, changes, overwrites or removes the key's value. access: it may return or copy the
stored data. update, insert, delete: it changes stored data, only adds some, or removes some.
Reference: Redis "Command key specifications".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.protocol.reply import Reply, SetReply, Status
from kvservice.protocol.table import Args, CommandSpec, KeysAfter

VARIABLE: Final = "variable_flags"


def keys_min_of(spec: CommandSpec) -> int:
    """Return the least number of keys that a valid call names."""
    if "no_mandatory_keys" in spec.flags:
        return 0
    return 2 if spec.key_count_at and spec.keys.first else 1


def words_of_call(spec: CommandSpec, args: Args, position: int) -> list[str]:
    """Return the flags of one key of a call; ``position`` is its index among the keys."""
    if spec.key_access_of is not None:
        return spec.key_access_of(args).split()
    # "incomplete" is about a key specification, not about a key.
    return spec.key_access[min(position, len(spec.key_access) - 1)].removesuffix(" incomplete").split()


def key_specifications(spec: CommandSpec) -> list[Reply]:
    """Return the key specifications of a command as COMMAND INFO answers them."""
    keys, texts = spec.keys, spec.key_access
    found: list[Reply] = []
    if keys.first and (len(texts) == 1 or spec.key_count_at or spec.more_keys):
        last = keys.last if keys.last < 0 else keys.last - keys.first
        found.append(_range(texts[0], keys.first, last, keys.step))
    elif keys.first:
        # The first key has other flags than the rest, so the range is split in two.
        rest = keys.last if keys.last < 0 else keys.last - keys.first - 1
        found.append(_range(texts[0], keys.first, 0, keys.step))
        found.append(_range(texts[1], keys.first + 1, rest, keys.step))
    if spec.key_count_at:
        # The argument after ``numkeys`` is a key, or a block of a key and its value.
        counted = spec.arguments[spec.key_count_at - spec.name.count("|")]
        key_spec: Reply = {b"keynumidx": 0, b"firstkey": 1, b"keystep": len(counted.parts) or 1}
        found.append(_specification(texts[-1], _at_index(spec.key_count_at), _search(b"keynum", key_spec)))
    for more in spec.more_keys:
        if isinstance(more, KeysAfter):
            begin = _search(b"keyword", {b"keyword": more.keyword.encode(), b"startfrom": more.search_from})
            find = _search(b"range", {b"lastkey": more.last, b"keystep": 1, b"limit": more.limit})
            found.append(_specification(texts[-1], begin, find))
        else:
            unknown = _search(b"unknown", {})
            found.append({b"notes": more.why.encode(), **_specification(more.key_access, unknown, unknown)})
    return found


def _search(kind: bytes, spec: Reply) -> Reply:
    return {b"type": kind, b"spec": spec}


def _at_index(index: int) -> Reply:
    return _search(b"index", {b"index": index})


def _range(words: str, first: int, last: int, step: int) -> Reply:
    find = _search(b"range", {b"lastkey": last, b"keystep": step, b"limit": 0})
    return _specification(words, _at_index(first), find)


def _specification(words: str, begin_search: Reply, find_keys: Reply) -> dict[Reply, Reply]:
    return {b"flags": statuses(words.split()), b"begin_search": begin_search, b"find_keys": find_keys}


def statuses(words: Sequence[str]) -> SetReply:
    """Return flags as the set of simple strings that COMMAND INFO answers."""
    return SetReply([Status(word.encode()) for word in words])
