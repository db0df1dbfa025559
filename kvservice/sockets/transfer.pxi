# recv(2) and send(2) for the compiled fronts, on a plain socket or through TLS.
#
# `tls` is None, or an ssl.SSLSocket whose handshake is done (security/handshakes). That is the OpenSSL which Python
# brings, so the modules link with no TLS library of their own.

from ssl import SSLSocket, SSLWantReadError, SSLWantWriteError

from kvservice.sockets.tls_errors import clear_tls_errors

from cpython.buffer cimport PyBUF_READ
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.memoryview cimport PyMemoryView_FromMemory
from libc.errno cimport EAGAIN, EINTR, errno
from libc.string cimport memcpy

cdef extern from "<sys/socket.h>" nogil:
    ssize_t recv(int descriptor, void* buffer, size_t size, int flags)
    ssize_t send(int descriptor, const void* buffer, size_t size, int flags)
    enum:
        MSG_NOSIGNAL, MSG_DONTWAIT

cdef enum:
    NOT_NOW = -2
    BROKEN = -3
    # The most that one record of TLS holds.
    RECORD_BYTES = 16 * 1024


cdef inline ssize_t receive(int descriptor, object tls, char* buffer, size_t room) except -1:
    """Read into room for RECORD_BYTES or more; return how much came, 0 at the end, NOT_NOW or BROKEN."""
    cdef ssize_t size
    cdef bytes record
    if tls is None:
        size = recv(descriptor, buffer, room, MSG_DONTWAIT)
        return size if size >= 0 else NOT_NOW if errno in (EAGAIN, EINTR) else BROKEN
    try:
        # Always a whole record: epoll cannot see what stays behind in OpenSSL.
        record = tls.read(RECORD_BYTES)
    except (SSLWantReadError, SSLWantWriteError):
        return NOT_NOW
    except OSError:
        clear_tls_errors()
        return BROKEN
    memcpy(buffer, PyBytes_AS_STRING(record), PyBytes_GET_SIZE(record))
    return PyBytes_GET_SIZE(record)


cdef inline ssize_t transmit(int descriptor, object tls, char* buffer, size_t size) except -1:
    """Write what the socket takes; return how much that was, or BROKEN. The next call has to begin with the rest."""
    cdef ssize_t sent = 0
    if tls is None:
        sent = send(descriptor, buffer, size, MSG_NOSIGNAL | MSG_DONTWAIT)
        return sent if sent >= 0 else 0 if errno in (EAGAIN, EINTR) else BROKEN
    try:
        while <size_t>sent < size:
            sent += <ssize_t>tls.write(PyMemoryView_FromMemory(buffer + sent, size - sent, PyBUF_READ))
    except (SSLWantReadError, SSLWantWriteError):
        pass
    except OSError:
        clear_tls_errors()
        return BROKEN
    return sent


cdef int close_socket(object connected) except -1:
    """Close; a TLS client is told so, and its answer is not waited for."""
    if isinstance(connected, SSLSocket):
        try:
            connected.unwrap()
        except OSError:
            pass
        clear_tls_errors()
    connected.close()
    return 0
