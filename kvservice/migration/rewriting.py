"""Rewrites commands from a Redis AOF or replication stream for replay on Redan.

Every expiry time becomes absolute. Redis propagates a command only if it changed something, so conditions on the old
expiry time or value are dropped. Redis 6 replicates relative times, which count from their arrival here, as on its own
replicas.
Guarantees: a malformed command is left unchanged, so the cluster refuses it with its usual error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.generic.dump import FOOTER_BYTES, dumped, payload_of, restored, version_of
from kvservice.commands.streams.producers import content_id
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.rdb import expiring_hashes, hash_templates
from kvservice.rdb.file import VALUES
from kvservice.rdb.versions import own_type
from kvservice.structures.expiring_hash import DEADLINE_MAX_MS

Command = list[bytes]

TIMES: Final = {
    **dict.fromkeys((b"EX", b"EXPIRE", b"SETEX", b"HEXPIRE"), (1000, True)),
    **dict.fromkeys((b"PX", b"PEXPIRE", b"PSETEX", b"HPEXPIRE"), (1, True)),
    **dict.fromkeys((b"EXAT", b"EXPIREAT", b"HEXPIREAT"), (1000, False)),
    **dict.fromkeys((b"PXAT", b"PEXPIREAT", b"HPEXPIREAT"), (1, False)),
}
"""The unit in ms of each option or command, and whether its time is relative."""
COMPARISONS: Final = frozenset({b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})
"""Options of SET in Valkey 8.1 and Redis 8.4, each with one argument."""


def is_unchanged(args: Command) -> bool:
    """Return whether a command is known to need no rewriting. Hot path."""
    name = args[0]
    if name == b"SET":
        return len(args) == 3 or (len(args) == 5 and args[3] == b"PXAT")
    return name not in _REWRITES or len(args) == _UNCHANGED_LENGTHS.get(name)


def rewritten(args: Command, now_ms: int) -> list[Command]:
    """Return the commands to replay for one whose name is in upper case."""
    rewrite = _REWRITES.get(args[0])
    try:
        return [args] if rewrite is None else rewrite(args, now_ms)
    except IndexError, ValueError, RequestError:
        return [args]


def _time_ms(word: bytes, time: bytes, now_ms: int) -> int:
    unit_ms, is_relative = TIMES[word]
    return max(1, int(time) * unit_ms + now_ms * is_relative)


def _expiry_time(word: bytes, time: bytes, now_ms: int) -> bytes:
    return b"%d" % _time_ms(word, time, now_ms)


def _deadline(word: bytes, time: bytes, now_ms: int) -> bytes:
    # Valkey accepts later deadlines than Redis and Redan.
    return b"%d" % min(_time_ms(word, time, now_ms), DEADLINE_MAX_MS)


# -- keys and strings --------------------------------------------------------------------------------------------------


def _expire(args: Command, now_ms: int) -> list[Command]:
    return [[b"PEXPIREAT", args[1], _expiry_time(args[0], args[2], now_ms)]]


def _setex(args: Command, now_ms: int) -> list[Command]:
    return [[b"SET", args[1], args[3], b"PXAT", _expiry_time(args[0], args[2], now_ms)]]


def _set(args: Command, now_ms: int) -> list[Command]:
    return [args[:3] + _set_options(args[3:], now_ms)]


def _msetex(args: Command, now_ms: int) -> list[Command]:
    end = 2 + 2 * int(args[1])
    if not 2 < end <= len(args):
        raise ValueError
    options = [word for word in _set_options(args[end:], now_ms) if word not in (b"NX", b"XX")]
    return [[b"SET", args[at], args[at + 1], *options] for at in range(2, end, 2)]


def _set_options(words: list[bytes], now_ms: int) -> list[bytes]:
    kept: list[bytes] = []
    options = iter(words)
    for word in map(bytes.upper, options):
        if word in TIMES:
            kept += (b"PXAT", _expiry_time(word, next(options, b""), now_ms))
        elif word in COMPARISONS:
            next(options, b"")
        elif word != b"GET":
            kept.append(word)
    return kept


def _delete(args: Command, _now_ms: int) -> list[Command]:
    return [[b"DEL", args[1]]]


# -- lists and sorted sets ---------------------------------------------------------------------------------------------


def _pop(args: Command, _now_ms: int) -> list[Command]:
    """Remove the same elements without a reply, which has limits that Redis lacks (commands/base/write_replies)."""
    count = integer(args[2]) if len(args) == 3 else 0
    if count < 2:
        return [args]
    name, first, last = {
        b"LPOP": (b"LTRIM", count, -1),
        b"RPOP": (b"LTRIM", 0, -count - 1),
        b"ZPOPMIN": (b"ZREMRANGEBYRANK", 0, count - 1),
        b"ZPOPMAX": (b"ZREMRANGEBYRANK", -count, -1),
    }[args[0]]
    return [[name, args[1], b"%d" % first, b"%d" % last]]


# -- hashes ------------------------------------------------------------------------------------------------------------


def _options_and_fields(args: Command, first: int, width: int) -> tuple[list[bytes], list[bytes]]:
    """Return the options in upper case, and what follows FIELDS and its count. Redis takes options on both sides."""
    at = next((at for at in range(first, len(args)) if args[at].upper() == b"FIELDS"), len(args))
    end = at + 2 + width * int(args[at + 1])
    if not at + 2 < end <= len(args):
        raise ValueError
    return [word.upper() for word in args[first:at] + args[end:]], args[at + 2 : end]


def _hexpire(args: Command, now_ms: int) -> list[Command]:
    condition, names = _options_and_fields(args, 3, 1)
    # Valkey and Redis 7.4 also name the fields that did not meet the condition. A single field has met it.
    if len(names) == 1:
        condition = []
    deadline = _deadline(args[0], args[2], now_ms)
    return [[b"HPEXPIREAT", args[1], deadline, *condition, b"FIELDS", b"%d" % len(names), *names]]


def _hgetdel(args: Command, _now_ms: int) -> list[Command]:
    # Valkey replicates it unchanged. Its reply has the limits of a pop's.
    options, names = _options_and_fields(args, 2, 1)
    return [args if options else [b"HDEL", args[1], *names]]


def _hsetex(args: Command, now_ms: int) -> list[Command]:
    options, pairs = _options_and_fields(args, 2, 2)
    expiry = [word for word in options if word not in (b"NX", b"XX", b"FNX", b"FXX")]
    if not expiry:
        return [[b"HSET", args[1], *pairs]]
    if expiry[0] in TIMES:
        expiry[:2] = b"PXAT", _deadline(expiry[0], expiry[1], now_ms)
    return [[b"HSETEX", args[1], *expiry, b"FIELDS", b"%d" % (len(pairs) // 2), *pairs]]


# -- streams -----------------------------------------------------------------------------------------------------------


class _StreamOptions:
    """The options of an XADD or XTRIM, without two that change nothing here.

    KEEPREF is the default. LIMIT stays when Redis turns "~" into "=" for its replicas, which no client may send.
    """

    def __init__(self, args: Command) -> None:
        self.creation: list[bytes] = []
        self.trimming: list[bytes] = []
        self.policy: list[bytes] = []
        self.idempotence: list[bytes] = []
        """The producer, and the idempotent id if it is not derived from the entry."""
        at = 2
        while at < len(args):
            word = args[at].upper()
            if word in (b"MAXLEN", b"MINID"):
                size = 3 if args[at + 1] in (b"=", b"~") else 2
                self.trimming = args[at : at + size]
            elif word in (b"IDMP", b"IDMPAUTO"):
                size = 3 if word == b"IDMP" else 2
                self.idempotence = args[at + 1 : at + size]
            elif word in (b"DELREF", b"ACKED"):
                size, self.policy = 1, [word]
            elif word == b"NOMKSTREAM":
                size, self.creation = 1, [word]
            elif word in (b"KEEPREF", b"LIMIT"):
                size = 2 if word == b"LIMIT" else 1
            else:
                break
            at += size
        self.rest = args[at:]
        """The id and the fields of an XADD."""


def _xtrim(args: Command, _now_ms: int) -> list[Command]:
    options = _StreamOptions(args)
    return [[*args[:2], *options.trimming, *options.policy, *options.rest]]


def _xadd(args: Command, _now_ms: int) -> list[Command]:
    options = _StreamOptions(args)
    if not options.idempotence:
        return [[*args[:2], *options.creation, *options.trimming, *options.policy, *options.rest]]
    key, (entry_id, *texts), (producer, *given) = args[1], options.rest, options.idempotence
    if entry_id == b"*":
        return []  # Redis has found a duplicate, and added nothing
    # No client may send an idempotent id together with the entry's id. The entry must still exist when it is recorded.
    commands = [
        [b"XADD", key, *options.creation, entry_id, *texts],
        [b"XIDMPRECORD", key, producer, given[0] if given else content_id(texts), entry_id],
    ]
    return [*commands, [b"XTRIM", key, *options.trimming, *options.policy]] if options.trimming else commands


# -- indexes -----------------------------------------------------------------------------------------------------------

INDEX_WRITES: Final = {
    prefix + replicated: b"FT." + name
    for name, others in {
        b"CREATE": [b"_CREATEIFNX"],
        b"ALTER": [b"_ALTERIFNX"],
        b"DROPINDEX": [b"_DROPINDEXIFX"],
        b"DROP": [b"_DROPIFX"],
        b"ALIASADD": [b"_ALIASADDIFNX"],
        b"ALIASDEL": [b"_ALIASDELIFX"],
        b"ALIASUPDATE": [],
    }.items()
    for replicated in (name, *others)
    for prefix in (b"FT.", b"_FT.")
}
"""The public command for each name under which some version of RediSearch replicates it."""
ALREADY_DONE: Final = (
    "FT.CREATE: Index already exists", "FT.ALTER: Duplicate field", "FT.ALIASADD: Alias already exists",
    "FT.ALIASDEL: Alias does not exist",
)  # fmt: skip


def _index_write(args: Command, _now_ms: int) -> list[Command]:
    name = INDEX_WRITES[args[0]]
    if name not in (b"FT.DROP", b"FT.DROPINDEX"):
        return [[name, *args[1:]]]
    # Newer versions replicate a DEL for each key, and then the option _FORCEKEEPDOCS.
    deletes = [word.upper() for word in args[2:]] == ([] if name == b"FT.DROP" else [b"DD"])
    return [[b"FT.DROPINDEX", args[1], *[b"DD"] * deletes]]


def is_harmless(name: bytes, reason: str, batch: Iterable[Command]) -> bool:
    """Return whether a command of a batch has failed only because an index or alias was already as it should be.

    That is expected, because the definitions that an import copies are newer than the start of the stream.
    """
    if reason == "FT.DROPINDEX: Unknown Index name":
        return [b"FT.DROPINDEX", name, b"DD"] not in batch
    return reason.startswith(ALREADY_DONE)


# -- payloads ----------------------------------------------------------------------------------------------------------


def _restore(args: Command, now_ms: int) -> list[Command]:
    options = [word for word in args[4:] if word.upper() != b"ABSTTL"]
    word = b"PX" if options == args[4:] else b"PXAT"
    expiry_time = _expiry_time(word, args[2], now_ms) if int(args[2]) else b"0"
    # Redis 8.10 replicates HIMPORT as a RESTORE without a checksum.
    body, version = args[3][:-FOOTER_BYTES], version_of(args[3])
    rdb_type = own_type(body[0], version)
    if rdb_type in expiring_hashes.TYPES or rdb_type in hash_templates.IN_PAYLOADS:
        payload = dumped(restored(payload_of(body, version), _LIMITS), _LIMITS)
    else:
        # With its own version, the cluster's error names an unknown type.
        payload = payload_of(body, None if rdb_type in VALUES else version)
    return [[b"RESTORE", args[1], expiry_time, payload, b"ABSTTL", *options]]


def _function(args: Command, _now_ms: int) -> list[Command]:
    if args[1].upper() == b"LOAD" and len(args) == 3:
        # It has succeeded in Redis. Here the file of another primary may have brought the library already.
        return [[*args[:2], b"REPLACE", args[2]]]
    return [[*args[:2], _with_our_version(args[2]), *args[3:]] if args[1].upper() == b"RESTORE" else args]


def _with_our_version(payload: bytes) -> bytes:
    """Replace a DUMP payload's footer, so that it is not refused merely for its RDB version."""
    return payload_of(payload[:-FOOTER_BYTES])


_UNCHANGED_LENGTHS: Final = {b"PEXPIREAT": 3, b"LPOP": 2, b"RPOP": 2, b"ZPOPMIN": 2, b"ZPOPMAX": 2}
_LIMITS: Final = EncodingLimits({})
_REWRITES: Final[dict[bytes, Callable[[Command, int], list[Command]]]] = {
    **dict.fromkeys((b"EXPIRE", b"PEXPIRE", b"EXPIREAT", b"PEXPIREAT"), _expire),
    **dict.fromkeys((b"HEXPIRE", b"HPEXPIRE", b"HEXPIREAT", b"HPEXPIREAT"), _hexpire),
    **dict.fromkeys((b"SETEX", b"PSETEX"), _setex),
    **dict.fromkeys((b"DELEX", b"DELIFEQ"), _delete),
    **dict.fromkeys((b"LPOP", b"RPOP", b"ZPOPMIN", b"ZPOPMAX"), _pop),
    **dict.fromkeys((b"RESTORE", b"RESTORE-ASKING"), _restore),
    **dict.fromkeys(INDEX_WRITES, _index_write),
    b"SET": _set,
    b"MSETEX": _msetex,
    b"HGETDEL": _hgetdel,
    b"HSETEX": _hsetex,
    b"XADD": _xadd,
    b"XTRIM": _xtrim,
    b"FUNCTION": _function,
}
