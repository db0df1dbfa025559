"""Empties OpenSSL's error queue, which all TLS connections of a thread share.

With OpenSSL 3.5, the ssl module can leave the error of a failed system call in the queue. The next read or write that
has to wait, on any connection, then fails with that error. asyncio's TLS causes no such errors, because it does not
give OpenSSL the socket.

Leaves to the caller: calling it after a handshake, a shutdown, or a failed read or write of an ``ssl.SSLSocket``.
Reference: SSL_get_error(3); https://github.com/python/cpython/issues/148594.
"""

import ssl
from contextlib import suppress
from functools import cache


def clear_tls_errors() -> None:
    """Empty the error queue of this thread."""
    # The ssl module has no ERR_clear_error, but calls it when it rejects a cipher list. Unlike ctypes, this also
    # reaches an OpenSSL that is linked statically.
    with suppress(ssl.SSLError):
        _spare_context().set_ciphers("")


@cache
def _spare_context() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
