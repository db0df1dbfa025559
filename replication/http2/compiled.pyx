# cython: language_level=3, boundscheck=False, wraparound=False
"""The Python objects of the HTTP/2 engine (engine.h): connections, and streams of length-prefixed gRPC messages.

Each event loop has one engine, from its first connection to its last. Attributes change only on the loop's thread.

Guarantees: ``on_news`` and ``on_call`` are called from the event loop, and ``on_news`` also from ``Connection.close``;
never from a method that sends. A stream's input can be taken even after the stream or its connection has ended.
Leaves to the caller: the meaning of headers, and closing connections. A failed connection closes itself.
"""

import atexit
from asyncio import get_running_loop

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport ENOMEM, errno
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t
from libc.string cimport strerror

cdef extern from "engine.h" nogil:
    enum:
        PREFIX_BYTES, HEADER_BYTES_MAX
        NEWS_HEADERS, NEWS_ROOM, NEWS_INPUT_ENDED, NEWS_CLOSED
        NGHTTP2_NV_FLAG_NONE, NGHTTP2_CANCEL, NGHTTP2_ENHANCE_YOUR_CALM, NGHTTP2_INTERNAL_ERROR
    ctypedef struct SSL_CTX
    ctypedef struct nghttp2_nv:
        uint8_t* name
        uint8_t* value
        size_t namelen
        size_t valuelen
        uint8_t flags
    ctypedef struct CEngine "Engine":
        int epoll_descriptor
        int wake_descriptor
    ctypedef struct CConnection "Connection"
    ctypedef struct CStream "Stream":
        CConnection* connection
        uint32_t error_code
    ctypedef struct ConnectionState:
        bint has_settings
        const char* problem
        const char* tls_problem

    SSL_CTX* tls_context(const char*, int, const char*, int, const char*, int, const char**)
    void SSL_CTX_free(SSL_CTX*)
    int eventfd_read(int, uint64_t*)

    CEngine* engine_start()
    void engine_stop(CEngine*)
    void engine_poll(CEngine*)
    void* engine_next_news(CEngine*)
    void engine_wake_for_news(CEngine*)

    CConnection* connection_open(CEngine*, void*, int, SSL_CTX*, const char*, int32_t, int)
    void connection_open_window(CConnection*, int32_t)
    void connection_close(CConnection*)
    ConnectionState connection_state(CConnection*)
    CStream* connection_accept(CConnection*)
    CStream* connection_request(CConnection*, const nghttp2_nv*, size_t)

    int stream_news(CStream*)
    size_t stream_headers(CStream*, char*)
    size_t stream_read(CStream*, void*, size_t)
    bint stream_write(CStream*, const char*, size_t)
    void stream_respond(CStream*, const nghttp2_nv*, size_t, bint)
    void stream_end(CStream*, const nghttp2_nv*, size_t)
    void stream_reset(CStream*, uint32_t)
    void free_stream(CStream*)

cdef enum:
    FIELDS_MAX = 16

cdef dict _engines = {}
"""By event loop. This keeps every open connection and its streams alive, to which the engine has pointers."""


cdef class TlsContext:
    """A key, a certificate and an authority, for connections in both directions."""

    cdef SSL_CTX* _context

    def __cinit__(self, bytes key not None, bytes certificate not None, bytes authority not None):
        # Raises OSError if one of the PEM texts cannot be used.
        cdef const char* part = NULL
        cdef const char* key_text = key
        cdef const char* chain_text = certificate
        cdef const char* trusted_text = authority
        cdef int key_size = len(key), chain_size = len(certificate), trusted_size = len(authority)
        with nogil:
            self._context = tls_context(key_text, key_size, chain_text, chain_size, trusted_text, trusted_size, &part)
        if self._context == NULL:
            raise OSError(f"the {part.decode()} for TLS between nodes cannot be used")

    def __dealloc__(self):
        SSL_CTX_free(self._context)


@cython.final
cdef class _Engine:
    """The connections of one event loop."""

    cdef CEngine* engine
    cdef object loop
    cdef set connections

    def __cinit__(self, loop):
        self.loop, self.connections = loop, set()
        self.engine = engine_start()
        cdef int error = errno
        if self.engine == NULL:
            raise OSError(error, strerror(error).decode())
        loop.add_reader(self.engine.epoll_descriptor, self.poll)
        loop.add_reader(self.engine.wake_descriptor, self.wake)

    def poll(self):
        """Serve the sockets and deliver the news. Hot path."""
        if self.engine != NULL:
            engine_poll(self.engine)
            self._deliver()

    def wake(self):
        """Deliver news that arose outside a poll."""
        cdef uint64_t count
        if self.engine != NULL:
            eventfd_read(self.engine.wake_descriptor, &count)
            self.poll()

    cdef int _deliver(self) except -1:
        cdef void* owner
        cdef Connection connection
        # Bounded, because the standby thread adds news while slow callbacks run.
        for _ in range(len(self.connections)):
            owner = engine_next_news(self.engine)
            if owner == NULL:
                return 0
            connection = <Connection>owner
            try:
                connection._deliver()
            except Exception as error:
                self.loop.call_exception_handler({"message": "a connection to a peer has failed", "exception": error})
                connection.close()
            if self.engine == NULL:
                # A callback has closed the last connection.
                return 0
        engine_wake_for_news(self.engine)
        return 0

    cdef int stop_if_idle(self) except -1:
        if not self.connections and self.engine != NULL:
            del _engines[self.loop]
            self.loop.remove_reader(self.engine.epoll_descriptor)
            self.loop.remove_reader(self.engine.wake_descriptor)
            engine_stop(self.engine)
            self.engine = NULL
        return 0


@atexit.register
def _stop_engines():
    """Keep the standby threads away from memory that the interpreter and OpenSSL are about to free."""
    cdef _Engine engine
    cdef Connection connection
    for engine in [*_engines.values()]:
        for connection in [*engine.connections]:
            connection._release()


cdef size_t _fill(nghttp2_nv* fields, tuple headers) except? 0:
    """Point ``fields`` at the names and values of ``headers``; return their number."""
    cdef size_t count = 0
    cdef bytes name, value
    assert len(headers) <= FIELDS_MAX
    for name, value in headers:
        fields[count].name, fields[count].namelen = <uint8_t*>PyBytes_AS_STRING(name), len(name)
        fields[count].value, fields[count].valuelen = <uint8_t*>PyBytes_AS_STRING(value), len(value)
        fields[count].flags = NGHTTP2_NV_FLAG_NONE
        count += 1
    return count


@cython.final
cdef class Connection:
    """One HTTP/2 connection."""

    cdef CConnection* _connection
    cdef _Engine _engine
    cdef tuple _streams
    cdef Py_ssize_t _message_bytes_max
    cdef public object on_call
    """On a server: called with the stream of each new call."""
    cdef public object on_closed
    """Called once, without arguments, after the streams have ended."""
    cdef readonly str problem
    """Why the connection has ended; empty while it is open."""

    def __cinit__(self, connected, TlsContext tls, str host, limits):
        # connected: a non-blocking socket, which is taken over. host: the one that was dialed; None on a server.
        # Raises OSError.
        cdef bytes name = b"" if host is None else host.encode()
        cdef const char* dialed = NULL
        cdef int32_t window_bytes = limits.window_bytes
        cdef int keepalive_ms = int(1000 * limits.keepalive_seconds)
        if host is not None:
            dialed = name
        self._streams, self._message_bytes_max, self.problem = (), limits.message_bytes_max, ""
        loop = get_running_loop()
        if loop not in _engines:
            _engines[loop] = _Engine(loop)
        self._engine = _engines[loop]
        self._connection = connection_open(
            self._engine.engine,
            <void*>self,
            connected.detach(),
            NULL if tls is None else tls._context,
            dialed,
            window_bytes,
            keepalive_ms,
        )
        if self._connection == NULL:
            self._engine.stop_if_idle()
            raise OSError(ENOMEM, "a connection cannot be set up")
        self._engine.connections.add(self)

    @property
    def is_established(self) -> bool:
        """Whether it is open, and the other side has answered with its HTTP/2 settings."""
        return self._connection != NULL and connection_state(self._connection).has_settings

    def open_window(self, int32_t window_bytes) -> None:
        """On a server: let the client send more than 64 KiB ahead."""
        if self._connection != NULL:
            connection_open_window(self._connection, window_bytes)

    def request(self, tuple headers not None) -> Stream | None:
        """Begin a call; return None if the connection takes no more."""
        cdef nghttp2_nv[FIELDS_MAX] fields
        cdef size_t count = _fill(fields, headers)
        cdef CStream* stream = NULL
        if self._connection != NULL:
            stream = connection_request(self._connection, fields, count)
        return None if stream == NULL else self._adopt(stream)

    def close(self, str problem = "the connection was closed here") -> None:
        """Close the socket and end all streams. What the kernel has not taken yet is lost."""
        cdef Stream stream
        if self._connection == NULL:
            return
        self.problem = problem
        streams = self._streams
        self._release()
        for stream in streams:
            stream._deliver(NEWS_CLOSED)
        on_closed, self.on_closed, self.on_call = self.on_closed, None, None
        if on_closed is not None:
            on_closed()

    cdef int _release(self) except -1:
        connection_close(self._connection)
        self._connection = NULL
        self._streams = ()
        self._engine.connections.discard(self)
        return self._engine.stop_if_idle()

    cdef Stream _adopt(self, CStream* claimed):
        cdef Stream stream = Stream.__new__(Stream)
        stream._stream, stream.message_bytes_max = claimed, self._message_bytes_max
        self._streams += (stream,)
        return stream

    cdef int _deliver(self) except -1:
        cdef Stream stream
        cdef CStream* claimed
        cdef int news
        # The state is read first: if the connection has failed, all that arrived before is then in the streams' news.
        cdef ConnectionState state = connection_state(self._connection)
        while self.on_call is not None:
            claimed = connection_accept(self._connection)
            if claimed == NULL:
                break
            self.on_call(self._adopt(claimed))
        for stream in self._streams:
            # A callback may have closed the connection.
            if self._connection == NULL:
                return 0
            news = stream_news(stream._stream)
            if news & NEWS_CLOSED:
                self._streams = tuple([other for other in self._streams if other is not stream])
            if news:
                stream._deliver(news)
        if state.tls_problem != NULL:
            self.close(f"{state.problem.decode()}: {state.tls_problem.decode()}")
        elif state.problem != NULL:
            self.close(state.problem.decode())
        return 0


@cython.final
cdef class Stream:
    """One HTTP/2 stream, which is one gRPC call."""

    cdef CStream* _stream
    cdef public object on_news
    """Called without arguments when input has arrived, or one of the attributes below has changed."""
    cdef readonly bint has_headers
    cdef readonly bint is_input_ended
    """Whether the peer has ended its side in order. Messages may still be waiting for ``take``."""
    cdef readonly bint is_closed
    """Whether the stream has ended in both directions, was reset, or has lost its connection."""
    cdef readonly uint32_t error_code
    """The HTTP/2 error code with which it was reset; otherwise 0."""
    cdef readonly bint is_sending
    """Whether the last message is still being sent, so that ``write`` must not be called."""

    # The engine has pointers into these.
    cdef bytes _outgoing
    cdef tuple _trailers
    cdef nghttp2_nv[FIELDS_MAX] _trailer_fields

    cdef public Py_ssize_t message_bytes_max
    cdef uint8_t[PREFIX_BYTES] _prefix
    cdef Py_ssize_t _prefix_size
    cdef bytes _incoming
    """The message that is arriving, of which ``_incoming_size`` bytes are filled."""
    cdef Py_ssize_t _incoming_size
    cdef bint _is_unreadable

    def __dealloc__(self):
        if self._stream != NULL and self._stream.connection == NULL:
            free_stream(self._stream)

    cdef inline bint _is_open(self) noexcept:
        return not self.is_closed and self._stream.connection != NULL

    cdef int _deliver(self, int news) except -1:
        on_news = self.on_news
        if news & NEWS_HEADERS:
            self.has_headers = True
        if news & NEWS_ROOM:
            self.is_sending, self._outgoing = False, None
        if news & NEWS_INPUT_ENDED and not self._is_unreadable:
            self.is_input_ended = True
        if news & NEWS_CLOSED:
            self.on_news = self._outgoing = None
            self.is_closed, self.error_code = True, self.error_code or self._stream.error_code
        if on_news is not None:
            on_news()
        return 0

    def headers(self) -> list[tuple[bytes, bytes]]:
        """Return the headers and trailers that have arrived."""
        cdef char[HEADER_BYTES_MAX] text
        cdef size_t size = stream_headers(self._stream, text)
        parts = PyBytes_FromStringAndSize(text, size).split(b"\0")
        return list(zip(parts[0::2], parts[1::2]))

    def take(self) -> bytes | None:
        """Return the next message; None if it is not complete. One that cannot be read resets the stream. Hot path."""
        cdef const uint8_t* prefix = self._prefix
        cdef Py_ssize_t size
        if self._is_unreadable:
            return None
        if self._incoming is None:
            self._prefix_size += stream_read(
                self._stream, self._prefix + self._prefix_size, PREFIX_BYTES - self._prefix_size
            )
            if self._prefix_size < PREFIX_BYTES:
                return None
            size = <Py_ssize_t>prefix[1] << 24 | prefix[2] << 16 | prefix[3] << 8 | prefix[4]
            # Nodes do not compress.
            if prefix[0] or size > self.message_bytes_max:
                self._is_unreadable, self.is_input_ended = True, False
                self._reset(NGHTTP2_INTERNAL_ERROR if prefix[0] else NGHTTP2_ENHANCE_YOUR_CALM)
                return None
            # The kernel provides the pages of a long message only as they are filled.
            self._incoming, self._incoming_size = PyBytes_FromStringAndSize(NULL, size), 0
        size = PyBytes_GET_SIZE(self._incoming)
        self._incoming_size += stream_read(
            self._stream, PyBytes_AS_STRING(self._incoming) + self._incoming_size, size - self._incoming_size
        )
        if self._incoming_size < size:
            return None
        message, self._incoming, self._prefix_size = self._incoming, None, 0
        return message

    def write(self, bytes message not None) -> None:
        """Send a message, at once as far as the socket and the peer's window allow. Hot path."""
        assert not self.is_sending, "one message at a time"
        if not self._is_open() or PyBytes_GET_SIZE(message) > self.message_bytes_max:
            self.is_sending = True
            self._reset(NGHTTP2_ENHANCE_YOUR_CALM)
        elif not stream_write(self._stream, PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message)):
            self.is_sending, self._outgoing = True, message

    def respond(self, tuple headers not None, bint has_body) -> None:
        """Send a server's headers, once. Unless ``has_body``, they end the stream."""
        cdef nghttp2_nv[FIELDS_MAX] fields
        cdef size_t count = _fill(fields, headers)
        if self._is_open():
            stream_respond(self._stream, fields, count, has_body)

    def end(self, tuple trailers not None = ()) -> None:
        """End this side after the message that is being sent. Only the first call counts."""
        if self._is_open() and self._trailers is None:
            self._trailers = trailers
            stream_end(self._stream, self._trailer_fields, _fill(self._trailer_fields, trailers))

    def cancel(self) -> None:
        """Reset the stream."""
        self._reset(NGHTTP2_CANCEL)

    cdef void _reset(self, uint32_t error_code) noexcept:
        self.error_code = self.error_code or error_code
        if self._is_open():
            stream_reset(self._stream, error_code)
