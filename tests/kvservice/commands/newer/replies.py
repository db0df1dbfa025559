"""Replies in a form that is equal on two servers with the same data: without random choices and the order of tables."""

from __future__ import annotations

from tests.harness.resp2 import CRLF, bulk_of
from tests.harness.several_clients import replies_in, shown
from tests.kvservice.commands.comparison import PICKED, SCANS, UNORDERED
from tests.kvservice.commands.makers import Call

IN_SCRIPT = [b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0"]
IN_RESP3_SCRIPT = [b"EVAL", b"redis.setresp(3) return redis.pcall(unpack(ARGV))", b"0"]
WITHOUT_VALUES = (b"NOVALUES", b"NOSCORES")
TREE_FIELDS = {b"radix-tree-keys", b"radix-tree-nodes"}
IDEMPOTENCE_FIELDS = {
    b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates",
}  # fmt: skip
"""Redan shows them only for a stream that uses them, because clients of Redis 7.4 reject unknown fields."""
ZERO = b":0\r\n"


class Replies:
    """The replies of one connection, in order. It remembers what a transaction has queued."""

    def __init__(self) -> None:
        self._queued: list[Call] = []

    def comparable(self, command: Call, reply: bytes) -> str:
        if reply == b"+QUEUED\r\n":
            self._queued.append(command)
        elif command[0] == b"EXEC":
            queued, self._queued = self._queued, []
            if _is_aggregate(reply):
                reply = _with_parts(reply, [_plain(*pair) for pair in zip(queued, _parts(reply), strict=True)])
        else:
            reply = _plain(command, reply)
        # A tab would end the column.
        return shown(reply).replace("\t", "\\t").rstrip()


def called_by(command: Call) -> Call:
    """Return the command that a script only passes on, or else the command itself."""
    return command[3:] if command[:3] in (IN_SCRIPT, IN_RESP3_SCRIPT) else command


def _plain(command: Call, reply: bytes) -> bytes:
    words = [word.upper() for word in called_by(command)]
    name = words[0]
    if name in (b"DUMP", b"RANDOMKEY", *PICKED) and reply.startswith(b"$") and reply != b"$-1\r\n":
        return b"+(a string)\r\n"
    if not _is_aggregate(reply):
        return reply
    parts = _parts(reply)
    if name == b"HELLO":
        return b"+(a description)\r\n"
    if name in PICKED:
        return b"+(%d elements)\r\n" % len(parts)
    if name in SCANS:
        has_pairs = name in (b"HSCAN", b"ZSCAN") and not any(word in WITHOUT_VALUES for word in words[3:])
        return _with_parts(reply, [parts[0], _sorted(parts[1], 2 if has_pairs else 1)])
    if name in UNORDERED:
        return _sorted(reply, 2 if name == b"HGETALL" else 1)
    return _stream_fields(reply) if words[:2] == [b"XINFO", b"STREAM"] else reply


def _stream_fields(reply: bytes) -> bytes:
    parts = _parts(reply)
    fields = {bulk_of(name): value for name, value in zip(parts[::2], parts[1::2], strict=True)}
    dropped = TREE_FIELDS | (IDEMPOTENCE_FIELDS if fields.get(b"iids-added", ZERO) == ZERO else set())
    if fields.get(b"nacked-count") == ZERO:
        dropped |= {b"nacked-count"}
    if _is_aggregate(groups := fields.get(b"groups", b"")):
        fields[b"groups"] = _with_parts(groups, [_stream_fields(group) for group in _parts(groups)])
    kept = [(raw, fields[name]) for raw in parts[::2] if (name := bulk_of(raw)) not in dropped]
    return _with_parts(reply, [part for pair in kept for part in pair])


def _sorted(reply: bytes, width: int) -> bytes:
    parts = _parts(reply)
    rows = sorted(parts[at : at + width] for at in range(0, len(parts), width))
    return _with_parts(reply, [part for row in rows for part in row])


def _is_aggregate(reply: bytes) -> bool:
    return reply.startswith((b"*", b"%", b"~")) and reply != b"*-1\r\n"


def _parts(reply: bytes) -> list[bytes]:
    return replies_in(reply.partition(CRLF)[2])


def _with_parts(reply: bytes, parts: list[bytes]) -> bytes:
    return b"%b%d\r\n%b" % (reply[:1], len(parts) // (2 if reply.startswith(b"%") else 1), b"".join(parts))
