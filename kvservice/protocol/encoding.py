"""Encodes replies and commands as RESP, and decodes the commands stored in the log.

Guarantees: every reply can be encoded in RESP2 and RESP3. Line breaks in a status or error text cannot break the
framing. ``encode_commands`` is canonical, so bytes that equal its output hold exactly those commands, and
``decode_commands(encode_commands(commands)) == commands``.
Leaves to the caller: choosing the RESP version, and splitting replies over several writes. ``decode_commands`` is not
safe for untrusted input; protocol/parser is.
Reference: RESP3 specification; redis/src/networking.c (addReply*).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final, cast

import hiredis

from kvservice.protocol import bulk_strings
from kvservice.protocol.bulk_strings import format_double as format_double
from kvservice.protocol.long_reply import EncodedPart, LongReply, PackedPieces, Unrolled
from kvservice.protocol.payload import groups_of
from kvservice.protocol.reply import (
    OK,
    QUEUED,
    ByProtocol,
    Coordinate,
    Encoded,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    PrintedDouble,
    PushReply,
    Reply,
    SetReply,
    Several,
    Status,
    Verbatim,
)

_MANY: Final = 8

_TABLE_LENGTH: Final = 1025
"""Headers for shorter lengths are precomputed. Formatting one costs 140 ns, less than copying a longer string."""

_BULK_HEADS: Final = tuple(b"$%d\r\n" % length for length in range(_TABLE_LENGTH))
_INTEGERS: Final = tuple(b":%d\r\n" % value for value in range(_TABLE_LENGTH))
_NEXT_BULK_HEADS: Final = tuple(b"\r\n$%d\r\n" % length for length in range(_TABLE_LENGTH))
_NEXT_MULTIBULK_HEADS: Final = tuple(b"\r\n*%d" % length for length in range(_TABLE_LENGTH))
"""These include the preceding CRLF, so that an argument is two pieces to join instead of three."""

_LINE_ENDS: Final = bytes.maketrans(b"\r\n", b"  ")
_END_MARK: Final = 1
_MARKS: Final = {SetReply: b"~", PushReply: b">", MapReply: b"%"}
"""The RESP3 type byte of each list class that is not an array."""
_PAIRED_IN: Final = {PairsReply: 3, MapReply: 2}
"""The RESP version in which each class is encoded as two-element arrays."""


def encode_resp2(replies: Sequence[Reply]) -> bytes:
    """Encode replies for a RESP2 connection."""
    if replies and replies[0] is replies[-1] is OK and replies.count(OK) == len(replies):
        return b"+OK\r\n" * len(replies)
    return _encoded(replies, 2, b"$-1\r\n")


def encode_resp3(replies: Sequence[Reply]) -> bytes:
    """Encode replies for a RESP3 connection."""
    return _encoded(replies, 3, b"_\r\n")


def _encoded(replies: Sequence[Reply], protocol: int, null: bytes) -> bytes:
    # ``_encode_into`` hands longer lists to the compiled encoder itself.
    if type(replies) is list and len(replies) < _MANY:
        whole = bulk_strings.encoded(replies, null)
        if whole is not None:
            return whole
    out: list[bytes] = []
    _encode_into(replies, out, protocol, null)
    return b"".join(out)


def _encode_into(replies: Iterable[Reply], out: list[bytes], protocol: int, null: bytes) -> None:
    """Append the encoding of each reply. Hot path: 150 ns for a 64-byte string, 70 ns for OK (pipeline of 64)."""
    append = out.append
    if isinstance(replies, list) and len(replies) >= _MANY:
        texts = bulk_strings.encoded(replies, null)
        if texts is not None:
            append(texts)
            return
    for reply in replies:
        if type(reply) is bytes:
            length = len(reply)
            append(_BULK_HEADS[length] if length < _TABLE_LENGTH else b"$%d\r\n" % length)
            append(reply)
            append(b"\r\n")
        elif reply is OK:
            append(b"+OK\r\n")
        elif type(reply) is int:
            append(_INTEGERS[reply] if 0 <= reply < _TABLE_LENGTH else b":%d\r\n" % reply)
        elif reply is None:
            append(null)
        elif reply is QUEUED:
            append(b"+QUEUED\r\n")
        elif type(reply) is list:
            append(b"*%d\r\n" % len(reply))
            _encode_into(reply, out, protocol, null)
        elif type(reply) is dict:
            append(b"%%%d\r\n" % len(reply) if protocol == 3 else b"*%d\r\n" % (2 * len(reply)))
            _encode_into([*chain.from_iterable(reply.items())], out, protocol, null)
        elif type(reply) is float:
            text = format_double(reply)
            append(b",%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text))
        elif type(reply) is Encoded or type(reply) is EncodedPart:
            append(reply)
        elif type(reply) is MapReply and len(reply) == 2 and (texts := bulk_strings.encoded([*reply], null)):
            # XREAD and XREADGROUP of one stream.
            append(b"%1\r\n" if protocol == 3 else b"*1\r\n*2\r\n")
            append(texts)
        else:
            _encode_rare(reply, out, protocol, null)


def _encode_rare(reply: Reply, out: list[bytes], protocol: int, null: bytes) -> None:
    """Append the encoding of a less common reply type. Raises TypeError if the value is not a reply."""
    match reply:
        case Status():
            out.append(b"+%b\r\n" % reply.text.translate(_LINE_ENDS))
        case ByProtocol() if protocol == 2 and type(form := reply.resp2) is list:
            # The compiled encoder takes a page of search results once their maps are flat arrays.
            page: Reply = [[*chain.from_iterable(each.items())] if type(each) is dict else each for each in form]
            _encode_into([page], out, protocol, null)
        case list() | dict():
            head, elements = opened(reply, protocol)
            out.append(head)
            _encode_into(elements, out, protocol, null)
        case LongReply():
            _encode_into([reply.whole()], out, protocol, null)
        case ErrorReply():
            out.append(b"-%b\r\n" % reply.text.translate(_LINE_ENDS))
        case bool():
            out.append((b"#t\r\n" if reply else b"#f\r\n") if protocol == 3 else b":%d\r\n" % reply)
        case Coordinate() | PrintedDouble():
            text = reply.text
            out.append(b",%b\r\n" % text if protocol == 3 else b"$%d\r\n%b\r\n" % (len(text), text))
        case NullArray():
            out.append(b"_\r\n" if protocol == 3 else b"*-1\r\n")
        case Verbatim():
            text = reply.text
            if protocol == 3:
                out.append(b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text))
            else:
                out.append(b"$%d\r\n%b\r\n" % (len(text), text))
        case _:
            raise TypeError(f"{type(reply).__name__} is not a reply type")


def opened(reply: list[Reply] | dict[Reply, Reply], protocol: int) -> tuple[bytes, list[Reply]]:
    """Return the RESP header of an array, set or map, and the elements that follow it."""
    match reply:
        case dict():
            head = b"%%%d\r\n" % len(reply) if protocol == 3 else b"*%d\r\n" % (2 * len(reply))
            return head, list(chain.from_iterable(reply.items()))
        case PackedPieces():
            raise TypeError("a reply that was packed for another node cannot be encoded as RESP")
        case ByProtocol():
            return b"", [reply.form(protocol)]
        case Several() | Unrolled():
            return b"", reply
        case PairsReply() | MapReply() if protocol == _PAIRED_IN[type(reply)]:
            return opened(reply.pairs(), protocol)
    mark = _MARKS.get(type(reply), b"*") if protocol == 3 else b"*"
    return b"%b%d\r\n" % (mark, len(reply) // 2 if mark == b"%" else len(reply)), reply


def encode_command(args: Sequence[bytes]) -> bytes:
    """Encode one command as a RESP array of bulk strings."""
    return encode_commands((args,))


def encode_commands(commands: Iterable[Sequence[bytes]]) -> bytes:
    """Encode commands as RESP arrays of bulk strings, back to back. Hot path.

    Raises TypeError when an argument is not bytes.
    """
    if type(commands) is list:
        whole = bulk_strings.encoded_commands(commands)
        if whole is not None:
            return whole
    out: list[bytes | memoryview] = []
    append = out.append
    for args in commands:
        count = len(args)
        if count >= _TABLE_LENGTH and (texts := bulk_strings.encoded_commands([list(args)])):
            out += b"\r\n", memoryview(texts)[:-2]
            continue
        append(_NEXT_MULTIBULK_HEADS[count] if count < _TABLE_LENGTH else b"\r\n*%d" % count)
        for argument in args:
            length = len(argument)
            append(_NEXT_BULK_HEADS[length] if length < _TABLE_LENGTH else b"\r\n$%d\r\n" % length)
            append(argument)
    if not out:
        return b""
    out[0] = out[0][2:]
    append(b"\r\n")
    return b"".join(out)


def decode_commands(payload: bytes) -> list[list[bytes]]:
    """Read back what ``encode_commands`` wrote; raises ValueError when the payload is not whole commands.

    An end marker is appended to the payload. It is parsed as the last item only if no command is truncated.
    """
    if (args := bulk_strings.one_command(payload)) is not None:
        return [args]
    commands: list[list[bytes]] = []
    try:
        for group in groups_of(payload + b":%d\r\n" % _END_MARK):
            commands += cast("list[list[bytes]]", group)
    except hiredis.ProtocolError as error:
        raise ValueError(f"stored commands cannot be parsed: {error}") from error
    if not commands or cast("object", commands.pop()) != _END_MARK:
        raise ValueError("stored commands end inside a command")
    if set(map(type, commands)) - {list}:
        raise ValueError("stored commands contain invalid data")
    return commands
