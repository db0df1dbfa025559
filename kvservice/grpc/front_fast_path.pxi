# The fast path: batches the Get and Set calls of one poll that have no options but a request id. Included by
# front.pyx. Requests are recognized by their bytes, so one with any other field, including a future one, takes the
# general path.

cdef enum:
    # Longer requests are handled one by one, so that a batch cannot block the event loop.
    FAST_PATH_BYTES_MAX = 16 * 1024


cdef class FastPathCalls:
    """A batch of calls to one method, and the Redis command for each."""

    cdef readonly list calls
    cdef readonly list commands
    cdef readonly Py_ssize_t size_bytes
    """Total size of the requests."""
    cdef readonly bint has_timeouts

    def __cinit__(self):
        self.calls, self.commands = [], []

    cdef int _add(self, Call call, list command) except -1:
        self.calls.append(call)
        self.commands.append(command)
        self.size_bytes += PyBytes_GET_SIZE(call.request)
        if call.timeout is not None:
            self.has_timeouts = True
        return 0

    def answer(self, bytes message) -> int:
        """Answer all calls with the same message; return how many were still open."""
        cdef Call call
        cdef Py_ssize_t answered = 0
        cdef bytes framed = _framed(message)
        for call in self.calls:
            if not call._is_closed and not call._is_finished:
                call._is_finished = True
                call._put(framed)
                call._begin()
                answered += 1
        return answered

    def answer_each(self, list replies, bytes head, Py_ssize_t value_bytes_max) -> tuple[int, list]:
        """Answer each call with ``head`` followed by its reply as field 2, which is omitted for None.

        Return the number answered, and (call, reply) for each reply that is not a string or None, or is too long.
        """
        cdef Call call
        cdef Py_ssize_t place, answered = 0
        cdef list others = []
        for place in range(len(self.calls)):
            call = self.calls[place]
            if call._is_closed or call._is_finished:
                continue
            reply = replies[place]
            if reply is not None and (
                type(reply) is not bytes
                or PyBytes_GET_SIZE(reply) > value_bytes_max
                or not call._has_room(PyBytes_GET_SIZE(reply))
            ):
                others.append((call, reply))
                continue
            call._put(_framed(head) if reply is None else _framed_value(head, <bytes>reply))
            if reply is not None and PyBytes_GET_SIZE(reply) > COPIED_BYTES_MAX:
                call._put(<bytes>reply)
            call._is_finished = True
            call._begin()
            answered += 1
        return answered, others


cdef bytes _framed_value(bytes head, bytes value):
    """Return a prefixed message of ``head`` and field 2. The caller appends the bytes of a long value."""
    cdef Py_ssize_t before = PyBytes_GET_SIZE(head), length = PyBytes_GET_SIZE(value)
    cdef uint8_t[12] field
    field[0] = 0x12
    cdef Py_ssize_t field_size = put_varint(&field[1], length) - &field[0]
    cdef Py_ssize_t size = before + field_size + length
    cdef Py_ssize_t copied = length if length <= COPIED_BYTES_MAX else 0
    cdef bytes made = PyBytes_FromStringAndSize(NULL, PREFIX_BYTES + size - length + copied)
    cdef char* at = PyBytes_AS_STRING(made)
    at[0], at[1], at[2], at[3], at[4] = 0, size >> 24 & 255, size >> 16 & 255, size >> 8 & 255, size & 255
    at += PREFIX_BYTES
    memcpy(at, PyBytes_AS_STRING(head), before)
    memcpy(at + before, field, field_size)
    memcpy(at + before + field_size, PyBytes_AS_STRING(value), copied)
    return made


cdef bytes _text_of(const uint8_t** place, const uint8_t* end, uint8_t tag):
    """Read a length-delimited field with this tag; return None if the tag differs or the field is truncated."""
    cdef const uint8_t* at = place[0]
    cdef Py_ssize_t size = 0
    cdef int shift = 0
    if at >= end or at[0] != tag:
        return None
    at += 1
    while at < end and at[0] & 128 and shift < 14:
        size |= <Py_ssize_t>(at[0] & 127) << shift
        shift += 7
        at += 1
    if at >= end or at[0] & 128:
        return None
    size |= <Py_ssize_t>at[0] << shift
    at += 1
    if size > end - at:
        return None
    place[0] = at + size
    return PyBytes_FromStringAndSize(<const char*>at, size)


def sort_calls(
    list calls,
    get,
    set_,
    known,
    bytes cluster_id,
    bytes once,
    Py_ssize_t key_bytes_max,
    Py_ssize_t value_bytes_max,
    int id_bytes_max,
) -> tuple[FastPathCalls, FastPathCalls, FastPathCalls, list, list]:
    """Pick the fast-path Get and Set calls out of the calls of one poll. Hot path.

    Return the Gets, the Sets without and with a request id, the candidates whose credentials are not cached yet, and
    all others. ``once`` is the name of the command that wraps a Set with a request id.
    """
    cdef Call call
    cdef FastPathCalls gets = FastPathCalls.__new__(FastPathCalls), sets = FastPathCalls.__new__(FastPathCalls)
    cdef FastPathCalls sets_once = FastPathCalls.__new__(FastPathCalls)
    cdef list unverified = [], others = []
    cdef const uint8_t* at
    cdef const uint8_t* end
    cdef bytes key, value, request_id
    cdef bint is_get
    for call in calls:
        if call.is_limited or (call.cluster_id is not None and call.cluster_id != cluster_id):
            others.append(call)
            continue
        is_get = call.method is get
        if (is_get or call.method is set_) and PyBytes_GET_SIZE(call.request) <= FAST_PATH_BYTES_MAX:
            if call._connection._known is not known or call._connection._known_by is not call.authorization:
                unverified.append(call)
                continue
            at = <const uint8_t*>PyBytes_AS_STRING(call.request)
            end = at + PyBytes_GET_SIZE(call.request)
            key = _text_of(&at, end, 0x12)
            if key is not None and PyBytes_GET_SIZE(key) <= key_bytes_max:
                if is_get and at == end:
                    gets._add(call, [b"GET", key])
                    continue
                value = _text_of(&at, end, 0x1A) or b""
                request_id = _text_of(&at, end, 0x7A)
                if not is_get and at == end and PyBytes_GET_SIZE(value) <= value_bytes_max:
                    if not request_id:
                        sets._add(call, [b"SET", key, value])
                        continue
                    # Protobuf would have to check that other text is UTF-8.
                    if PyBytes_GET_SIZE(request_id) <= id_bytes_max and request_id.isascii():
                        sets_once._add(call, [once, call._connection._id_prefix + request_id, b"SET", key, value])
                        continue
        others.append(call)
    return gets, sets, sets_once, unverified, others
