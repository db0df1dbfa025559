# The socket of one client, as a transport of asyncio. Part of front.pyx.

cdef class Transport:
    """The socket of one client."""

    cdef Front _front
    cdef object _socket
    cdef object _tls
    cdef object _session
    cdef int _descriptor
    cdef Buffer _unread
    cdef Buffer _out
    cdef size_t _out_bytes_max
    cdef int _protocol
    cdef list _prefixes  # by number of the row; None for a user who may do everything
    cdef int _waiting
    cdef int _lent
    cdef long long _turn
    cdef bint _waits_for_round
    cdef bint _is_other
    cdef bint _is_answered_there
    cdef bint _is_dirty
    cdef bint _is_held
    cdef bint _is_paused
    cdef bint _is_blocked
    cdef bint _is_full
    cdef bint _has_ended
    cdef bint _is_closing
    cdef bint _is_closed

    def __dealloc__(self):
        free(self._unread.content)
        free(self._out.content)

    def ask_again(self) -> None:
        """Ask the Connection before the next command whether the front may serve it."""
        self._is_other = True

    def leave_replies(self) -> None:
        """Do the same, and leave to the Connection also the commands that wait in groups already."""
        self._is_other = self._is_answered_there = True

    # -- what a protocol of asyncio asks of its transport

    def get_extra_info(self, name: str, default: object = None) -> object:
        """Return an address, the socket, or its TLS context."""
        if name == "sslcontext" and self._tls is not None:
            return self._tls.context
        if name == "socket":
            return self._socket
        return getattr(self._socket, "get" + name)() if name in ("peername", "sockname") else default

    def set_write_buffer_limits(self, high: int) -> None:
        """Let the protocol pause when so many bytes wait for the client."""
        self._out_bytes_max = high

    def get_write_buffer_size(self) -> int:
        """Return how many bytes wait for the client."""
        return self._out.size

    def write(self, text: bytes) -> None:
        """Send bytes, with the next turn at the latest; the protocol may be told to pause before this returns."""
        if not self._is_closed:
            put(&self._out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
            self._front._note(self)
            if self._out.size > WRITE_BYTES:
                self._front._send(self)

    def close(self) -> None:
        """Close once everything has left."""
        self._is_closing = True
        self._front._watch(self)
        self._front._note(self)

    def abort(self) -> None:
        """Close, and forget what has not left."""
        free(self._out.content)
        self._out.content = NULL
        self._out.size = self._out.room = 0
        self._front._lose(self)

    def is_closing(self) -> bool:
        """Tell whether nothing more can be sent."""
        return self._is_closing or self._is_closed

    def pause_reading(self) -> None:
        """Take nothing more from the client for now."""
        self._is_paused = True
        self._front._watch(self)

    def resume_reading(self) -> None:
        """Go on."""
        self._is_paused = False
        self._front._watch(self)
