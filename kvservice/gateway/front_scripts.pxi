# The scripts of many clients, which are admitted, run and answered as one call. Included by front.pyx.
# dispatch/scripts/shared_calls describes groups and their methods.

SCRIPT_NAMES = (b"EVALSHA", b"EVAL", b"FCALL")

cdef enum:
    NO_SCRIPT = -1
    SCRIPT_KINDS = 3
    SCRIPT_ARGUMENTS_MAX = 999


cdef int script_kind(const char* at, const char* end) noexcept:
    """Return the position in SCRIPT_NAMES of the first command of some input, or NO_SCRIPT."""
    cdef const char* name = <const char*>memchr(at, c"\n", min(end - at, 6))
    if name == NULL:
        return NO_SCRIPT
    name += 1
    if end - name >= 13 and not strncasecmp(name, "$7\r\nevalsha\r\n", 13):
        return 0
    if end - name >= 10 and not strncasecmp(name, "$4\r\neval\r\n", 10):
        return 1
    if end - name >= 11 and not strncasecmp(name, "$5\r\nfcall\r\n", 11):
        return 2
    return NO_SCRIPT


cdef Py_ssize_t small_number(const char* digits, Py_ssize_t size) noexcept:
    """Return a number up to SCRIPT_ARGUMENTS_MAX that has neither a sign nor a leading zero, or -1."""
    cdef Py_ssize_t at, number = 0
    if size < 1 or (size > 1 and digits[0] == c"0"):
        return -1
    for at in range(size):
        number = 10 * number + digits[at] - c"0"
        if not c"0" <= digits[at] <= c"9" or number > SCRIPT_ARGUMENTS_MAX:
            return -1
    return number


cdef int cut_script(
    const char** place, const char* end, const Bounds* bounds, tuple prefixes, bytearray owned, list commands
) except -2:
    """Admit and append the command that ``script_kind`` has found, and advance ``place``; return 1, CUT or OTHER.

    ``prefixes`` are the keys of a restricted user, and ``owned`` the slots of this shard; each may be None.
    """
    cdef const char* at = <const char*>memchr(place[0], c"\n", end - place[0]) + 1
    cdef const char* text
    cdef Py_ssize_t position, size, keys = 0, count = small_number(place[0] + 1, at - place[0] - 3)
    cdef unsigned slot = 0
    cdef int found
    cdef list args = []
    if count < 3 or place[0][0] != c"*" or at[-2] != c"\r" or (prefixes is not None and not prefixes):
        return OTHER
    for position in range(count):
        found = read_bulk(&at, end, bounds.text_bytes_max, &text, &size)
        if found != 1:
            return found
        if position == 2:
            keys = small_number(text, size)
            if not 0 <= keys <= count - 3 or (owned is not None and not keys):
                return OTHER
        elif 3 <= position < 3 + keys:
            if size > bounds.key_bytes_max or (prefixes is not None and not has_prefix(prefixes, text, size)):
                return OTHER
            if owned is not None:
                if position == 3:
                    slot = slot_at(text, size)
                if not owned[slot] or slot != slot_at(text, size):
                    return OTHER
        args.append(PyBytes_FromStringAndSize(text, size))
    commands.append(args)
    place[0] = at
    return 1


cdef class ScriptGroup:
    """Script commands of one name, database and user."""

    cdef Front _front
    cdef object _shared
    cdef tuple _key  # its key in ``Front._first_groups``, if it is the first group of its session
    cdef ScriptGroup _next  # the next group of its session
    cdef bint _is_open
    cdef Buffer _payload
    cdef list _transports  # one for each command
    cdef bytearray _ends_input  # for each command, whether it is the last of what its client has sent at once
    cdef readonly object spec
    cdef readonly list commands

    def __cinit__(self, Front front, shared, spec):
        self._front, self._shared, self.spec, self._is_open = front, shared, spec, True
        self._transports, self._ends_input, self.commands = [], bytearray(), []

    def __dealloc__(self):
        free(self._payload.content)

    cdef int _add(self, Transport transport, list commands, const char* text, Py_ssize_t size) except -1:
        put(&self._payload, text, size)
        for args in commands:
            self.commands.append(args)
            self._transports.append(transport)
            self._ends_input.append(args is commands[len(commands) - 1])
        self._is_open = self._payload.size < self._front._group_bytes_max
        transport._group = self
        transport._waiting += 1
        transport._poll_number = self._front._poll_number
        return 0

    def close(self) -> bytes:
        self._is_open = False
        if self._front._first_groups.get(self._key) is self:
            del self._front._first_groups[self._key]
        return PyBytes_FromStringAndSize(self._payload.content, self._payload.size)

    def sessions(self) -> list:
        return [(<Transport>transport)._session for transport in self._transports]

    def answer(self, Py_ssize_t start, list replies not None, bint may_write) -> tuple[list, list]:
        cdef Front front = self._front
        cdef Transport transport
        cdef Py_ssize_t at
        cdef list left = [], counted = []
        if self._is_open or not 0 <= start <= len(self._transports) - len(replies):
            raise AssertionError("the replies do not match the group")
        cdef long long each_ns = <long long>self._shared.work_ns // max(1, len(replies))
        self._shared.work_ns = 0
        for at in range(start, start + len(replies)):
            transport, reply = self._transports[at], replies[at - start]
            if transport._part is not None:
                transport._part.work_ns += each_ns
            if transport._server == CONNECTION or not may_write or type(reply) is ErrorReply:
                # Once the Connection produces one reply it must produce all later ones, to keep their order.
                transport._server = CONNECTION
                front._count_as_pending(transport)
                left.append((transport._session, at))
            elif transport._phase != CLOSED:
                self._write(transport, reply)
            if self._ends_input[at]:
                front._leave_batch(transport, counted)
        return left, counted

    cdef int _write(self, Transport transport, object reply) except -1:
        cdef size_t before = transport._out.size
        try:
            put_reply(reply, &transport._out, transport._protocol)
        except Exception as error:
            transport._session.reply_failed(error)
            return 0
        self._front._bytes_written += transport._out.size - before
        self._front._send_soon(transport)
        return self._front._answered(transport)
