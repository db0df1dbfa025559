"""LZF, the string compression of the RDB format.

Format: a sequence of tokens. A first byte n below 32 is followed by n + 1 literal bytes. Any other token is a back
    reference: the upper three bits are a length (7 means: add the next byte), and the lower five bits with the byte
    after that are a distance. It copies length + 2 bytes from distance + 1 bytes back, and may overlap its own output.
Guarantees: ``expanded`` returns exactly the requested size or raises ValueError, and never allocates more than the
    input can expand to. ``compress`` looks for matches exactly where Redis does, so that a payload has
    the same bytes.
Leaves to the caller: storing a string uncompressed when ``compress`` returns None.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memcpy, memset

from kvservice.keyspace.values import STRING_BYTES_MAX

RATIO_MAX = 90
"""Three bytes expand to at most 264."""

cdef enum:
    LITERALS_MAX = 32
    COPY_BYTES_MIN = 3
    COPY_BYTES_MAX = 264
    UNLIMITED_FROM = 17
    UNLIMITED_BYTES = 19
    DISTANCE_MAX = 8192
    SAVED_BYTES_MIN = 4
    LAST_BYTES = 3
    TABLE_SIZE = 1 << 16

# The last position of each three-byte sequence, by hash. The table is reused without clearing it: positions keep
# counting across inputs, and those below ``_first`` belong to an earlier input.
cdef uint32_t[TABLE_SIZE] _last
cdef uint32_t _first = 1


def expanded(bytes packed, size) -> bytes:
    """Decompress to exactly ``size`` bytes, which the input claims. Raise ValueError if the input is invalid."""
    if not 0 < size <= min(STRING_BYTES_MAX, len(packed) * RATIO_MAX):
        raise ValueError("the declared size is impossible for this compressed size")
    return decompress(packed, size)


def as_literals(bytes text) -> bytes:
    """Return the tokens for a text that ``compress`` does not shorten. The tokens of several texts can be joined."""
    runs = [text[at : at + LITERALS_MAX] for at in range(0, len(text), LITERALS_MAX)]
    return b"".join([b"%c%b" % (len(run) - 1, run) for run in runs])


def decompress(bytes packed, Py_ssize_t size) -> bytes:
    """Decompress to exactly ``size`` bytes. Raise ValueError if the input is invalid."""
    cdef bytes text = PyBytes_FromStringAndSize(NULL, size)
    cdef const uint8_t* source = <const uint8_t*>PyBytes_AS_STRING(packed)
    cdef uint8_t* target = <uint8_t*>PyBytes_AS_STRING(text)
    cdef Py_ssize_t at = 0, end = len(packed), length = 0, count, start, step
    while at < end:
        count = source[at] + 1
        if count <= LITERALS_MAX:
            if at + 1 + count > end or length + count > size:
                raise ValueError("an LZF literal run is out of bounds")
            memcpy(target + length, source + at + 1, count)
            at += 1 + count
            length += count
            continue
        start = length - ((source[at] & 31) << 8) - 1
        count = (source[at] >> 5) + 2
        if count == 9:
            at += 1
            if at < end:
                count += source[at]
        if at + 1 >= end:
            raise ValueError("an LZF back reference is truncated")
        start -= source[at + 1]
        at += 2
        if start < 0 or length + count > size:
            raise ValueError("an LZF back reference is out of bounds")
        # Byte by byte, because a back reference may overlap its own output.
        for step in range(count):
            target[length + step] = target[start + step]
        length += count
    if length != size:
        raise ValueError("the decompressed size differs from the declared size")
    return text


def compress(bytes text) -> bytes | None:
    """Return the compressed string, or None unless that saves at least four bytes."""
    global _first
    cdef Py_ssize_t size = len(text), room = size - SAVED_BYTES_MIN
    if room <= 0:
        return None
    if size >= <Py_ssize_t>(<uint32_t>-1) - _first:
        memset(_last, 0, sizeof(_last))
        _first = 1
    cdef bytes packed = PyBytes_FromStringAndSize(NULL, room)
    cdef Py_ssize_t written = _compress(
        <const uint8_t*>PyBytes_AS_STRING(text), size, <uint8_t*>PyBytes_AS_STRING(packed), room
    )
    _first += <uint32_t>size
    return packed[:written] if written else None


cdef inline uint32_t* _place(const uint8_t* three) noexcept:
    cdef uint32_t number = three[0] << 16 | three[1] << 8 | three[2]
    return &_last[((number >> 8) - number * 5) & (TABLE_SIZE - 1)]


cdef Py_ssize_t _compress(const uint8_t* source, Py_ssize_t size, uint8_t* target, Py_ssize_t room) noexcept:
    """Write the tokens of a string; return their size, or 0 if they do not fit into ``room``."""
    # ``written`` includes the length byte of the open literal run, which is filled in when the run ends.
    cdef Py_ssize_t at = 0, written = 1, literals = 0, start, count, most, distance
    cdef uint32_t* place
    while at < size:
        if at + COPY_BYTES_MIN <= size:
            place = _place(source + at)
            start = <Py_ssize_t>place[0] - _first
            place[0] = _first + <uint32_t>at
            distance = at - start - 1
            # Redis never matches the very first byte of the input.
            if start > 0 and distance < DISTANCE_MAX and (
                source[start] == source[at] and source[start + 1] == source[at + 1] and source[start + 2] == source[at + 2]
            ):
                if literals:
                    target[written - literals - 1] = <uint8_t>(literals - 1)
                else:
                    written -= 1
                if written + 4 >= room:
                    return 0
                # A match ends two bytes before the input does, but Redis's unrolled loop checks that limit only later.
                most = min(size - at - 2, <Py_ssize_t>COPY_BYTES_MAX)
                most = max(most, <Py_ssize_t>(UNLIMITED_BYTES if most >= UNLIMITED_FROM else COPY_BYTES_MIN))
                count = COPY_BYTES_MIN
                while count < most and source[start + count] == source[at + count]:
                    count += 1
                at += count
                count -= 2
                target[written] = <uint8_t>(min(count, 7) << 5 | distance >> 8)
                if count >= 7:
                    written += 1
                    target[written] = <uint8_t>(count - 7)
                target[written + 1] = <uint8_t>(distance & 255)
                written += 3
                literals = 0
                if at + COPY_BYTES_MIN <= size:
                    _place(source + at - 2)[0] = _first + <uint32_t>at - 2
                    _place(source + at - 1)[0] = _first + <uint32_t>at - 1
                elif written + LAST_BYTES > room:
                    return 0
                continue
            if written >= room:
                return 0
        elif at + COPY_BYTES_MIN == size + 1 and written + LAST_BYTES > room:
            return 0
        target[written] = source[at]
        written += 1
        literals += 1
        at += 1
        if literals == LITERALS_MAX:
            target[written - literals - 1] = LITERALS_MAX - 1
            literals = 0
            written += 1
    if literals:
        target[written - literals - 1] = <uint8_t>(literals - 1)
        return written
    return written - 1
