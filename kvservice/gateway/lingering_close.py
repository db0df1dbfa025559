"""Lingering close: lets a client that is still sending read the final error.

Closing a socket with unread input resets the connection, and the client may lose the last bytes sent to it.

Guarantees: at most LINGERING_MAX sockets linger, each for at most LINGER_SECONDS. Further input is discarded.
Reference: RFC 9112, section 9.6 (the same technique for HTTP).
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Final

LINGERING_MAX: Final = 100
LINGER_SECONDS: Final = 30.0
"""Enough to send a 64 MiB value at 20 Mbit/s; many clients read only after they have sent everything."""
READ_BYTES: Final = 256 * 1024

_lingering: Final[set[socket.socket]] = set()


def linger(loop: asyncio.AbstractEventLoop, connected: socket.socket) -> None:
    """Shut down the sending side, then close the socket when the client closes it or the timeout passes."""
    if len(_lingering) >= LINGERING_MAX:
        connected.close()
        return

    def end() -> None:
        timer.cancel()
        _lingering.discard(connected)
        loop.remove_reader(connected)
        connected.close()

    def read() -> None:
        try:
            if connected.recv(READ_BYTES):
                return
        except BlockingIOError:
            return
        except OSError:
            pass  # already reset
        end()

    connected.setblocking(False)
    with suppress(OSError):
        connected.shutdown(socket.SHUT_WR)
    _lingering.add(connected)
    timer = loop.call_later(LINGER_SECONDS, end)
    loop.add_reader(connected, read)
