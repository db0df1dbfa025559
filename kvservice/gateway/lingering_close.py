"""The end of a connection whose client is still sending: it gets to read why.

A socket that is closed with bytes unread resets the connection, and what the client was told last is lost on its way.

Guarantees: no more than LEAVING_MAX sockets and LEAVING_SECONDS for each; what still arrives is thrown away.
Reference: RFC 9112, section 9.6 (the same for HTTP).
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Final

LEAVING_MAX: Final = 100
LEAVING_SECONDS: Final = 30.0
"""Time to send a value of 16 MiB at 5 Mbit/s; many clients read only when they have sent all."""
READ_BYTES: Final = 256 * 1024

_leaving: Final[set[socket.socket]] = set()


def part(loop: asyncio.AbstractEventLoop, connected: socket.socket) -> None:
    """Say that nothing more comes, and close a socket once its client has closed it, or after some time."""
    if len(_leaving) >= LEAVING_MAX:
        connected.close()
        return

    def end() -> None:
        timer.cancel()
        _leaving.discard(connected)
        loop.remove_reader(connected)
        connected.close()

    def read() -> None:
        try:
            if connected.recv(READ_BYTES):
                return
        except BlockingIOError:
            return
        except OSError:
            pass  # it is reset already
        end()

    connected.setblocking(False)
    with suppress(OSError):
        connected.shutdown(socket.SHUT_WR)
    _leaving.add(connected)
    timer = loop.call_later(LEAVING_SECONDS, end)
    loop.add_reader(connected, read)
