"""Serializes replies losslessly, to send them to another node or to store them.

Layout: a MessagePack array with one element per reply. nil, boolean, integer, float and array stand for themselves, bin
is a bulk string and str a status. Extension types: 1 = status that is not UTF-8, 2 = error, 3 = verbatim string, 4 =
set, 5 = push, 6 = integer beyond 64 bits in decimal, 7 = map as an array of alternating keys and values, 8 = null
array, 9 = pairs as a flat array, 10 = the same for a map whose keys may repeat, 11 = coordinate as a hexadecimal float,
12 = long reply as an array of its type, its cursor and its encoded pieces, 13 = double as its text (feature level 3),
14 = array of the RESP2 and the RESP3 form of a reply (feature level 6).
An error is an array of bin: its class name, the name of its nearest base class in kvservice.errors, RESP prefix, gRPC
status, reason and text. A reader that does not know the class can therefore still report the error as the writer meant
it.

Guarantees: ``decode_replies(encode_replies(replies))`` gives equal replies of the same classes, but a reply that is
nested too deeply becomes the error ``ReplyTooDeep``. Any other bytes either decode to replies or raise
``RepliesDamaged``. ``PackedPieces`` decode to a ``LongReply`` whose pieces are decoded on demand.
Leaves to the caller: limiting sizes (an encoding is at most 4 GiB).
Reference: the MessagePack specification.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import chain
from typing import Final, cast

import msgspec

from kvservice import errors
from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.protocol.bulk_strings import is_native
from kvservice.protocol.long_reply import ENCODED_LISTS, KINDS, LongReply, PackedPieces
from kvservice.protocol.reply import (
    NULL_ARRAY,
    OK,
    ByProtocol,
    Coordinate,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    PrintedDouble,
    PushReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)

_STATUS: Final = 1
_ERROR: Final = 2
_VERBATIM: Final = 3
_INTEGER: Final = 6
_MAP: Final = 7
_NULL_ARRAY: Final = 8
_COORDINATE: Final = 11
_PRINTED_DOUBLE: Final = 13
_LISTS: Final = {SetReply: 4, PushReply: 5, PairsReply: 9, MapReply: 10, PackedPieces: 12, ByProtocol: 14}
_LISTS_BY_CODE: Final[dict[int, Callable[..., Reply]]] = {code: kind for kind, code in _LISTS.items()}

_TREE: Final = {
    name: kind for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, RedanError)
}
_NATIVE: Final = frozenset({bytes, int, float, bool, type(None)})
"""Reply types that map directly to a MessagePack type."""
_STRINGS: Final = frozenset({bytes, type(None)})
"""The element types of long arrays, which hold keys and values."""
_INTEGER_MIN: Final = -(1 << 63)
_INTEGER_MAX: Final = (1 << 64) - 1
_FOREIGN_CLASSES_MAX: Final = 256
_FRAMES_MAX: Final = 800
"""How much of Python's recursion limit, 1,000, a reply may use when it is encoded or decoded. Only a script can exceed
it: Lua returns up to 350 levels, which is enough for arrays, but maps and sets get 200."""
_ARRAY_FRAMES: Final = 2
_EXTENSION_FRAMES: Final = 4

Packed = bytes | int | float | bool | str | list["Packed"] | msgspec.msgpack.Ext | None


class RepliesDamaged(ValueError):  # noqa: N818 - named like the other errors
    """The bytes are no encoding of replies."""


class ReplyTooDeep(OutcomeUnknownError):  # noqa: N818 - named like the other errors
    """The command ran, and its reply cannot be sent to another node or stored."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLY_TOO_LARGE"
    default_text = "the command was executed, but its reply is nested too deeply to be passed on or kept"


def encode_replies(replies: Sequence[Reply]) -> bytes:
    """Encode replies. Hot path: 0.6 us for one bulk string, 2 us for 64 of them, 3 us for 64 OKs."""
    if is_native(replies):
        try:
            return _encode(replies)
        except OverflowError:
            pass  # an integer beyond 64 bits
    return _encode(["OK" if reply is OK else _pack_or_refuse(reply) for reply in replies])


def _pack_or_refuse(reply: Reply) -> Packed:
    try:
        return _pack(reply, _FRAMES_MAX)
    except ReplyTooDeep as error:
        return _pack(ErrorReply(error), 0)


def decode_replies(encoded: bytes | bytearray) -> list[Reply]:
    """Decode replies; raises RepliesDamaged."""
    try:
        packed = _decode(encoded)
        if is_native(packed):
            return cast("list[Reply]", packed)
        if packed.count("OK") == len(packed):
            return [OK] * len(packed)
        return [_unpack(value) for value in packed]
    except (msgspec.MsgspecError, ValueError, TypeError, RecursionError) as error:
        raise RepliesDamaged(f"invalid list of replies: {error}") from error


def _pack(reply: Reply, frames_left: int) -> Packed:
    if reply is OK:
        return "OK"
    kind = type(reply)
    if kind is int:
        number = cast("int", reply)
        return number if _INTEGER_MIN <= number <= _INTEGER_MAX else msgspec.msgpack.Ext(_INTEGER, b"%d" % number)
    if kind in _NATIVE:
        return cast("Packed", reply)
    match reply:
        case LongReply():
            return _pack(reply.whole(), frames_left)
        case Status():
            return _pack_status(reply.text)
        case ErrorReply():
            return msgspec.msgpack.Ext(_ERROR, _encode(_pack_error(reply.cause)))
        case NullArray():
            return msgspec.msgpack.Ext(_NULL_ARRAY, b"")
        case Verbatim():
            return msgspec.msgpack.Ext(_VERBATIM, reply.text)
        case Coordinate() | PrintedDouble():
            return _pack_double(reply)
        case SetReply() | PushReply() | PairsReply() | MapReply() | PackedPieces() | ByProtocol():
            return _pack_extension(_LISTS[type(reply)], reply, frames_left)
        case list() if kind not in ENCODED_LISTS:
            inner = _after_nesting(frames_left, _ARRAY_FRAMES)
            if set(map(type, reply)) <= _STRINGS:
                return cast("Packed", reply)
            return [_pack(element, inner) for element in reply]
        case dict():
            return _pack_extension(_MAP, list(chain.from_iterable(reply.items())), frames_left)
        case _:
            raise TypeError(f"{kind.__name__} is not a reply type")


def _after_nesting(frames_left: int, frames: int) -> int:
    if frames_left < frames:
        raise ReplyTooDeep
    return frames_left - frames


def _pack_extension(code: int, elements: list[Reply], frames_left: int) -> Packed:
    inner = _after_nesting(frames_left, _EXTENSION_FRAMES)
    if is_native(elements):
        return msgspec.msgpack.Ext(code, encode_replies(elements))
    return msgspec.msgpack.Ext(code, _encode([_pack(element, inner) for element in elements]))


def _pack_double(number: Coordinate | PrintedDouble) -> Packed:
    if isinstance(number, Coordinate):
        return msgspec.msgpack.Ext(_COORDINATE, number.hex().encode())
    return msgspec.msgpack.Ext(_PRINTED_DOUBLE, number.text)


def _pack_status(text: bytes) -> Packed:
    try:
        return text.decode("utf-8")
    except UnicodeDecodeError:
        return msgspec.msgpack.Ext(_STATUS, text)


def _unpack(packed: Packed) -> Reply:
    kind = type(packed)
    if packed == "OK":
        return OK
    if kind in _NATIVE:
        return cast("Reply", packed)
    if kind is str:
        return Status(cast("str", packed).encode())
    if kind is list:
        if set(map(type, cast("list[Packed]", packed))) <= _NATIVE:
            return cast("Reply", packed)
        return [_unpack(element) for element in cast("list[Packed]", packed)]
    return cast("Reply", packed)  # already decoded by _extension


def _extension(code: int, content: memoryview) -> Reply:
    encoded = bytes(content)
    match code:
        case 1:
            return Status(encoded)
        case 2:
            return ErrorReply(_unpack_error(encoded))
        case 3:
            return Verbatim(encoded)
        case 4 | 5 | 9 | 10:
            return _LISTS_BY_CODE[code](decode_replies(encoded))
        case 6:
            return int(encoded)
        case 7:
            flat = decode_replies(encoded)
            return dict(zip(flat[::2], flat[1::2], strict=True))
        case 8:
            return NULL_ARRAY
        case 11:
            return Coordinate.fromhex(encoded.decode())
        case 12:
            return _unpack_long(encoded)
        case 13:
            return PrintedDouble(encoded)
        case 14:
            return ByProtocol(*decode_replies(encoded))
        case _:
            raise RepliesDamaged(f"extension {code} is unknown")


def _unpack_long(encoded: bytes) -> LongReply:
    kind, cursor, *pieces = _decode(encoded)
    if kind not in range(len(KINDS)) or type(cursor) not in _STRINGS or not set(map(type, pieces)) <= {bytes}:
        raise RepliesDamaged("a long reply must consist of a kind, a cursor and a list of pieces")
    reply = LongReply(KINDS[kind], map(decode_replies, pieces), cursor)
    reply.is_from_peer = True
    return reply


def _pack_error(error: RedanError) -> list[bytes]:
    kind = type(error)
    known = next(base for base in kind.__mro__ if _TREE.get(base.__name__) is base)
    texts = (kind.__name__, known.__name__, error.resp_prefix, error.grpc_status, error.reason, error.text)
    return [text.encode("utf-8", "surrogateescape") for text in texts]


def _unpack_error(encoded: bytes) -> RedanError:
    name, known, prefix, status, reason, text = (
        part.decode("utf-8", "surrogateescape") for part in _decode_error(encoded)
    )
    return _class_of(name, known, prefix, status, reason)(text)


@lru_cache(_FOREIGN_CLASSES_MAX)
def _class_of(name: str, known: str, prefix: str, status: str, reason: str) -> type[RedanError]:
    """Return the class from kvservice.errors, or a new subclass that is reported like the writer's class."""
    base = _TREE.get(known, RedanError)
    if name == known and (base.resp_prefix, base.grpc_status, base.reason) == (prefix, status, reason):
        return base
    return type(name, (base,), {"resp_prefix": prefix, "grpc_status": status, "reason": reason})


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list, ext_hook=_extension).decode
_decode_error: Final = msgspec.msgpack.Decoder(list[bytes]).decode
