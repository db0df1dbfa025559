"""Rewrites commands from a Redis AOF or replication stream for replay on Redan.

Every expiry time becomes absolute and held (commands/internal/importing). Redis propagates a command only if it changed
something, so conditions on the old expiry time or value are dropped. Redis 6 replicates relative times, which count
from their arrival here, as on its own replicas.
Guarantees: a malformed command is left unchanged, so the cluster refuses it with its usual error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.generic.dump import FOOTER_BYTES, payload_of
from kvservice.commands.internal.importing import held

TIMES: Final = {
    **dict.fromkeys((b"EX", b"EXPIRE", b"SETEX"), (1000, True)),
    **dict.fromkeys((b"PX", b"PEXPIRE", b"PSETEX"), (1, True)),
    **dict.fromkeys((b"EXAT", b"EXPIREAT"), (1000, False)),
    **dict.fromkeys((b"PXAT", b"PEXPIREAT"), (1, False)),
}
"""The unit in ms of each option or command, and whether its time is relative."""
COMPARISONS: Final = frozenset({b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})
"""Options of SET in Valkey 8.1 and Redis 8.4, each with one argument."""


def rewritten(args: list[bytes], now_ms: int) -> list[bytes]:
    """Return the command to replay. The command's name must be in upper case."""
    rewrite = _REWRITES.get(args[0])
    try:
        return args if rewrite is None else rewrite(args, now_ms)
    except (IndexError, ValueError):
        return args


def _expiry_time(word: bytes, time: bytes, now_ms: int) -> bytes:
    unit_ms, is_relative = TIMES[word]
    return b"%d" % held(int(time) * unit_ms + now_ms * is_relative)


def _expire(args: list[bytes], now_ms: int) -> list[bytes]:
    return [b"PEXPIREAT", args[1], _expiry_time(args[0], args[2], now_ms)]


def _setex(args: list[bytes], now_ms: int) -> list[bytes]:
    return [b"SET", args[1], args[3], b"PXAT", _expiry_time(args[0], args[2], now_ms)]


def _set(args: list[bytes], now_ms: int) -> list[bytes]:
    command, options = args[:3], iter(args[3:])
    for word in map(bytes.upper, options):
        if word in TIMES:
            command += (b"PXAT", _expiry_time(word, next(options, b""), now_ms))
        elif word in COMPARISONS:
            next(options, b"")
        elif word != b"GET":
            command.append(word)
    return command


def _hsetex(args: list[bytes], _now_ms: int) -> list[bytes]:
    """Return HSET for the form in which Redis 8 replicates HINCRBYFLOAT."""
    return [b"HSET", args[1], *args[5:]] if args[2:4] == [b"KEEPTTL", b"FIELDS"] else args


def _restore(args: list[bytes], now_ms: int) -> list[bytes]:
    options = [word for word in args[4:] if word.upper() != b"ABSTTL"]
    word = b"PX" if options == args[4:] else b"PXAT"
    expiry_time = _expiry_time(word, args[2], now_ms) if int(args[2]) else b"0"
    return [b"RESTORE", args[1], expiry_time, _with_our_version(args[3]), b"ABSTTL", *options]


def _function(args: list[bytes], _now_ms: int) -> list[bytes]:
    return [*args[:2], _with_our_version(args[2]), *args[3:]] if args[1].upper() == b"RESTORE" else args


def _with_our_version(payload: bytes) -> bytes:
    """Replace a DUMP payload's footer, so that it is not refused merely for its RDB version."""
    return payload_of(payload[:-FOOTER_BYTES])


def _trim(args: list[bytes], _now_ms: int) -> list[bytes]:
    """Drop LIMIT: Redis turns "~" into "=" for its replicas and leaves LIMIT in, which no client may send."""
    at = 2
    while at < len(args):
        word = args[at].upper()
        if word == b"LIMIT":
            return args[:at] + args[at + 2 :]
        if word in (b"MAXLEN", b"MINID"):
            at += 3 if args[at + 1] in (b"=", b"~") else 2
        elif word == b"NOMKSTREAM":
            at += 1
        else:
            break
    return args


_REWRITES: Final[dict[bytes, Callable[[list[bytes], int], list[bytes]]]] = {
    **dict.fromkeys((b"EXPIRE", b"PEXPIRE", b"EXPIREAT", b"PEXPIREAT"), _expire),
    **dict.fromkeys((b"SETEX", b"PSETEX"), _setex),
    **dict.fromkeys((b"RESTORE", b"RESTORE-ASKING"), _restore),
    **dict.fromkeys((b"XADD", b"XTRIM"), _trim),
    b"SET": _set,
    b"HSETEX": _hsetex,
    b"FUNCTION": _function,
}
