"""What commands do to their keys, in the words of Redis's key specifications.

RO, RW, OW and RM: reads, changes, overwrites or removes the key's value; access: may return or copy what it holds;
update, insert, delete: changes what it holds, only adds, or takes away.
Guarantees: every command has words; a command that is not named here has those that its flags imply.
Reference: Redis "Command key specifications".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.protocol.reply import Reply, SetReply, Status
from kvservice.protocol.table import Args, CommandSpec

VARIABLE: Final = "variable_flags"

# Commands with two kinds of keys have two texts: for the first key, and for all others.
_WORDS: Final[dict[str, tuple[str, ...]]] = {
    name: words
    for words, names in {
        (f"RW access update {VARIABLE}",): "set bitfield",
        ("OW insert",): "setnx msetnx",
        ("OW update",): "setex psetex mset restore",
        ("RO",): (
            "strlen exists type touch watch object|encoding object|freq object|idletime object|refcount memory|usage "
            "hexists hlen hstrlen llen scard sismember xlen zcard"
        ),
        ("RW insert",): (
            "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create xgroup|createconsumer"
        ),
        ("RW update",): (
            "geoadd setrange persist expire pexpire expireat pexpireat hset hmset lset "
            "xack xadd xclaim xgroup|setid xsetid zadd"
        ),
        ("RW access",): "pfdebug",
        ("RW access insert", "RO access"): "pfmerge",
        ("RW delete",): (
            "hdel lrem ltrim srem xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim "
            "zrem zremrangebylex zremrangebyrank zremrangebyscore"
        ),
        ("RO access",): "xreadgroup",
        ("RM delete",): "del unlink",
        ("RW access delete",): (
            "getdel lpop rpop blpop brpop lmpop blmpop spop zpopmax zpopmin bzpopmax bzpopmin zmpop bzmpop"
        ),
        ("RW access delete", "OW update"): "rename",
        ("RW access delete", "OW insert"): "renamenx",
        ("RW access delete", "RW insert"): "lmove blmove rpoplpush brpoplpush smove",
        ("RO access", "OW update"): "copy georadius georadiusbymember sort",
        ("not_key",): "spublish ssubscribe sunsubscribe",
        ("OW update", "RO access"): (
            "bitop geosearchstore sdiffstore sunionstore zdiffstore zinterstore zunionstore zrangestore"
        ),
        ("RW update", "RO access"): "sinterstore",
    }.items()
    for name in names.split()
}

_COUNTED_AT: Final = {
    **dict.fromkeys(("lmpop", "sintercard", "zdiff", "zinter", "zintercard", "zmpop", "zunion"), 1),
    **dict.fromkeys(("blmpop", "bzmpop", "zdiffstore", "zinterstore", "zunionstore"), 2),
    **dict.fromkeys(("eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"), 2),
}
"""Position of the argument that says how many keys come behind it."""

_ONE_BEHIND: Final[Reply] = {b"lastkey": 0, b"keystep": 1, b"limit": 0}
_HALF_BEHIND: Final[Reply] = {b"lastkey": -1, b"keystep": 1, b"limit": 2}
_BEHIND_WORDS: Final[dict[str, tuple[tuple[str, int, Reply], ...]]] = {
    "xread": (("STREAMS", 1, _HALF_BEHIND),),
    "xreadgroup": (("STREAMS", 4, _HALF_BEHIND),),
    "georadius": (("STORE", 6, _ONE_BEHIND), ("STOREDIST", 6, _ONE_BEHIND)),
    "georadiusbymember": (("STORE", 5, _ONE_BEHIND), ("STOREDIST", 5, _ONE_BEHIND)),
}
"""Words behind which there are keys, from which argument on Redis looks for them, and which arguments are keys."""

_OF_PATTERNS: Final = ("RO access", "BY and GET look at keys whose names are made from the elements.")
_ANYWHERE: Final[dict[str, tuple[tuple[str, str], ...]]] = {
    "sort": (_OF_PATTERNS, ("OW update", "STORE and its key may come anywhere among the options.")),
    "sort_ro": (_OF_PATTERNS,),
}
"""Words of the keys whose positions no rule tells, and why."""


def words_of(spec: CommandSpec) -> tuple[str, ...]:
    """Return the words for the first key and, if they differ, for the others."""
    return _WORDS.get(spec.name) or (("RW access update",) if spec.is_write else ("RO access",))


def keys_min_of(spec: CommandSpec) -> int:
    """Return how many keys a proper call names at least."""
    if "no_mandatory_keys" in spec.flags:
        return 0
    return 2 if spec.name in _COUNTED_AT and spec.keys.first else 1


def words_of_call(spec: CommandSpec, args: Args, position: int) -> list[str]:
    """Return the words that hold for the key at ``position`` of one call, where options decide."""
    texts = words_of(spec)
    words = texts[min(position, len(texts) - 1)].split()
    if VARIABLE not in words:
        return words
    # SET reads the old value with GET only, and BITFIELD writes with SET and INCRBY only.
    given = {arg.upper() for arg in args[2:]}
    if spec.name == "set":
        return ["RW", "access", "update"] if b"GET" in given else ["OW", "update"]
    return ["RW", "access", "update"] if given & {b"SET", b"INCRBY"} else ["RO", "access"]


def key_specifications(spec: CommandSpec) -> list[Reply]:
    """Return a row's key specifications as COMMAND INFO answers them."""
    keys = spec.keys
    texts = words_of(spec)
    counted_at = _COUNTED_AT.get(spec.name)
    anywhere = _ANYWHERE.get(spec.name, ())
    behind = _BEHIND_WORDS.get(spec.name, ())
    found: list[Reply] = []
    if keys.first and (len(texts) == 1 or counted_at or anywhere or behind):
        last = keys.last if keys.last < 0 else keys.last - keys.first
        found.append(_range(texts[0], keys.first, last, keys.step))
    elif keys.first:
        rest = keys.last if keys.last < 0 else keys.last - keys.first - 1
        found.append(_range(texts[0], keys.first, 0, keys.step))
        found.append(_range(texts[1], keys.first + 1, rest, keys.step))
    for keyword, start, keys_behind in behind:
        search: Reply = {b"type": b"keyword", b"spec": {b"keyword": keyword.encode(), b"startfrom": start}}
        found.append(
            {
                b"flags": statuses(texts[-1].split()),
                b"begin_search": search,
                b"find_keys": {b"type": b"range", b"spec": keys_behind},
            }
        )
    if counted_at:
        key_spec: Reply = {b"keynumidx": 0, b"firstkey": 1, b"keystep": 1}
        found.append(_specification(texts[-1], counted_at, b"keynum", key_spec))
    unknown: Reply = {b"type": b"unknown", b"spec": {}}
    for words, why in anywhere:
        found.append(
            {
                b"notes": why.encode(),
                b"flags": statuses(words.split()),
                b"begin_search": unknown,
                b"find_keys": unknown,
            }
        )
    return found


def _range(words: str, first: int, last: int, step: int) -> Reply:
    return _specification(words, first, b"range", {b"lastkey": last, b"keystep": step, b"limit": 0})


def _specification(words: str, first: int, kind: bytes, key_spec: Reply) -> Reply:
    return {
        b"flags": statuses(words.split()),
        b"begin_search": {b"type": b"index", b"spec": {b"index": first}},
        b"find_keys": {b"type": kind, b"spec": key_spec},
    }


def statuses(words: Sequence[str]) -> SetReply:
    """Return words as the set of simple strings that COMMAND INFO answers flags with."""
    return SetReply([Status(word.encode()) for word in words])
