"""Converts the CBOR in which Redis 8.8 stores a document to JSON text.

Only what Redis writes is read: definite lengths, names that are strings, and typed arrays in little endian.
Guarantees: for any input, the result is the same on every node, or BadPayload or RequestError is raised. No Python
containers are built, so memory use is that of the text. It pauses.
Leaves to the caller: normalizing the text, which may repeat a name and spells floats as Python does.
Reference: RFC 8949; RFC 8746 for typed arrays.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from math import isfinite
from struct import Struct
from typing import Final

from kvservice.documents.limits import DEPTH_MAX, VALUES_MAX
from kvservice.documents.text import check_size, encode
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import PIECE, paced, pause
from kvservice.rdb.strings import BadPayload, byte_at, bytes_at

UNSIGNED, NEGATIVE, BYTES, TEXT, ARRAY, MAP, TAG, SIMPLE = range(8)
WIDTHS: Final = {24: 1, 25: 2, 26: 4, 27: 8}
CONSTANTS: Final = {0xF4: b"false", 0xF5: b"true", 0xF6: b"null"}
HALF, SINGLE, DOUBLE = Struct("<e"), Struct("<f"), Struct("<d")
FLOATS: Final = {0xF9: HALF, 0xFA: SINGLE, 0xFB: DOUBLE}
STRING_PIECE: Final = 64 * 1024
"""Escaping can make a string six times as long, so the size is checked after this many characters."""


def json_of(cbor: bytes) -> bytes:
    """Return the JSON text of one CBOR value. Raise BadPayload, or RequestError if it exceeds a document's limits."""
    converter = _Converter(cbor)
    converter.value(0)
    if converter.at != len(cbor):
        raise BadPayload
    return bytes(converter.text)


class _Converter:
    def __init__(self, cbor: bytes) -> None:
        self._cbor = cbor
        self._values = 1
        self._writes = 0
        self.at = 0
        self.text = bytearray()

    def value(self, depth: int) -> None:
        first = byte_at(self._cbor, self.at)
        major, argument = self._head()
        if major in (UNSIGNED, NEGATIVE):
            self._write(b"%d" % (argument if major == UNSIGNED else -1 - argument))
        elif major == TEXT:
            self._string(argument)
        elif major == ARRAY:
            for _ in self._items(b"[", argument, b"]", depth):
                self.value(depth + 1)
        elif major == MAP:
            for _ in self._items(b"{", argument, b"}", depth):
                self._string(self._length_of(TEXT))
                self._write(b":")
                self.value(depth + 1)
        elif major == TAG and argument in TYPED_ARRAYS:
            self._typed_array(*TYPED_ARRAYS[argument], depth)
        elif first in FLOATS:
            # Outside a typed array, a narrow float is only a shorter encoding of the same double.
            layout = FLOATS[first]
            self._write(_float(layout.unpack(argument.to_bytes(layout.size, "little"))[0]))
        elif first in CONSTANTS:
            self._write(CONSTANTS[first])
        else:
            raise BadPayload

    def _take(self, size: int) -> bytes:
        self.at += size
        return bytes_at(self._cbor, self.at - size, size)

    def _head(self) -> tuple[int, int]:
        major, argument = divmod(self._take(1)[0], 32)
        if argument < 24:
            return major, argument
        if argument not in WIDTHS:
            raise BadPayload
        return major, int.from_bytes(self._take(WIDTHS[argument]))

    def _length_of(self, expected: int) -> int:
        major, length = self._head()
        if major != expected:
            raise BadPayload
        return length

    def _write(self, text: bytes) -> None:
        self.text += text
        check_size(len(self.text))
        self._writes += 1
        if not self._writes % PIECE:
            pause()

    def _items(self, opening: bytes, count: int, closing: bytes, depth: int) -> Iterator[None]:
        """Write the brackets and commas of a container, and yield where an item belongs."""
        if depth >= DEPTH_MAX:
            raise RequestError(f"a JSON document cannot be nested more than {DEPTH_MAX} levels deep")
        if count > len(self._cbor) - self.at:
            raise BadPayload  # each takes a byte at least
        self._values += count
        if self._values > VALUES_MAX:
            raise RequestError(f"a JSON document cannot have more than {VALUES_MAX} values")
        self._write(opening)
        for position in range(count):
            if position:
                self.text += b","
            yield
        self._write(closing)

    def _string(self, size: int) -> None:
        check_size(size)
        try:
            string = self._take(size).decode()
        except UnicodeDecodeError:
            raise BadPayload from None
        self.text += b'"'
        for first in paced(range(0, len(string), STRING_PIECE)):
            self._write(encode(string[first : first + STRING_PIECE])[1:-1])
        self._write(b'"')

    def _typed_array(self, width: int, text_of: Callable[[bytes], bytes], depth: int) -> None:
        count, rest = divmod(self._length_of(BYTES), width)
        if rest:
            raise BadPayload
        for _ in self._items(b"[", count, b"]", depth):
            self._write(text_of(self._take(width)))


def _unsigned(bits: bytes) -> bytes:
    return b"%d" % int.from_bytes(bits, "little")


def _signed(bits: bytes) -> bytes:
    return b"%d" % int.from_bytes(bits, "little", signed=True)


def _float(number: float) -> bytes:
    if not isfinite(number):
        raise BadPayload
    return b"%r" % number


def _shortest(bits: bytes, number: float, pack: Callable[[float], bytes], digits_min: int = 1) -> bytes:
    """Round a narrow float to the fewest digits that give the same bits, which is what Redis's clients have read."""
    for digits in range(digits_min, 10):
        rounded = float(b"%.*g" % (digits, number))
        try:
            if pack(rounded) == bits:
                return _float(rounded)
        except OverflowError:
            continue  # rounded up beyond the largest value
    raise BadPayload  # nine digits suffice for every number


def _single(bits: bytes) -> bytes:
    [number] = SINGLE.unpack(bits)
    # Embeddings have thousands of these. Unless it is subnormal, six digits show any shorter form, followed by zeros.
    return _shortest(bits, number, SINGLE.pack, 6 if abs(number) > 1e-37 else 1)


def _pack_bfloat(number: float) -> bytes:
    """Return the upper half of a 32-bit float, rounded to even."""
    bits = int.from_bytes(SINGLE.pack(number), "little")
    return ((bits + 0x7FFF + (bits >> 16 & 1)) >> 16).to_bytes(2, "little")


TYPED_ARRAYS: Final[dict[int, tuple[int, Callable[[bytes], bytes]]]] = {
    64: (1, _unsigned), 69: (2, _unsigned), 70: (4, _unsigned), 71: (8, _unsigned),
    72: (1, _signed), 77: (2, _signed), 78: (4, _signed), 79: (8, _signed),
    84: (2, lambda bits: _shortest(bits, HALF.unpack(bits)[0], HALF.pack)),
    85: (4, _single),
    86: (8, lambda bits: _float(DOUBLE.unpack(bits)[0])),
    0x10000: (2, lambda bits: _shortest(bits, SINGLE.unpack(bytes(2) + bits)[0], _pack_bfloat)),
}  # fmt: skip
"""By tag: the width of an element, and its conversion. The last tag is Redis's own, for bfloat16."""


def narrow_spellings(number: float) -> Iterator[float]:
    """Yield what a number is read as from each typed array of narrow floats that can hold it exactly."""
    with suppress(OverflowError):
        single = SINGLE.pack(number)
        if SINGLE.unpack(single)[0] != number:
            return
        yield float(_single(single))
        if single[:2] == bytes(2):
            yield float(_shortest(single[2:], number, _pack_bfloat))
        half = HALF.pack(number)
        if HALF.unpack(half)[0] == number:
            yield float(_shortest(half, number, HALF.pack))
