# Maps an HTTP/2 stream to a gRPC call: messages in both directions and a status in the trailers. Included by front.pyx.
# A call lives as long as its stream: nghttp2 holds pointers to it, and ``Connection._calls`` holds the reference.

OK = 0
"""The gRPC status code for success."""
cdef str UNKNOWN_METHOD = "UNKNOWN_METHOD"
cdef str UNKNOWN_COMPRESSION = "UNKNOWN_COMPRESSION"
cdef str MESSAGE_TOO_LONG = "MESSAGE_TOO_LONG"
cdef str MALFORMED_STREAM = "MALFORMED_STREAM"

cdef dict _WINDOW_BITS = {b"gzip": MAX_WBITS + 16, b"deflate": MAX_WBITS}
"""zlib's window bits for each supported request compression."""
cdef enum:
    # Enough for a status, its details and the trailing metadata of a call.
    TRAILERS_MAX = 16
    # A longer message is queued uncopied after its prefix: a thousand change-feed clients may share the same one.
    COPIED_BYTES_MAX = 4096
    # More than any supported grpc-encoding has.
    SHORT_HEADER_BYTES = 16
    CLUSTER_ID_BYTES_MAX = 128


cdef inline nghttp2_nv _field(bytes name, bytes value) noexcept:
    cdef nghttp2_nv made
    made.name, made.namelen = <uint8_t*>PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name)
    made.value, made.valuelen = <uint8_t*>PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)
    made.flags = NGHTTP2_NV_FLAG_NONE
    return made


cdef inline nghttp2_nv _constant(const char* name, size_t name_size, const char* value, size_t value_size) noexcept:
    """Return a header that nghttp2 need not copy."""
    cdef nghttp2_nv made
    made.name, made.namelen = <uint8_t*>name, name_size
    made.value, made.valuelen = <uint8_t*>value, value_size
    made.flags = NGHTTP2_NV_FLAG_NO_COPY_NAME | NGHTTP2_NV_FLAG_NO_COPY_VALUE
    return made


cdef bytes _framed(bytes message):
    """Return a message with gRPC's five-byte prefix."""
    cdef Py_ssize_t size = PyBytes_GET_SIZE(message)
    cdef bytes made = PyBytes_FromStringAndSize(NULL, PREFIX_BYTES + size)
    cdef char* at = PyBytes_AS_STRING(made)
    at[0], at[1], at[2], at[3], at[4] = 0, size >> 24 & 255, size >> 16 & 255, size >> 8 & 255, size & 255
    memcpy(at + PREFIX_BYTES, PyBytes_AS_STRING(message), size)
    return made


cdef bytes _prefix_of(Py_ssize_t size):
    """Return gRPC's five-byte prefix for an uncompressed message."""
    return bytes((0, size >> 24 & 255, size >> 16 & 255, size >> 8 & 255, size & 255))


cdef double _seconds_of(const uint8_t* text, size_t size) noexcept:
    """Parse a grpc-timeout: up to eight digits and a unit. A malformed one is infinite; grpc.aio ignores it too."""
    cdef double number = 0
    cdef size_t at
    if not 2 <= size <= 9:
        return INFINITY
    for at in range(size - 1):
        if not c"0" <= text[at] <= c"9":
            return INFINITY
        number = 10 * number + (text[at] - c"0")
    if text[size - 1] == c"n":
        return number * 1e-9
    if text[size - 1] == c"u":
        return number * 1e-6
    if text[size - 1] == c"m":
        return number * 1e-3
    if text[size - 1] == c"S":
        return number
    if text[size - 1] == c"M":
        return number * 60
    return number * 3600 if text[size - 1] == c"H" else INFINITY


cdef class Call:
    """One gRPC call, which is one HTTP/2 stream."""

    cdef Connection _connection
    cdef int32_t _stream_id
    cdef readonly object method
    """The result of ``find`` for the call's path."""
    cdef readonly double timeout_s
    """The client's grpc-timeout, less the time that its request took to arrive; infinite if there is none."""
    cdef double _deadline_s
    """When that timeout ends, while the call is in ``Front._incomplete``; otherwise 0."""
    cdef readonly bint is_limited
    """Whether the call has the limits of a caller without credentials."""
    cdef readonly bytes authorization
    """The `authorization` header, or None. Consecutive equal headers on a connection share one object."""
    cdef readonly bytes cluster_id
    """The `redan-cluster-id` header, or None. Equal ones share one object in the same way."""
    cdef public bytes request
    """The request message, unless the call has a request stream. It is emptied when a servicer has got it."""
    cdef public object on_message
    """For a request stream: called with each message, and with None after the last."""
    cdef public object on_closed
    """Called once if the client disconnects or cancels, or the front aborts the call, before it has finished."""
    cdef public object on_room
    """Called once when the output queue has drained, after ``write`` asked its caller to wait."""
    cdef readonly bint is_complete
    """Whether the client has ended its side of the stream."""
    cdef bint _is_closed

    # Receiving
    cdef bytes _encoding
    cdef size_t _header_bytes
    cdef uint8_t[PREFIX_BYTES] _prefix
    cdef Py_ssize_t _prefix_size
    cdef Py_ssize_t _need
    cdef Py_ssize_t _have
    cdef list _parts
    """The pieces of the incomplete message: ``_have`` of ``_need`` bytes."""
    cdef list _messages
    """Messages of a request stream that have not been passed to ``on_message`` yet."""
    cdef Py_ssize_t _held
    """Request bytes in memory. They are part of the front's ``held_bytes`` unless the call is limited."""
    cdef Py_ssize_t _unread
    """Number of received messages that the servicer has not accepted yet."""
    cdef size_t _owed
    """Flow-control credit to return to the client once it has accepted them."""
    cdef bint _is_known
    cdef bint _is_stream
    cdef bint _is_public
    cdef bint _is_discarding
    """Whether input is dropped, because it exceeded the limits while the servicer checks the credentials."""
    cdef bint _is_waiting
    cdef bint _has_new_messages
    cdef bint _is_other_http
    cdef bint _has_delivered_end

    # Sending
    cdef bytes _sending
    cdef Py_ssize_t _sent
    cdef object _queue
    cdef Py_ssize_t _queued
    """Bytes that nghttp2 has not taken yet. The connection's count includes a message until all of it is taken."""
    cdef list _trailers
    cdef bint _has_begun
    cdef bint _is_finished
    cdef bint _is_deferred

    @property
    def peer(self) -> str:
        """Address of the client, as gRPC writes it."""
        return self._connection.peer

    @property
    def is_tls(self) -> bool:
        """Whether the connection uses TLS."""
        return self._connection._tls is not None

    @property
    def certificate_user(self) -> bytes:
        """The user that the client's certificate names, or empty."""
        return self._connection._certificate_user

    @property
    def unsent_bytes(self) -> int:
        """Unsent response bytes of the whole connection."""
        return self._connection._unsent_bytes

    @property
    def taken_bytes(self) -> int:
        """The response bytes that the client has taken on the whole connection."""
        return self._connection._sent_bytes

    @property
    def credentials(self):
        """What was assigned last for a call of the connection with the same `authorization` and cluster id, or None."""
        cdef Connection connection = self._connection
        is_same = connection._known_by is self.authorization and connection._known_cluster_id is self.cluster_id
        return connection._known if is_same else None

    @credentials.setter
    def credentials(self, known):
        cdef Connection connection = self._connection
        connection._known = known
        connection._known_by, connection._known_cluster_id = self.authorization, self.cluster_id

    @property
    def is_cancelled(self) -> bool:
        """Whether its stream has closed before it was finished."""
        return self._is_closed and not self._is_finished

    @property
    def has_authenticated_connection(self) -> bool:
        """Whether any call of the connection has had valid credentials."""
        return self._connection._is_authenticated

    def lift_limits(self) -> bool:
        """Treat the call as authenticated from now on; return False if part of its request was discarded."""
        self._connection._authenticate()
        if self.is_limited:
            self.is_limited = False
            self._connection._front._held_bytes += self._held
        return not self._is_discarding

    # -- receiving

    cdef int _open(self) except -1:
        """Admit or refuse the call, once its headers are complete."""
        cdef Front front = self._connection._front
        self._is_known = True
        if self._is_other_http:
            # Not gRPC: it gets HTTP status 415 when its request has ended.
            self.authorization = None
            return 0
        if self._header_bytes > HEADER_BYTES_MAX:
            return self._refuse(MESSAGE_TOO_LONG, b"the headers are longer than %d bytes" % HEADER_BYTES_MAX)
        if self.method is None:
            return self._refuse(UNKNOWN_METHOD, b"")
        if self._connection._unsent_bytes >= front.unsent_bytes_max:
            # The client is not reading its responses, so do no more work for it.
            code, text, trailers = front.unread
            return self._end_with(code, text, trailers)
        if self._is_public or not self._connection._accepts(self.authorization):
            self.is_limited = True
            if self._is_public:
                self.authorization = None
                self._connection._last_call_tick = front._tick
        if self._is_stream or self.is_limited:
            # A streaming servicer starts now; a unary one starts when the request is complete.
            self._messages = []
            front._ready.append(self)
        elif front._waiting >= front.requests_max:
            return self._refuse_as_overloaded()
        else:
            self._is_waiting = True
            front._waiting += 1
            if self.timeout_s < INFINITY:
                front._with_timeouts.append(self)
        return 0

    cdef int _receive(self, const uint8_t* text, size_t size) except -1:
        """Reassemble length-prefixed messages from a chunk of a DATA frame."""
        cdef size_t part
        while size and not (self._is_finished or self._is_other_http or self._is_discarding):
            if self._prefix_size < PREFIX_BYTES:
                part = min(size, <size_t>(PREFIX_BYTES - self._prefix_size))
                memcpy(self._prefix + self._prefix_size, text, part)
                self._prefix_size += part
                if self._prefix_size < PREFIX_BYTES:
                    return 0
                self._begin_message()
            else:
                part = min(size, <size_t>(self._need - self._have))
                if self._hold(part):
                    self._have += part
                    self._parts.append(PyBytes_FromStringAndSize(<const char*>text, part))
                    if self.is_limited and len(self._parts) > 1:
                        # Tiny pieces would take many times their size.
                        self._parts = [b"".join(self._parts)]
            text += part
            size -= part
            if self._have == self._need and not (self._is_finished or self._is_discarding):
                self._end_message()
        return 0

    cdef int _begin_message(self) except -1:
        cdef const uint8_t* at = self._prefix
        self._need = <Py_ssize_t>at[1] << 24 | at[2] << 16 | at[3] << 8 | at[4]
        self._have = 0
        self._parts = []
        if self._need > self._message_bytes_max():
            return self._refuse_long()
        if at[0] > 1 or (at[0] and self._encoding is None):
            return self._refuse(MALFORMED_STREAM, b"a message is compressed, and no header says how")
        if at[0] and self._encoding not in _WINDOW_BITS:
            # The specification requires listing the supported encodings.
            accepted = [(b"grpc-accept-encoding", b"identity,deflate,gzip")]
            return self._refuse(UNKNOWN_COMPRESSION, b"this compression is not known", accepted)
        if self.is_limited:
            self._hold(MESSAGE_OVERHEAD_BYTES)
        return 0

    cdef Py_ssize_t _message_bytes_max(self) except -1:
        cdef Py_ssize_t size = self._connection._front.message_bytes_max
        if self.is_limited:
            return min(size, UNAUTHENTICATED_MESSAGE_BYTES_MAX)
        return size

    cdef int _exceed_limits(self, bytes text) except -1:
        """Take no more input for a limited call."""
        if self._is_public:
            return self._refuse(MESSAGE_TOO_LONG, text)
        # Its status must say what is wrong with the credentials, which the servicer finds out.
        self._is_discarding = True
        self._parts = None
        return 0

    cdef int _refuse_as_overloaded(self) except -1:
        code, text, trailers = self._connection._front.overloaded
        return self._end_with(code, text, trailers)

    cdef int _refuse_long(self) except -1:
        limit = self._message_bytes_max()
        if self.is_limited:
            return self._exceed_limits(b"a message is longer than %d bytes" % limit)
        return self._refuse(MESSAGE_TOO_LONG, b"a message is longer than %d bytes (grpc-max-message-bytes)" % limit)

    cdef int _end_message(self) except -1:
        cdef bytes message = self._parts[0] if len(self._parts) == 1 else b"".join(self._parts)
        self._parts = None
        self._prefix_size = self._have = self._need = 0
        # .NET marks an empty message as compressed, and sends no bytes for it.
        if self._prefix[0] and message:
            message = self._expanded(message)
            if message is None:
                return 0
        if self._is_stream:
            self._messages.append(message)
            self._unread += 1
        elif self.request is None:
            self.request = message
        else:
            self._refuse(MALFORMED_STREAM, b"the call takes one message")
        return 0

    cdef bytes _expanded(self, bytes message):
        """Decompress a message, or refuse the call and return None."""
        limit = self._message_bytes_max()
        reader = decompressobj(_WINDOW_BITS[self._encoding])
        try:
            expanded = reader.decompress(message, limit + 1)
        except ZlibError:
            self._refuse(MALFORMED_STREAM, b"a compressed message cannot be read")
            return None
        if len(expanded) > limit:
            self._refuse_long()
            return None
        if not reader.eof:
            self._refuse(MALFORMED_STREAM, b"a compressed message is not whole")
            return None
        if reader.unused_data:
            self._refuse(MALFORMED_STREAM, b"a compressed message has bytes after its end")
            return None
        # The decompressed size is what stays in memory until a servicer takes the message.
        return expanded if self._hold(max(0, len(expanded) - len(message))) else None

    cdef bint _hold(self, Py_ssize_t size) except -1:
        """Account for request bytes, or refuse the call at the front's limit. A lone or short call may exceed it."""
        cdef Front front = self._connection._front
        if self.is_limited:
            if self._held + size > LIMITED_BYTES_MAX:
                self._exceed_limits(b"the unanswered messages are longer than %d bytes" % LIMITED_BYTES_MAX)
                return False
            self._held += size
            return True
        if (
            front._held_bytes > self._held
            and front._held_bytes + size > front.request_bytes_max
            and self._held + size > SHORT_REQUEST_BYTES
        ):
            self._refuse_as_overloaded()
            return False
        self._held += size
        front._held_bytes += size
        return True

    cdef int _release(self, Py_ssize_t kept) except -1:
        """Release this call's request bytes from the front's count, except for ``kept`` bytes."""
        if not self.is_limited:
            self._connection._front._held_bytes -= self._held - kept
        self._held = kept
        return 0

    cdef int _stop_waiting(self) except -1:
        if self._is_waiting:
            self._is_waiting = False
            self._connection._front._waiting -= 1
            if self._deadline_s:
                self._connection._front._incomplete.discard(self)
                self.timeout_s = max(0.0, self._deadline_s - monotonic())
                self._deadline_s = 0
        return 0

    cdef int _drop_input(self) except -1:
        """Free the input that no servicer has got. The stream may stay for as long as its client does not read."""
        self._parts = None
        self._have = 0
        if self._is_waiting or self.is_limited:
            self.request = None
        self._stop_waiting()
        return self._release(0)

    cdef int _on_frame_received(self, bint is_first) except -1:
        """Advance the call after a HEADERS or DATA frame."""
        cdef Front front = self._connection._front
        if self._is_closed or self._is_discarding:
            return 0
        if is_first:
            self._open()
            if self._is_finished:
                self.authorization = None
        if self.is_complete and not self._is_finished:
            self._stop_waiting()
            if self._is_other_http:
                return self._respond_to_other_http()
            if self._prefix_size or (self.request is None and not self._is_stream):
                return self._refuse(MALFORMED_STREAM, b"the call ends without a whole message")
        if self._is_finished:
            # The call was refused or has already been answered.
            return 0
        if self._messages is not None:
            if self.is_complete and self.request is not None:
                # The servicer has started at the headers, and reads the request as a stream of one message.
                self._messages.append(self.request)
                self.request = None
                self._unread += 1
            if (self._messages or self.is_complete) and not self._has_new_messages:
                self._has_new_messages = True
                front._with_messages.append(self)
        elif self.is_complete:
            self._release(0)
            front._ready.append(self)
        return 0

    cdef int _deliver_messages(self) except -1:
        """Pass the received messages of a request stream to its servicer."""
        self._has_new_messages = False
        if self.on_message is None:
            return 0
        messages, self._messages = self._messages, []
        for message in messages:
            self.on_message(message)
        if self.is_complete and not self._has_delivered_end:
            self._has_delivered_end = True
            self.on_message(None)
        return 0

    def accept(self) -> None:
        """Acknowledge one message of a request stream, so that the client's flow-control window can reopen."""
        self._unread -= 1
        if self._unread <= 0 and not self._is_closed:
            self._release(self._have)
            if self._owed:
                nghttp2_session_consume_stream(self._connection._session, self._stream_id, self._owed)
                self._owed = 0
                self._connection._touch()

    # -- sending

    def answer(self, bytes message) -> bool:
        """Finish with a single message and status OK; return whether the message was queued. Hot path."""
        if self._is_closed or self._is_finished:
            return False
        self._is_finished = True
        self._put_message(message)
        return True

    def write(self, bytes message) -> bool:
        """Send one message of a response stream; return whether the caller should wait for ``on_room``."""
        if self._is_closed or self._is_finished:
            return False
        self._put_message(message)
        return self._is_backed_up()

    def write_parts(self, list parts not None) -> bool:
        """Like ``write``, for a message that is not joined. Each part is freed once it is sent."""
        if self._is_closed or self._is_finished:
            return False
        self._put(_prefix_of(sum(map(len, parts))))
        for part in filter(None, parts):
            self._put(part)
        self._begin()
        return self._is_backed_up()

    cdef bint _is_backed_up(self) noexcept:
        """Return whether the servicer should wait. A limited call stays in its quota until all its output is taken."""
        return self._queued > (0 if self.is_limited else QUEUED_BYTES)

    cdef int _put_message(self, bytes message) except -1:
        if PyBytes_GET_SIZE(message) <= COPIED_BYTES_MAX:
            self._put(_framed(message))
        else:
            self._put(_prefix_of(PyBytes_GET_SIZE(message)))
            self._put(message)
        return self._begin()

    cdef int _put(self, bytes part) except -1:
        """Append bytes to the output queue."""
        self._queued += PyBytes_GET_SIZE(part)
        self._connection._unsent_bytes += PyBytes_GET_SIZE(part)
        if self._sending is None:
            self._sending = part
        elif self._queue is None:
            self._queue = deque((part,))
        else:
            self._queue.append(part)
        return 0

    def send_headers(self) -> None:
        """Send the response headers ahead of the first message."""
        if not self._is_closed and not self._is_finished:
            self._begin()

    def finish(self, code: int = OK, bytes text = b"", list trailers = None) -> None:
        """End the call with a status, after any queued messages. ``text`` must be printable ASCII."""
        cdef nghttp2_nv[TRAILERS_MAX + 2] fields
        cdef size_t count
        if self._is_closed or self._is_finished:
            return
        self._is_finished = True
        if self.is_limited:
            # The call leaves its quota, so it must hold nothing more.
            self._drop_input()
            if self._sending is not None:
                self._reset()
                self._connection._touch()
                return
        self._trailers = [(b"grpc-status", b"%d" % code)]
        if text:
            self._trailers.append((b"grpc-message", text))
        if trailers:
            self._trailers += trailers[: TRAILERS_MAX - 2]
        if self._has_begun:
            self._begin()
            return
        # Nothing has been sent yet, so one HEADERS frame carries everything (gRPC's "Trailers-Only").
        self._has_begun = True
        fields[0] = _constant(":status", 7, "200", 3)
        fields[1] = _constant("content-type", 12, "application/grpc", 16)
        count = self._put_trailers(fields + 2)
        redan_h2_respond(self._connection._session, self._stream_id, fields, count + 2, NULL)
        self._connection._touch()

    cdef size_t _put_trailers(self, nghttp2_nv* fields) except? 0:
        cdef size_t count = 0
        for name, value in self._trailers:
            fields[count] = _field(name, value)
            count += 1
        return count

    cdef int _refuse(self, str reason, bytes text, list trailers = None) except -1:
        """End a call because of a client error."""
        code, message, details = refused(reason, text)
        return self._end_with(code, message, details if trailers is None else details + trailers)

    cdef int _end_with(self, code, bytes text, list trailers) except -1:
        """Abort the call with a status, and notify its servicer if one is running."""
        self.finish(code, text, trailers)
        self._drop_input()
        if self.on_closed is not None:
            self._connection._front._aborted.append(self)
        return 0

    cdef int _respond_to_other_http(self) except -1:
        """Answer a request that is not gRPC with HTTP status 415."""
        cdef nghttp2_nv field = _constant(":status", 7, "415", 3)
        self._is_finished = self._has_begun = True
        redan_h2_respond(self._connection._session, self._stream_id, &field, 1, NULL)
        return self._connection._touch()

    cdef int _begin(self) except -1:
        """Submit the response headers if necessary, and tell nghttp2 that there is data to send."""
        cdef nghttp2_nv[2] fields
        cdef redan_h2_provider provider
        if not self._has_begun:
            self._has_begun = True
            fields[0] = _constant(":status", 7, "200", 3)
            fields[1] = _constant("content-type", 12, "application/grpc", 16)
            provider.source.ptr = <void*>self
            provider.read_callback = _next_bytes
            redan_h2_respond(self._connection._session, self._stream_id, fields, 2, &provider)
        elif self._is_deferred:
            self._is_deferred = False
            nghttp2_session_resume_data(self._connection._session, self._stream_id)
        if self._connection._unsent_bytes > self._connection._counted_bytes + QUEUED_BYTES:
            self._connection._count()
        return self._connection._touch()

    cdef int _reset(self) except -1:
        """Reset the stream, since no status can follow half a message. Clients report this as RESOURCE_EXHAUSTED."""
        nghttp2_submit_rst_stream(
            self._connection._session, NGHTTP2_FLAG_NONE, self._stream_id, NGHTTP2_ENHANCE_YOUR_CALM
        )
        return self._end()

    cdef int _end(self) except -1:
        """Release the call's resources after its stream has closed."""
        if self._is_closed:
            return 0
        self._is_closed = True
        self._connection._unsent_bytes -= self._queued + self._sent
        self._sending, self._queue, self._queued, self._sent = None, None, 0, 0
        self._drop_input()
        if self.on_closed is not None and not self._is_finished:
            self._connection._front._aborted.append(self)
        if self.on_room is not None:
            self._connection._front._callbacks_due.append(self.on_room)
            self.on_room = None
        return 0


# -- libnghttp2 callbacks


cdef ssize_t _next_bytes(
    nghttp2_session* session,
    int32_t stream_id,
    uint8_t* into,
    size_t room,
    uint32_t* flags,
    nghttp2_data_source* source,
    void* user_data,
) noexcept:
    """Copy a call's queued output into nghttp2's buffer, and submit the trailers after the last byte."""
    cdef Call call = <Call>source.ptr
    cdef size_t given = 0, size
    cdef nghttp2_nv[TRAILERS_MAX] fields
    if call._is_closed:
        return NGHTTP2_ERR_DEFERRED
    while call._sending is not None and given < room:
        size = min(room - given, <size_t>(PyBytes_GET_SIZE(call._sending) - call._sent))
        memcpy(into + given, PyBytes_AS_STRING(call._sending) + call._sent, size)
        given += size
        call._sent += size
        if call._sent == PyBytes_GET_SIZE(call._sending):
            call._connection._unsent_bytes -= call._sent
            call._sending = call._queue.popleft() if call._queue else None
            call._sent = 0
    call._queued -= given
    call._connection._sent_bytes += given
    if call.on_room is not None and not call._is_backed_up():
        call._connection._front._callbacks_due.append(call.on_room)
        call.on_room = None
    if call._sending is None and call._is_finished:
        # The data ends here, but the stream ends with the trailers.
        flags[0] |= NGHTTP2_DATA_FLAG_EOF | NGHTTP2_DATA_FLAG_NO_END_STREAM
        if call._trailers is None:
            fields[0] = _constant("grpc-status", 11, "0", 1)
            nghttp2_submit_trailer(session, stream_id, fields, 1)
        else:
            size = call._put_trailers(fields)
            nghttp2_submit_trailer(session, stream_id, fields, size)
    elif given == 0:
        # The stream is open but has nothing to send; `_begin` resumes it.
        call._is_deferred = True
        return NGHTTP2_ERR_DEFERRED
    return given


cdef int _on_begin_frame(nghttp2_session* session, const nghttp2_frame_hd* head, void* user_data) noexcept:
    if head.type != NGHTTP2_CONTINUATION or head.flags & NGHTTP2_FLAG_END_HEADERS:
        (<Connection>user_data)._continued_bytes = 0
        (<Connection>user_data)._has_continued_headers = (
            head.type == NGHTTP2_HEADERS and not head.flags & NGHTTP2_FLAG_END_HEADERS
        )
    return 0


cdef int _on_begin_headers(nghttp2_session* session, const nghttp2_frame* frame, void* user_data) noexcept:
    cdef Connection connection = <Connection>user_data
    cdef Call call
    if nghttp2_session_get_stream_user_data(session, frame.hd.stream_id) == NULL:
        call = Call.__new__(Call)
        call._connection = connection
        call._stream_id = frame.hd.stream_id
        call._is_other_http = True
        call.timeout_s = INFINITY
        connection._calls.add(call)
        nghttp2_session_set_stream_user_data(session, frame.hd.stream_id, <void*>call)
    return 0


cdef int _on_header(
    nghttp2_session* session,
    const nghttp2_frame* frame,
    const uint8_t* name,
    size_t name_size,
    const uint8_t* value,
    size_t value_size,
    uint8_t flags,
    void* user_data,
) noexcept:
    cdef void* found = nghttp2_session_get_stream_user_data(session, frame.hd.stream_id)
    cdef Connection connection
    cdef Call call
    if found == NULL or (<Call>found)._is_known:
        return 0
    call = <Call>found
    connection = call._connection
    # The header list size as RFC 9113 defines it.
    call._header_bytes += name_size + value_size + 32
    if call._header_bytes > HEADER_BYTES_MAX:
        return 0
    if name[0] == c":":
        if name_size == 5 and memcmp(name, ":path", 5) == 0:
            _take_path(connection, call, <const char*>value, value_size)
    elif name_size == 12 and memcmp(name, "content-type", 12) == 0:
        call._is_other_http = value_size < 16 or memcmp(value, "application/grpc", 16) != 0
    elif name_size == 12 and memcmp(name, "grpc-timeout", 12) == 0:
        call.timeout_s = _seconds_of(value, value_size)
    elif name_size == 13 and memcmp(name, "grpc-encoding", 13) == 0:
        if value_size != 8 or memcmp(value, "identity", 8) != 0:
            call._encoding = PyBytes_FromStringAndSize(<const char*>value, min(value_size, <size_t>SHORT_HEADER_BYTES))
    elif name_size == 13 and memcmp(name, "authorization", 13) == 0:
        if not _is_same(connection._last_authorization, <const char*>value, value_size):
            connection._last_authorization = PyBytes_FromStringAndSize(<const char*>value, value_size)
        if call.authorization is None:
            call.authorization = connection._last_authorization
    elif name_size == 16 and memcmp(name, "redan-cluster-id", 16) == 0 and call.cluster_id is None:
        # Real ids are shorter, so one that is cut matches none.
        value_size = min(value_size, <size_t>CLUSTER_ID_BYTES_MAX)
        if not _is_same(connection._last_cluster_id, <const char*>value, value_size):
            connection._last_cluster_id = PyBytes_FromStringAndSize(<const char*>value, value_size)
        call.cluster_id = connection._last_cluster_id
    return 0


cdef inline bint _is_same(bytes known, const char* text, size_t size) noexcept:
    return known is not None and <size_t>PyBytes_GET_SIZE(known) == size and memcmp(
        PyBytes_AS_STRING(known), text, size
    ) == 0


cdef int _take_path(Connection connection, Call call, const char* text, size_t size) except -1:
    """Look up a call's method. The last path is cached, because clients repeat the same few methods."""
    cdef Front front = connection._front
    if not _is_same(connection._last_path, text, size):
        path = PyBytes_FromStringAndSize(text, size)
        method = front._find(path)
        connection._last_path = path
        connection._last_method = method
        connection._last_is_stream = method is not None and method.is_stream
        connection._last_is_public = method is not None and method.is_public
    call.method = connection._last_method
    call._is_stream = connection._last_is_stream
    call._is_public = connection._last_is_public
    return 0


cdef int _on_data(
    nghttp2_session* session, uint8_t flags, int32_t stream_id, const uint8_t* text, size_t size, void* user_data
) noexcept:
    cdef void* found = nghttp2_session_get_stream_user_data(session, stream_id)
    cdef Call call
    if found != NULL:
        call = <Call>found
        if not call._is_closed:
            call._receive(text, size)
        if call._unread > 0 and not call._is_finished:
            # Reopen only the connection's window, so that a slow servicer holds up its own stream and no other.
            call._owed += size
            nghttp2_session_consume_connection(session, size)
            return 0
    nghttp2_session_consume(session, stream_id, size)
    return 0


cdef int _on_frame(nghttp2_session* session, const nghttp2_frame* frame, void* user_data) noexcept:
    cdef void* found
    cdef Call call
    if frame.hd.type == NGHTTP2_SETTINGS:
        (<Connection>user_data)._has_sent_settings = True
    elif frame.hd.type == NGHTTP2_PING and frame.hd.flags & NGHTTP2_FLAG_ACK:
        if memcmp(frame.ping.opaque_data, STOP_PING, 8) == 0:
            (<Connection>user_data)._refuse_new_calls()
    if frame.hd.type != NGHTTP2_DATA and frame.hd.type != NGHTTP2_HEADERS:
        return 0
    found = nghttp2_session_get_stream_user_data(session, frame.hd.stream_id)
    if found != NULL:
        call = <Call>found
        if frame.hd.flags & NGHTTP2_FLAG_END_STREAM:
            call.is_complete = True
        call._on_frame_received(not call._is_known)
    return 0


cdef int _on_sent(nghttp2_session* session, const nghttp2_frame* frame, void* user_data) noexcept:
    cdef void* found
    if frame.hd.type == NGHTTP2_GOAWAY and (<Connection>user_data)._is_stopping:
        # Submitted any earlier, the ping would overtake the GOAWAY.
        nghttp2_submit_ping(session, NGHTTP2_FLAG_NONE, <const uint8_t*>STOP_PING)
    elif frame.hd.type == NGHTTP2_HEADERS and frame.hd.flags & NGHTTP2_FLAG_END_STREAM:
        # After a call's last frame, reset the stream if the client is still sending, as gRPC requires.
        found = nghttp2_session_get_stream_user_data(session, frame.hd.stream_id)
        if found != NULL and not (<Call>found).is_complete:
            nghttp2_submit_rst_stream(session, NGHTTP2_FLAG_NONE, frame.hd.stream_id, NGHTTP2_NO_ERROR)
    return 0


cdef int _on_close(nghttp2_session* session, int32_t stream_id, uint32_t code, void* user_data) noexcept:
    cdef Connection connection = <Connection>user_data
    cdef void* found = nghttp2_session_get_stream_user_data(session, stream_id)
    cdef Call call
    if found != NULL:
        call = <Call>found
        connection._calls.discard(call)
        call._end()
    return 0
