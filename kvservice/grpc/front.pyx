# cython: language_level=3, boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The compiled gRPC front: serves all client sockets with one Python call per poll instead of one per RPC.

libnghttp2 implements HTTP/2: framing, HPACK, flow control, flood protection and GOAWAY. This file handles sockets and
connections. It includes front_calls.pxi, which maps HTTP/2 streams to gRPC calls. A ``Front`` owns an epoll set,
which the event loop watches as a single reader.

States of a connection::

    handshake ── client SETTINGS ──► serving ── GOAWAY, protocol error ──► lingering ── client closes ──► closed
        └───────────── no input for HANDSHAKE_TICKS, or an unanswered keepalive ping ───────────────────────▲

Credentials are checked at the headers. A call without valid ones, and any call of a public method, is *limited*: it is
handed over at once, as a request stream of short messages, and counts towards no limit of the other calls
(grpc/unauthenticated has its quota). A connection is unauthenticated until one of its calls has valid credentials.
Until then it is closed if it is idle or does not read, and may be dropped for a new one.

Guarantees: once per poll, ``on_calls`` receives all calls whose request is complete and all newly opened request
streams. Responses given during that callback are sent with one system call per connection. A client is read one slice
at a time. Memory is bounded for headers, and for the size and number of requests not yet handed over. A connection with
too many unsent response bytes gets no new calls, and those bytes are reported to ``hold``. Calls with unsent responses
are reset when their connection is evicted, or when it is over its limit and reads nothing for a whole tick.
Leaves to the caller: running the calls and their deadlines, calling ``tick`` every few seconds, and calling ``flush``
after responding outside a poll. Callbacks made during a poll must not raise.
Reference: RFC 9113; gRPC over HTTP/2; epoll(7).
"""

from collections import deque
from time import monotonic
from zlib import MAX_WBITS, decompressobj
from zlib import error as ZlibError

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Calloc, PyMem_Free, PyMem_Malloc, PyMem_Realloc
from libc.errno cimport errno
from libc.math cimport INFINITY
from libc.stdint cimport int32_t, uint8_t, uint32_t
from libc.stdlib cimport free, realloc
from libc.string cimport memcmp, memcpy, memmove

from kvservice.grpc.nghttp2 cimport *
from kvservice.sockets.epoll cimport *

from kvservice.dispatch.limits import backpressure
from kvservice.grpc.front_context import REQUEST_TOO_LATE, UNAUTHENTICATED_MESSAGE_BYTES_MAX, refused

cdef extern from "<sys/socket.h>" nogil:
    int shutdown(int descriptor, int how)
    enum:
        SHUT_WR

include "../sockets/transfer.pxi"

cdef extern from "<unistd.h>" nogil:
    int close(int descriptor)

cdef enum:
    # Sockets per epoll_wait. The kernel moves the reported ones behind the other ready sockets, which is fair.
    EVENTS = 16
    ROUNDS_MAX = 16
    # Input per poll before yielding to the event loop: about 2,000 short calls, or a dozen batches of 100.
    POLL_BYTES = 128 * 1024
    # Input per read from one client: about 300 short calls.
    SLICE_BYTES = 32 * 1024
    # The read size while a client is sending only parts of a long message.
    READ_BYTES = 256 * 1024
    # Concurrent streams per connection; beyond that, clients wait or open another connection.
    STREAMS_MAX = 1000
    # Cancellations beyond these end a connection. libnghttp2's defaults, 1,000 and 33, are too low for a proxy, which
    # may cancel all its streams several times a second while there is no leader.
    RESETS_AT_ONCE_MAX = 100 * STREAMS_MAX
    RESETS_A_SECOND_MAX = 10 * STREAMS_MAX
    WINDOW_BYTES = 1024 * 1024
    # The header list size that is advertised and enforced. gRPC's own libraries have the same limit.
    HEADER_BYTES_MAX = 16 * 1024
    # Queued output per stream above which `write` asks its caller to wait.
    QUEUED_BYTES = 64 * 1024
    # gRPC's message prefix: a compression flag and a four-byte length.
    PREFIX_BYTES = 5
    # Unread requests of a limited call: a few hundred of reflection. Each also counts the size of its object.
    LIMITED_BYTES_MAX = 32 * 1024
    MESSAGE_OVERHEAD_BYTES = 48
    # What an unauthenticated connection may hold outside the quota of calls: buffered output, frames that wait behind
    # it, and streams that no servicer runs.
    UNAUTHENTICATED_OUTPUT_BYTES = 4096
    UNAUTHENTICATED_FRAMES_MAX = 128
    UNAUTHENTICATED_STREAMS_MAX = 16

TICK_SECONDS = 5.0
"""How often the caller must call ``tick``."""
HANDSHAKE_TICKS = 4
"""Time for a client to send its SETTINGS frame: 20 s."""
KEEPALIVE_TICKS = 12
"""Idle time after which a client is sent a keepalive ping: 60 s."""
ANSWER_TICKS = 4
"""Time for the client to answer that ping: 20 s."""
UNAUTHENTICATED_TICKS = 12
"""How long an unauthenticated connection stays without a call: 60 s, more than the usual interval of health checks."""
LINGER_TICKS = 2
"""How long a closing connection lingers, so that the client can read the last frames."""

cdef const char* STOP_PING = "stopping"
"""The eight bytes of the ping that follows the first GOAWAY. Keepalive pings have zeros."""

cdef Py_ssize_t SHORT_REQUEST_BYTES = backpressure.SHORT_REQUEST_BYTES
cdef char[READ_BYTES] _received
cdef nghttp2_session_callbacks* _callbacks
cdef nghttp2_option* _option
cdef nghttp2_mem _memory


# nghttp2 allocates a dozen small blocks for each call, at which Python's allocator is faster. It runs with the GIL.
cdef void* _allocate(size_t size, void* _unused) noexcept:
    return PyMem_Malloc(size)


cdef void* _allocate_zeros(size_t count, size_t size, void* _unused) noexcept:
    return PyMem_Calloc(count, size)


cdef void* _reallocate(void* block, size_t size, void* _unused) noexcept:
    return PyMem_Realloc(block, size)


cdef void _release(void* block, void* _unused) noexcept:
    PyMem_Free(block)


cdef class Connection:
    """One HTTP/2 connection."""

    cdef Front _front
    cdef readonly str peer
    """The client's address in gRPC's notation, such as `ipv4:127.0.0.1:5000`."""
    cdef bytes _certificate_user
    cdef object _socket
    cdef object _tls
    cdef int _descriptor
    cdef nghttp2_session* _session
    """NULL once the connection is lingering; further input is discarded."""
    cdef set _calls
    cdef bytes _last_path
    cdef bytes _last_authorization
    cdef bytes _last_cluster_id
    cdef object _last_method
    cdef object _known
    cdef bytes _known_by
    cdef bytes _known_cluster_id
    """``Call.credentials``, and the headers of the call for which they were set."""
    cdef bint _last_is_stream
    cdef bint _last_is_public
    cdef bytes _accepted
    cdef long long _accepted_version
    """The last `authorization` header that ``accepts`` found valid, and the front's ``_credentials_version`` then."""
    cdef bint _is_authenticated
    cdef long long _last_call_tick
    cdef bint _has_continued_headers
    cdef size_t _continued_bytes
    """Whether a header block of several frames is open, and the size of the reads that have ended inside it."""
    cdef char* _out
    cdef size_t _size
    cdef size_t _room
    cdef size_t _slice
    cdef Py_ssize_t _unsent_bytes
    """Unsent response bytes of all its calls."""
    cdef Py_ssize_t _counted_bytes
    """The value of ``_unsent_bytes`` last reported to ``Front.hold``."""
    cdef long long _sent_bytes
    cdef long long _sent_at_tick
    """``_sent_bytes`` at the previous tick, to detect a client that has stopped reading."""
    cdef bint _was_backed_up
    cdef long long _last_input_tick
    """The tick at which input last arrived."""
    cdef bint _has_sent_settings
    cdef bint _is_stopping
    """Whether the first GOAWAY has been submitted, and the second has not."""
    cdef bint _is_touched
    cdef bint _waits_for_room
    cdef bint _is_paused
    """Whether reading waits for ``read_on``."""
    cdef Py_ssize_t _announced_bytes
    """The full size of its incomplete messages, as last reported to ``Front.may_read``."""

    def __dealloc__(self):
        if self._session != NULL:
            nghttp2_session_del(self._session)
        free(self._out)

    @property
    def address(self) -> str:
        """The client's address, for log messages."""
        return self.peer.partition(":")[2]

    @property
    def taken_bytes(self) -> int:
        """The response bytes that the client has taken so far."""
        return self._sent_bytes

    def evict(self) -> None:
        """Reset the calls that have unsent responses. Other calls continue."""
        cdef Call call
        for call in self._calls:
            if call._sending is not None:
                call._reset()
        self._count()
        self._touch()
        self._front.flush_soon()

    def read_on(self) -> None:
        """Go on reading after ``Front.may_read`` has refused."""
        if self._is_paused and self._descriptor >= 0:
            self._is_paused = False
            self._set_events()
            self._front.on_resumed(self._slice)

    cdef int _ask_to_read(self, Py_ssize_t size) except -1:
        """Report a read, and pause if the node has no memory for another."""
        cdef Call call
        self._announced_bytes = 0
        for call in self._calls:
            if call._parts is not None and not call.is_limited:
                self._announced_bytes += call._need
        if not self._front.may_read(self, self._announced_bytes, size):
            self._is_paused = True
            self._set_events()
        return 0

    cdef bint _accepts(self, bytes authorization) except -1:
        """Return whether credentials are valid. Hot path."""
        if authorization is self._accepted and self._accepted_version == self._front._credentials_version:
            return True
        try:
            if not self._front.accepts(authorization, self.peer, self._certificate_user):
                return False
        except Exception:
            # It cannot pass through libnghttp2. The call's servicer repeats the check, and reports it.
            return False
        self._accepted, self._accepted_version = authorization, self._front._credentials_version
        return True

    cdef int _authenticate(self) except -1:
        if not self._is_authenticated:
            self._is_authenticated = True
            self._front._unauthenticated.pop(self, None)
        return 0

    cdef Py_ssize_t _running_calls(self) except -1:
        """Count the streams that are gRPC calls, have all their headers, and have no status yet."""
        cdef Call call
        cdef Py_ssize_t count = 0
        for call in self._calls:
            count += call._is_known and not (call._is_other_http or call._is_finished or call._is_closed)
        return count

    cdef bint _sends_too_much(self, size_t size) noexcept:
        """Count a read of an unauthenticated connection, and return whether nghttp2 now holds too much for it."""
        if self._has_continued_headers:
            # nghttp2 collects up to 128 KiB of one header before it reports it.
            self._continued_bytes += size
        return (
            self._continued_bytes > SLICE_BYTES
            or nghttp2_session_get_outbound_queue_size(self._session) > 2 * STREAMS_MAX
        )

    cdef bint _holds_too_much(self) except -1:
        """Return whether an unauthenticated connection is over its limits, when no more can be sent to it."""
        return (
            nghttp2_session_get_outbound_queue_size(self._session) > UNAUTHENTICATED_FRAMES_MAX
            or len(self._calls) - self._running_calls() > UNAUTHENTICATED_STREAMS_MAX
        )

    cdef int _terminate(self) except -1:
        """Send GOAWAY if the socket takes it, so that the client retries a call that is on its way, and linger."""
        if self._session != NULL:
            nghttp2_session_terminate_session(self._session, NGHTTP2_NO_ERROR)
            self._flush()
        if self._session != NULL:
            self._linger()
        return 0

    cdef int _count(self) except -1:
        # Responses to unauthenticated clients must not get other clients evicted.
        if self._is_authenticated and self._counted_bytes != self._unsent_bytes:
            self._counted_bytes = self._unsent_bytes
            self._front.hold(self, self._unsent_bytes)
        return 0

    cdef int _touch(self) except -1:
        """Mark the connection for the next flush."""
        if not self._is_touched:
            self._is_touched = True
            self._front._touched.append(self)
        return 0

    cdef Py_ssize_t _read(self) except -1:
        """Read one slice and feed it to nghttp2; return the number of bytes read."""
        cdef size_t ready = len(self._front._ready)
        cdef ssize_t size = receive(self._descriptor, self._tls, _received, self._slice)
        if size <= 0:
            if size != NOT_NOW:
                self._close()
            return 0
        if self._session == NULL:
            # Lingering: discard the input.
            return 0
        self._last_input_tick = self._front._tick
        if redan_h2_receive(self._session, <const uint8_t*>_received, size) < 0:
            self._linger()
            return size
        if not self._is_authenticated and self._sends_too_much(size):
            self._close()
            return size
        # A read that completed no call is probably part of a long message, which is cheap to take in larger pieces.
        self._slice = READ_BYTES if self._is_authenticated and <size_t>len(self._front._ready) == ready else SLICE_BYTES
        if (size > SHORT_REQUEST_BYTES or self._announced_bytes) and not self._is_paused:
            self._ask_to_read(size)
        self._touch()
        return size

    cdef int _flush(self) except -1:
        """Collect the pending frames from nghttp2 and write them with one system call."""
        cdef const uint8_t* part = NULL
        cdef char* out
        cdef ssize_t size
        cdef size_t size_max = READ_BYTES if self._is_authenticated else UNAUTHENTICATED_OUTPUT_BYTES
        self._is_touched = False
        if self._session == NULL:
            return 0
        while self._size < size_max:
            size = redan_h2_send(self._session, &part)
            if size < 0:
                return self._close()
            if size == 0:
                break
            if self._size + size > self._room:
                out = <char*>realloc(self._out, 2 * (self._size + size) + 1024)
                if out == NULL:
                    return self._close()
                self._out = out
                self._room = 2 * (self._size + size) + 1024
            memcpy(self._out + self._size, part, size)
            self._size += size
        if self._size:
            size = transmit(self._descriptor, self._tls, self._out, self._size)
            if size == BROKEN:
                return self._close()
            self._size -= size
            if self._size:
                memmove(self._out, self._out + size, self._size)
        if self._counted_bytes > self._unsent_bytes:
            self._count()
        cdef bint wants_write = nghttp2_session_want_write(self._session) != 0
        if not self._size and not wants_write and not nghttp2_session_want_read(self._session):
            # nghttp2 is done with the session, as after a GOAWAY, and everything has been sent.
            return self._linger()
        if not self._is_authenticated and (self._size or not wants_write) and self._holds_too_much():
            return self._close()
        self._update_epoll(self._size > 0 or wants_write)
        return 0

    cdef int _refuse_new_calls(self) except -1:
        """Send the second GOAWAY, which names the last call that will be answered."""
        cdef int32_t last
        if self._is_stopping and self._session != NULL:
            self._is_stopping = False
            last = nghttp2_session_get_last_proc_stream_id(self._session)
            nghttp2_submit_goaway(self._session, NGHTTP2_FLAG_NONE, last, NGHTTP2_NO_ERROR, NULL, 0)
            self._touch()
        return 0

    cdef void _update_epoll(self, bint for_room) noexcept:
        if for_room != self._waits_for_room:
            self._waits_for_room = for_room
            self._set_events()

    cdef void _set_events(self) noexcept:
        cdef epoll_event event
        event.events = (0 if self._is_paused else EPOLLIN) | (EPOLLOUT if self._waits_for_room else 0)
        event.data.ptr = <void*>self
        epoll_ctl(self._front._epoll, EPOLL_CTL_MOD, self._descriptor, &event)

    cdef int _end_calls(self) except -1:
        """End all calls and free the nghttp2 session."""
        cdef Call call
        calls, self._calls = self._calls, set()
        for call in calls:
            call._end()
        self._count()
        self._front.on_ended(self)
        self.read_on()
        if self._session != NULL:
            nghttp2_session_del(self._session)
            self._session = NULL
        return 0

    cdef int _linger(self) except -1:
        """Start a lingering close. Closing a socket with unread input could make the client lose the last frames."""
        self._end_calls()
        self._last_input_tick = self._front._tick
        self._slice = READ_BYTES
        self._update_epoll(False)
        shutdown(self._descriptor, SHUT_WR)
        return 0

    cdef int _close(self) except -1:
        if self._descriptor >= 0:
            self._end_calls()
            close_socket(self._socket)
            self._descriptor = -1
            self._front._connections.discard(self)
            self._front._unauthenticated.pop(self, None)
            if not self._front._connections and self._front.on_empty is not None:
                self._front._callbacks_due.append(self._front.on_empty)
        return 0

    cdef int _on_tick(self) except -1:
        """Run the periodic checks: stalled output, timeouts, keepalive pings and idle buffers."""
        if self._is_paused:
            self._last_input_tick = self._front._tick
        cdef long long silent = self._front._tick - self._last_input_tick
        cdef bint is_backed_up = self._unsent_bytes >= self._front.unsent_bytes_max > 0
        if is_backed_up and self._was_backed_up and self._sent_bytes == self._sent_at_tick:
            # Over the output limit at two ticks in a row, and nothing was read in between.
            self._front.on_stalled(self.address, self._unsent_bytes)
            self.evict()
            is_backed_up = False
        self._was_backed_up, self._sent_at_tick = is_backed_up, self._sent_bytes
        if not self._is_authenticated and self._running_calls():
            self._last_call_tick = self._front._tick
        if self._session == NULL:
            if silent >= LINGER_TICKS:
                self._close()
        elif silent >= (KEEPALIVE_TICKS + ANSWER_TICKS if self._has_sent_settings else HANDSHAKE_TICKS):
            # The client never sent its SETTINGS, or did not answer the keepalive ping.
            self._close()
        elif not self._is_authenticated and self._front._tick - self._last_call_tick >= UNAUTHENTICATED_TICKS:
            self._terminate()
        elif silent == KEEPALIVE_TICKS:
            nghttp2_submit_ping(self._session, NGHTTP2_FLAG_NONE, NULL)
            self._touch()
        elif silent and not self._size and self._room:
            # An idle connection gives its output buffer back.
            free(self._out)
            self._out = NULL
            self._room = 0
        return 0


cdef class Front:
    """All gRPC clients of a node."""

    cdef int _epoll
    cdef object _on_calls
    cdef object _find
    cdef set _connections
    cdef dict _unauthenticated
    """The unauthenticated connections, the oldest first."""
    cdef long long _credentials_version
    cdef list _with_timeouts
    """The unary calls with a grpc-timeout whose headers arrived in this poll."""
    cdef set _incomplete
    """Those of earlier polls whose request is still incomplete."""
    cdef list _ready
    cdef list _with_messages
    cdef list _aborted
    cdef list _touched
    cdef list _callbacks_due
    cdef long long _tick
    cdef Py_ssize_t _held_bytes
    cdef Py_ssize_t _waiting
    cdef public Py_ssize_t message_bytes_max
    """Maximum size of a request message."""
    cdef public Py_ssize_t request_bytes_max
    """Maximum total size of the requests that no servicer has taken yet."""
    cdef public Py_ssize_t requests_max
    """Maximum number of calls whose request is still incomplete."""
    cdef public object on_empty
    """Optional callback for when the last connection has closed."""
    cdef public tuple overloaded
    """Arguments of ``finish`` for a call that exceeds ``request_bytes_max`` or ``requests_max``."""
    cdef public Py_ssize_t unsent_bytes_max
    """Unsent response bytes per connection at which new calls are refused."""
    cdef public tuple unread
    """Arguments of ``finish`` for a call that is refused at that limit."""
    cdef public object hold
    """Called with a connection and its unsent response bytes. It may ``evict`` any connection."""
    cdef public object may_read
    """Called with a connection, the full size of its incomplete messages, and that of its last read, unless both are
    short. If it returns False, the connection is not read before its ``read_on``."""
    cdef public object on_resumed
    """Called by ``read_on`` with the size of the next read."""
    cdef public object on_ended
    """Called with a connection that takes no more requests."""
    cdef public object on_stalled
    """Called with the address and unsent bytes of a client whose calls are reset because it does not read."""
    cdef public object flush_soon
    """Schedules a ``flush``."""
    cdef public object expire_soon
    """Schedules ``expire_requests``."""
    cdef public object accepts
    """Called with an `authorization` header or None, a peer and its certificate's user; returns whether they suffice."""

    def __cinit__(self, on_calls, find):
        # find(path) returns the method of a path, an object with `is_stream` and `is_public`; None if there is none.
        self._on_calls = on_calls
        self._find = find
        self._connections = set()
        self._unauthenticated, self._with_timeouts, self._incomplete = {}, [], set()
        self._credentials_version = 1
        self._ready, self._with_messages, self._aborted, self._touched, self._callbacks_due = [], [], [], [], []
        self.message_bytes_max = 4 * 1024 * 1024
        self.request_bytes_max = 1024 * 1024 * 1024
        self.requests_max = 10_000
        self.unsent_bytes_max = 256 * 1024 * 1024
        self.overloaded = self.unread = (8, b"overloaded", [])
        self.hold = self.on_stalled = self.flush_soon = self.expire_soon = self.accepts = lambda *_arguments: None
        self.may_read = self.on_resumed = self.on_ended = lambda *_arguments: True
        self._epoll = epoll_create1(EPOLL_CLOEXEC)
        if self._epoll < 0:
            raise OSError(errno, "cannot set up polling for gRPC connections")

    def __dealloc__(self):
        if self._epoll >= 0:
            close(self._epoll)

    def fileno(self) -> int:
        """Return the epoll descriptor, which is readable when a client socket is ready."""
        return self._epoll

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    @property
    def held_bytes(self) -> int:
        """Total size of the requests that no servicer has taken yet."""
        return self._held_bytes

    @property
    def unauthenticated_connections(self) -> int:
        """The number of open connections that have not authenticated."""
        return len(self._unauthenticated)

    def drop_unauthenticated(self) -> None:
        """Close the oldest unauthenticated connection, if there is one. Must not be called during a poll."""
        cdef Connection connection = next(iter(self._unauthenticated), None)
        if connection is not None:
            connection._terminate()
            connection._close()
            self.flush_soon()

    def forget_credentials(self) -> None:
        """Check the next call of every connection again."""
        self._credentials_version += 1

    def add(self, connected, peer: str, bytes certificate_user) -> None:
        """Take over a connected non-blocking socket. Its TLS handshake, if any, must be complete."""
        cdef Connection connection = Connection.__new__(Connection)
        cdef epoll_event event
        cdef nghttp2_settings_entry[3] settings
        connection._front, connection._descriptor, connection.peer = self, connected.fileno(), peer
        connection._socket, connection._tls = connected, connected if isinstance(connected, SSLSocket) else None
        connection._certificate_user = certificate_user
        connection._calls, connection._last_input_tick, connection._slice = set(), self._tick, SLICE_BYTES
        event.events, event.data.ptr = EPOLLIN, <void*>connection
        if (
            nghttp2_session_server_new3(&connection._session, _callbacks, <void*>connection, _option, &_memory)
            or epoll_ctl(self._epoll, EPOLL_CTL_ADD, connection._descriptor, &event) < 0
        ):
            connected.close()
            return
        self._connections.add(connection)
        connection._is_authenticated, connection._last_call_tick = connection._accepts(None), self._tick
        if not connection._is_authenticated:
            self._unauthenticated[connection] = None
        settings[0].settings_id, settings[0].value = NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, STREAMS_MAX
        settings[1].settings_id, settings[1].value = NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_BYTES
        settings[2].settings_id, settings[2].value = NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, HEADER_BYTES_MAX
        nghttp2_submit_settings(connection._session, NGHTTP2_FLAG_NONE, settings, 3)
        nghttp2_session_set_local_window_size(connection._session, NGHTTP2_FLAG_NONE, 0, 16 * WINDOW_BYTES)
        connection._flush()

    def poll(self) -> None:
        """Read from the ready sockets, dispatch their calls and write the responses. Hot path."""
        cdef epoll_event[EVENTS] events
        cdef int count, place
        cdef Py_ssize_t taken = 0
        cdef Connection connection
        cdef Call call
        for _ in range(ROUNDS_MAX):
            count = epoll_wait(self._epoll, events, EVENTS, 0)
            # Handling one connection never closes another, so the remaining event pointers stay valid.
            for place in range(count):
                connection = <Connection>events[place].data.ptr
                if events[place].events & EPOLLOUT:
                    connection._touch()
                if events[place].events & ~<uint32_t>EPOLLOUT:
                    taken += connection._read()
            if count < EVENTS or taken >= POLL_BYTES:
                break
        if self._ready:
            # A call that was cancelled or refused within this poll has no `on_closed` yet that could stop its servicer.
            calls = [call for call in self._ready if not (call._is_closed or call._is_finished)]
            self._ready = []
            for call in calls:
                # Not at the headers: calls that are cancelled at once could then try passwords without being logged.
                if not call.is_limited:
                    call._connection._authenticate()
            self._on_calls(calls)
        if self._with_messages:
            # After `on_calls`, which is where a new request stream gets its `on_message` callback.
            calls, self._with_messages = self._with_messages, []
            for call in calls:
                call._deliver_messages()
        if self._with_timeouts:
            self._start_deadlines()
        self.flush()

    cdef int _start_deadlines(self) except -1:
        """Note the deadlines of the few calls whose request did not arrive in the same poll as their headers."""
        cdef Call call
        calls, self._with_timeouts = self._with_timeouts, []
        for call in calls:
            if call._is_waiting:
                call._deadline_s = monotonic() + call.timeout_s
                self._incomplete.add(call)
                self.expire_soon()
        return 0

    def expire_requests(self) -> None:
        """End the calls whose deadline has passed while their request is incomplete."""
        cdef Call call
        cdef double now_s = monotonic()
        code, text, trailers = REQUEST_TOO_LATE
        for call in [*self._incomplete]:
            if call._deadline_s <= now_s:
                call._end_with(code, text, trailers)
        if self._incomplete:
            self.expire_soon()
        self.flush()

    def flush(self) -> None:
        """Write all pending responses, then run the ``on_room`` and ``on_closed`` callbacks that are due."""
        cdef Connection connection
        cdef Call call
        # The callbacks may produce more output.
        while self._touched or self._callbacks_due or self._aborted:
            touched, self._touched = self._touched, []
            for connection in touched:
                if connection._descriptor >= 0:
                    connection._flush()
            callbacks, self._callbacks_due = self._callbacks_due, []
            for on_room in callbacks:
                on_room()
            calls, self._aborted = self._aborted, []
            for call in calls:
                if call.on_closed is not None:
                    call.on_closed()

    def tick(self) -> None:
        """Run the periodic checks of all connections. Call every TICK_SECONDS."""
        cdef Connection connection
        self._tick += 1
        for connection in [*self._connections]:
            connection._on_tick()
        self.flush()

    def announce_stop(self) -> None:
        """Tell all clients to begin no more calls, but still accept the calls that are on their way (RFC 9113, 6.8).

        A ping follows this first GOAWAY. Once a client has answered it, all its calls have arrived.
        """
        cdef Connection connection
        for connection in [*self._connections]:
            if connection._session != NULL:
                connection._is_stopping = True
                nghttp2_submit_shutdown_notice(connection._session)
                connection._touch()
        self.flush()

    def refuse_new_calls(self) -> None:
        """Stop waiting for the clients that have not answered the ping of ``announce_stop``. Running calls continue."""
        cdef Connection connection
        for connection in [*self._connections]:
            connection._refuse_new_calls()
        self.flush()

    def close(self) -> None:
        """Close all connections."""
        cdef Connection connection
        for connection in [*self._connections]:
            connection._close()
        self.flush()


include "front_calls.pxi"


_memory.malloc, _memory.calloc, _memory.realloc, _memory.free = _allocate, _allocate_zeros, _reallocate, _release
nghttp2_option_new(&_option)
# The flow-control window reopens when a servicer has taken the bytes, not when they arrive.
nghttp2_option_set_no_auto_window_update(_option, 1)
# Remembering a connection's last thousand closed streams takes 230 kB, only to detect a client that reuses one.
nghttp2_option_set_no_closed_streams(_option, 1)
# Some clients send metadata with leading or trailing whitespace, for example with an empty token.
redan_h2_allow_blanks(_option)
redan_h2_limit_resets(_option, RESETS_AT_ONCE_MAX, RESETS_A_SECOND_MAX)
nghttp2_session_callbacks_new(&_callbacks)
nghttp2_session_callbacks_set_on_begin_frame_callback(_callbacks, _on_begin_frame)
nghttp2_session_callbacks_set_on_begin_headers_callback(_callbacks, _on_begin_headers)
nghttp2_session_callbacks_set_on_header_callback(_callbacks, _on_header)
nghttp2_session_callbacks_set_on_data_chunk_recv_callback(_callbacks, _on_data)
nghttp2_session_callbacks_set_on_frame_recv_callback(_callbacks, _on_frame)
nghttp2_session_callbacks_set_on_frame_send_callback(_callbacks, _on_sent)
nghttp2_session_callbacks_set_on_stream_close_callback(_callbacks, _on_close)
