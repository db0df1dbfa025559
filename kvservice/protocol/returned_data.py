"""Which commands return stored data, so that a short command can have a reply of any size.

A limit must act before a command changes anything. So a transaction that writes enters the log unseen only if its
replies are known to fit. Any other runs on a draft first, as one with a script does, and is refused as a whole if they
do not (dispatch/scripts/runs). The reply to a write that returns data is held for its retry
(state_machine/tables/held_replies), so these lists must not change within a feature level.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kvservice.protocol.table import Args, CommandSpec

ONE_VALUE: Final = frozenset(
    ("get", "getset", "getdel", "getex", "hget", "lindex", "lmove", "rpoplpush", "blmove", "brpoplpush", "blpop",
     "brpop", "bzpopmin", "bzpopmax")
)  # fmt: skip
ONE_VALUE_WITHOUT_COUNT: Final = frozenset(("lpop", "rpop", "spop", "zpopmin", "zpopmax"))
WRITES_WITH_MANY_VALUES: Final = frozenset(
    ("hgetex", "hgetdel", "lmpop", "blmpop", "zmpop", "bzmpop", "xreadgroup", "xclaim", "xautoclaim", "pfdebug",
     "json.arrpop", "json.numincrby", "json.nummultby")
)  # fmt: skip
WRITES_THAT_MAY_STORE: Final = frozenset(("sort", "georadius", "georadiusbymember"))
"""They return many values, or store them at a second key."""
READS_WITHOUT_DATA: Final = frozenset(
    ("strlen", "getbit", "bitcount", "bitpos", "bitfield_ro", "digest", "hexists", "hstrlen", "hlen", "httl", "hpttl",
     "hexpiretime", "hpexpiretime", "scard", "sismember", "smismember", "sintercard", "llen", "zcard", "zscore",
     "zmscore", "zrank", "zrevrank", "zcount", "zlexcount", "zintercard", "xlen", "geopos", "geohash", "geodist",
     "pfcount", "exists", "type", "touch", "dbsize", "ttl", "pttl", "expiretime", "pexpiretime", "object|encoding",
     "object|freq", "object|idletime", "object|refcount", "script|exists", "pubsub|numpat", "pubsub|numsub",
     "pubsub|shardnumsub", "ping", "echo", "time")
)  # fmt: skip
"""Their replies are about as long as their arguments. Any other read counts as returning data."""
_WRITES_WITH_DATA: Final = ONE_VALUE | ONE_VALUE_WITHOUT_COUNT | WRITES_WITH_MANY_VALUES | WRITES_THAT_MAY_STORE
LITTLE_BYTES: Final = 1024 * 1024
"""The reply to a read of packed elements takes up to a hundred times their stored size."""
LITTLE_BYTES_PER_COMMAND: Final = 4096


def may_return_data(spec: CommandSpec) -> bool:
    """Return whether a command returns stored data, at least without options. SET does only with one."""
    if spec.is_write:
        return spec.name in _WRITES_WITH_DATA
    return spec.is_data and spec.name not in READS_WITHOUT_DATA


def returns_data(spec: CommandSpec, args: Args) -> bool:
    """Return whether a command that is no wrapper may return stored data."""
    if spec.name == "set":
        return len(args) > 3 and b"GET" in map(bytes.upper, args[3:])
    return len(spec.keys_of(args)) == 1 if spec.name in WRITES_THAT_MAY_STORE else may_return_data(spec)


def _returns_one_value(spec: CommandSpec, args: Args) -> bool:
    return spec.name in ONE_VALUE or spec.name == "set" or (spec.name in ONE_VALUE_WITHOUT_COUNT and len(args) == 2)


def _may_enlarge(spec: CommandSpec) -> bool:
    """Return whether a write can put far more at a key than its own size."""
    return spec.sizes_after is not None or spec.moves_data or spec.makes_collection


def needs_entry(specs: Sequence[CommandSpec]) -> bool:
    """Return whether a command may find the keys that it changes by itself, or otherwise cannot run on a draft."""
    return any(spec.name.startswith(("redan.", "ft.dropindex")) for spec in specs)


def has_short_replies(
    specs: Sequence[CommandSpec], commands: Sequence[Args], size_at: Callable[[bytes], int] | None = None
) -> bool:
    """Return whether the replies to the commands of a transaction are known to fit.

    That holds if they return no more than one stored value, as a single command may. With ``size_at``, which returns
    the memory of a key, it also holds if the keys whose data they return are small.
    """
    is_enlarged = False
    returning: list[tuple[CommandSpec, Args]] = []
    for spec, args in zip(specs, commands, strict=True):
        if returns_data(spec, args):
            if is_enlarged:
                return False
            returning.append((spec, args))
        is_enlarged |= _may_enlarge(spec) or spec.name == "select"
    if not returning or (len(returning) == 1 and _returns_one_value(*returning[0])):
        return True
    if size_at is None:
        return False
    left_bytes = LITTLE_BYTES + LITTLE_BYTES_PER_COMMAND * len(commands)
    for spec, args in returning:
        # These find their keys by themselves, or can repeat an element any number of times.
        if spec.reads_node_state or spec.has_key_patterns or spec.uses_index or not (keys := spec.keys_of(args)):
            return False
        # A command can name a field or a path many times.
        left_bytes -= sum(map(size_at, keys)) * (len(args) - len(keys))
    return left_bytes >= 0
