# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Parses short commands straight from a client's RESP bytes, calls their functions and encodes their replies.

``SpecTable.call`` is the compiled counterpart of ``Machine.call``; it makes one Python call per command. GET, MGET and
SET need none: they run in fast_path.pyx. The Python fallback is the RESP parser together with ``Machine.call``.

Guarantees: the same replies, state and statistics as the Python fallback.
Leaves to the caller: commands that are longer, are not in canonical RESP, or are not in the table.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from cpython.object cimport PyObject
from libc.stdint cimport uint8_t, uint64_t
from libc.stdlib cimport realloc
from libc.string cimport memcmp, memcpy
from kvservice.keyspace.database import TimestampNeeded
from kvservice.protocol.encoding import encode_resp2, encode_resp3, format_double
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import OK
from kvservice.protocol.reply_size import size_of

cdef extern from *:
    """
    #include <time.h>
    static long long redan_now_ns(void) {
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        return now.tv_sec * 1000000000LL + now.tv_nsec;
    }
    """
    long long now_ns "redan_now_ns"() noexcept nogil

cdef Py_ssize_t ELEMENTS_MAX = 1024
"""A read whose reply has more elements is left to Python, which encodes the reply in pieces."""
cdef Py_ssize_t REPLY_BYTES_MAX = 1024 * 1024
"""So is a read whose reply has more bytes."""
cdef Py_ssize_t ANY_SIZE = 0x7FFFFFFFFFFFFFFF


# -- bytes out -----------------------------------------------------------------------------------------------------


cdef char* reserve(Buffer* out, size_t more) except NULL:
    """Make room for ``more`` bytes, and return the end of the buffer's content."""
    cdef size_t room
    cdef char* content
    if out.size + more > out.room:
        room = max(<size_t>4096, 2 * (out.size + more))
        content = <char*>realloc(out.content, room)
        if content == NULL:
            raise MemoryError
        out.content = content
        out.room = room
    return out.content + out.size


# -- parsing commands ----------------------------------------------------------------------------------------------


cdef int read_bulk(
    const char** place, const char* end, Py_ssize_t size_max, const char** text, Py_ssize_t* size
) noexcept nogil:
    """Read one argument; return 1, CUT or OTHER."""
    cdef const char* at = place[0]
    cdef const char* first
    cdef Py_ssize_t length = 0
    if at >= end:
        return CUT
    if at[0] != c"$":
        return OTHER
    at += 1
    first = at
    while at < end and c"0" <= at[0] <= c"9":
        length = 10 * length + at[0] - c"0"
        at += 1
        if length > size_max:
            return OTHER
    if at == end:
        return CUT
    if at == first or (first[0] == c"0" and at > first + 1) or at[0] != c"\r":
        return OTHER
    if end - at < length + 4:
        return CUT
    if at[1] != c"\n" or at[2 + length] != c"\r" or at[3 + length] != c"\n":
        return OTHER
    text[0] = at + 2
    size[0] = length
    place[0] = at + length + 4
    return 1


cdef inline bint _is_letter(char found, char letter) noexcept nogil:
    """Return whether a byte is the given lower-case letter, in either case."""
    return (found | 32) == letter


cdef inline bint _is_block(const char* text) noexcept nogil:
    """Return whether five bytes spell BLOCK, in any case."""
    return (
        _is_letter(text[0], c"b") and _is_letter(text[1], c"l") and _is_letter(text[2], c"o")
        and _is_letter(text[3], c"c") and _is_letter(text[4], c"k")
    )


cdef int _cut_mget(const char* at, const char* end, const Bounds* bounds, Command* command) noexcept nogil:
    """Parse ``*N $4 MGET …``, where N has at most three digits."""
    cdef Py_ssize_t count = 0, found, size
    cdef const char* text
    cdef const char* place = at + 1
    while place < end and c"0" <= place[0] <= c"9" and place < at + 4:
        count = 10 * count + place[0] - c"0"
        place += 1
    if count < 2 or at[1] == c"0" or end - place < 12 or memcmp(place, "\r\n$4\r\n", 6) != 0:
        return OTHER
    if not (_is_letter(place[6], c"m") and _is_letter(place[7], c"g") and _is_letter(place[8], c"e")):
        return OTHER
    if not _is_letter(place[9], c"t") or place[10] != c"\r" or place[11] != c"\n":
        return OTHER
    command.key = place = place + 12
    command.key_size = count - 1
    for _ in range(count - 1):
        found = read_bulk(&place, end, bounds.key_bytes_max, &text, &size)
        if found != 1:
            return found
    command.end = place
    command.kind = MGET
    command.spec = 2
    command.is_write = False
    return MGET


cdef inline unsigned _hash_of(const char* name, Py_ssize_t size) noexcept nogil:
    """Return the position of a name in the hash table, ignoring case."""
    cdef unsigned found = <unsigned>size
    cdef Py_ssize_t at
    for at in range(size):
        found = 31 * found + (<uint8_t>name[at] & 0x5F)
    return (found ^ found >> 10) & (PLACES - 1)


cdef int _number(const char** place, const char* end) noexcept nogil:
    """Read a number of one or two digits and its line end; -1 if there is none."""
    cdef const char* at = place[0]
    cdef int number = 0
    while at < end and c"0" <= at[0] <= c"9" and at < place[0] + 2:
        number = 10 * number + at[0] - c"0"
        at += 1
    if at == place[0] or end - at < 2 or at[0] != c"\r" or at[1] != c"\n" or place[0][0] == c"0":
        return -1
    place[0] = at + 2
    return number


cdef int _cut_call(const char* at, const char* end, const Bounds* bounds, Command* command) noexcept nogil:
    """Parse a command that is in the spec table; return CALL, CUT or OTHER."""
    cdef const char* place = at + 1
    cdef const char* name
    cdef const char* text
    cdef const Specs* specs = bounds.specs
    cdef const Spec* spec
    cdef Py_ssize_t name_size, size, letter
    cdef int count, found
    cdef unsigned hashed
    if specs == NULL or at[0] != c"*":
        return OTHER
    count = _number(&place, end)
    if count < 2 or count > ARGUMENTS_MAX or place >= end or place[0] != c"$":
        return OTHER
    place += 1
    name_size = _number(&place, end)
    if name_size < 1 or name_size > NAME_MAX or end - place < name_size + 2:
        return OTHER
    name = place
    place += name_size + 2
    if place[-2] != c"\r" or place[-1] != c"\n":
        return OTHER
    hashed = _hash_of(name, name_size)
    while True:
        if not specs.places[hashed]:
            return OTHER
        spec = &specs.specs[specs.places[hashed] - 1]
        if spec.name_size == name_size:
            letter = 0
            # A letter and its capital differ in one bit; other characters have to be the same.
            while letter < name_size and (
                name[letter] == spec.name[letter]
                or (c"A" <= spec.name[letter] <= c"Z" and name[letter] == (spec.name[letter] | 32))
            ):
                letter += 1
            if letter == name_size:
                break
        hashed = (hashed + 1) & (PLACES - 1)
    if count < spec.count_min or count > spec.count_max:
        return OTHER
    command.text = place
    command.text_size = count - 1
    found = read_bulk(&place, end, bounds.key_bytes_max, &command.key, &command.key_size)
    if found != 1:
        return found
    for _ in range(count - 2):
        found = read_bulk(&place, end, bounds.key_bytes_max if spec.key_step else bounds.text_bytes_max, &text, &size)
        if found != 1:
            return found
        if spec.may_wait and size == 5 and _is_block(text):
            return OTHER
    command.end = place
    command.kind = CALL
    command.spec = specs.places[hashed] - 1
    command.is_write = spec.is_write
    return CALL


cdef int cut(const char* at, const char* end, const Bounds* bounds, Command* command) noexcept nogil:
    """Parse the command that starts at ``at``; return its kind, CUT if it is incomplete, or OTHER."""
    cdef Py_ssize_t size = end - at
    cdef int kind, found
    cdef const char* place
    if size < 14:
        # A GET or SET is longer than this, so one of these prefixes means that more bytes are to come.
        if memcmp(at, "*2\r\n$3\r\n", min(size, 8)) == 0 or memcmp(at, "*3\r\n$3\r\n", min(size, 8)) == 0:
            return CUT
        return OTHER
    if at[0] != c"*":
        return OTHER
    if memcmp(at + 2, "\r\n$3\r\n", 6) != 0:
        kind = _cut_mget(at, end, bounds, command)
        return _cut_call(at, end, bounds, command) if kind == OTHER else kind
    if (at[9] | 32) != c"e" or (at[10] | 32) != c"t" or at[11] != c"\r" or at[12] != c"\n":
        return _cut_call(at, end, bounds, command)
    if at[1] == c"2" and (at[8] | 32) == c"g":
        kind = GET
    elif at[1] == c"3" and (at[8] | 32) == c"s":
        kind = SET
    else:
        return _cut_call(at, end, bounds, command)
    place = at + 13
    found = read_bulk(&place, end, bounds.key_bytes_max, &command.key, &command.key_size)
    if found == 1 and kind == SET:
        found = read_bulk(&place, end, bounds.text_bytes_max, &command.text, &command.text_size)
    if found != 1:
        return found
    command.end = place
    command.kind = kind
    command.is_write = kind == SET
    command.spec = kind == SET
    return kind


cdef Py_ssize_t ping_size(const char* at, const char* end) noexcept nogil:
    """Return the length of an argument-less PING, inline or RESP, that starts at ``at``; 0 if there is none."""
    cdef Py_ssize_t head = 8 if end - at >= 14 and memcmp(at, "*1\r\n$4\r\n", 8) == 0 else 0
    at += head
    if end - at < 6 or at[4] != c"\r" or at[5] != c"\n":
        return 0
    if _is_letter(at[0], c"p") and _is_letter(at[1], c"i") and _is_letter(at[2], c"n") and _is_letter(at[3], c"g"):
        return head + 6
    return 0


cdef void begin_keys(Keys* keys, const Command* command, const Specs* specs) noexcept nogil:
    """Start iterating over the keys of an MGET, or of a command in the spec table."""
    keys.place = command.key if command.kind == MGET else command.text
    keys.end = command.end
    keys.step = 1 if command.kind == MGET else specs.specs[command.spec].key_step


cdef bint next_key(Keys* keys) noexcept nogil:
    """Go to the next key; return False if there is none."""
    cdef const char* text
    cdef Py_ssize_t size
    if read_bulk(&keys.place, keys.end, ANY_SIZE, &keys.key, &keys.key_size) != 1:
        return False
    if not keys.step:
        keys.place = keys.end
    for _ in range(keys.step - 1):
        read_bulk(&keys.place, keys.end, ANY_SIZE, &text, &size)
    return True


# -- calling the function of a command -----------------------------------------------------------------------------


cdef void note(Tally* tally, int spec) noexcept nogil:
    """Count a command."""
    if not tally.counts[spec]:
        tally.seen[tally.kinds] = <uint8_t>spec
        tally.kinds += 1
    tally.counts[spec] += 1


cdef list taken(Tally* tally):
    """Return (spec number, count) for each command that was counted, and reset the counts."""
    cdef int at, spec
    cdef list found = []
    for at in range(tally.kinds):
        spec = tally.seen[at]
        found.append((spec, tally.counts[spec]))
        tally.counts[spec] = 0
    tally.kinds = 0
    return found


cdef class SpecTable:
    """The commands that the fast path accepts, by name."""

    def __init__(self, machine, commands, note_slow):
        # commands: their specs; GET, SET, MGET and PING come first. note_slow(spec, args, microseconds, session)
        # is called for each command that takes ``watched_ns`` or longer.
        cdef Spec* spec
        cdef unsigned place
        cdef bytes name
        self._context = machine.context
        self._error_reply = machine.error_reply
        self._ready_keys = machine.ready_keys
        self._waits = machine.ready_keys.waits
        self._note_slow = note_slow
        self._encoders = (encode_resp2, encode_resp3)
        self._kept = []
        self._answers = []
        assert len(commands) <= SPECS_MAX
        for command in commands:
            name = command.name.upper().encode()
            spec = &self.specs.specs[self.specs.count]
            memcpy(spec.name, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
            spec.name_size = PyBytes_GET_SIZE(name)
            spec.count_min = command.arity_min
            spec.count_max = min(command.arity_max, ARGUMENTS_MAX)
            spec.is_write = command.is_write
            spec.key_step = 0 if command.keys.last == 1 else max(1, command.keys.step)
            spec.may_wait = command.blocking is not None
            run = command.start or command.run
            self._kept.append((name, run, command))
            spec.name_object, spec.run, spec.command = <PyObject*>name, <PyObject*>run, <PyObject*>command
            self.specs.count += 1
            if not command.needs_leader:
                # PING is only counted here: it must never wait for a ReadIndex round.
                continue
            place = _hash_of(spec.name, spec.name_size)
            while self.specs.places[place]:
                place = (place + 1) & (PLACES - 1)
            self.specs.places[place] = self.specs.count

    def answers(self) -> list:
        """Return the replies of writes since the last call, for the digest; integers are summed up."""
        found, self._answers = self._answers, []
        found.append(self._sum)
        self._sum = 0
        return found

    cdef bint call(self, const Command* command, object db, Buffer* out, int protocol) except -1:
        """Run a command and append its reply; False if the command has to run again through ``Machine.call``."""
        cdef const Spec* spec = &self.specs.specs[command.spec]
        cdef const char* place = command.text
        cdef const char* text
        cdef Py_ssize_t size
        cdef long long started_ns, spent_ns
        cdef list args = [<object>spec.name_object]
        context = self._context
        context.db = db
        for _ in range(command.text_size):
            read_bulk(&place, command.end, ANY_SIZE, &text, &size)
            args.append(PyBytes_FromStringAndSize(text, size))
        hits, misses = context.hits, context.misses
        started_ns = now_ns()
        try:
            reply = (<object>spec.run)(context, args)
        except TimestampNeeded:
            # The command is long, or met a key whose expiry is not in the log yet. It has changed nothing.
            return False
        except Exception as error:
            reply = self._error_reply(<object>spec.command, error)
        spent_ns = now_ns() - started_ns
        if spent_ns >= self.watched_ns:
            self._note_slow(<object>spec.command, args, spent_ns // 1000, self.session)
        if spec.is_write and self._waits.ready:
            self._ready_keys.serve()
        if PyLong_CheckExact(reply):
            if spec.is_write:
                self._sum += <long long>reply
            _put_number(out, c":", reply)
            return True
        if spec.is_write:
            if reply is not OK:
                self._answers.append(reply)
        elif _is_long(reply):
            # The read runs again in Python, which must not count its hits and misses a second time.
            context.hits, context.misses = hits, misses
            return False
        try:
            self._put_reply(reply, out, protocol)
        except Exception as error:
            # The command has run. That its reply cannot be encoded must not stop the entry.
            self.session.reply_failed(error)
        return True

    cdef int _put_reply(self, object reply, Buffer* out, int protocol) except -1:
        """Append a reply; rare types are encoded in Python."""
        if PyBytes_CheckExact(reply):
            return put_bulk(out, PyBytes_AS_STRING(reply), PyBytes_GET_SIZE(reply))
        if reply is None:
            return put_null(out, protocol)
        if reply is OK:
            return put(out, "+OK\r\n", 5)
        if PyLong_CheckExact(reply):
            return _put_number(out, c":", reply)
        if type(reply) is float:
            text = b"%d" % <long long><double>reply if _is_whole(reply) else format_double(reply)
            if protocol == 2:
                return put_bulk(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
            put(out, ",", 1)
            put(out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
            return put(out, "\r\n", 2)
        if type(reply) is list:
            _put_number(out, c"*", len(<list>reply))
            for element in <list>reply:
                self._put_reply(element, out, protocol)
            return 0
        encoded = self._encoders[protocol - 2]([reply])
        return put(out, PyBytes_AS_STRING(encoded), PyBytes_GET_SIZE(encoded))


cdef bint _is_long(object reply) except -1:
    """Return whether the reply of a read is left to the connection, which encodes it in slices."""
    if PyBytes_CheckExact(reply):
        return PyBytes_GET_SIZE(reply) > REPLY_BYTES_MAX
    if isinstance(reply, (list, dict)):
        return len(reply) > ELEMENTS_MAX or size_of(reply) > REPLY_BYTES_MAX
    return type(reply) is LongReply


cdef inline bint _is_whole(double number) noexcept:
    """Return whether a number is printed as an integer. Zero is left out, because it may have a sign."""
    return -1e15 < number < 1e15 and number != 0 and number == <double><long long>number


cdef int _put_number(Buffer* out, char mark, long long value) except -1:
    """Append a type byte and a number: an integer reply, or the header of an array."""
    cdef char* start = reserve(out, 32)
    cdef char* at = start + 1
    cdef uint64_t magnitude = <uint64_t>value
    start[0] = mark
    if value < 0:
        at[0] = c"-"
        at += 1
        magnitude = 0 - magnitude
    at += write_digits(magnitude, at)
    memcpy(at, "\r\n", 2)
    out.size += at + 2 - start
    return 0
