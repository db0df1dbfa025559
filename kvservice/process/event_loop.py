"""The event loop of a node: uvloop's, with a workaround for grpc.aio.

The polling thread of grpc.aio writes one byte to a socket for each event. Its callback on the event loop handles all
waiting events, but reads only one byte. While a long command makes the loop's iterations slow, the bytes pile up until
the socket is full. The thread then blocks for some two hundred iterations, in which no heartbeat is sent or received.

Guarantees: that socket is emptied in each iteration. tests/kvservice/process/test_event_loop_wakeups.py fails if gRPC
changes so that its callback is no longer recognized.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import uvloop

GRPC_CALLBACK: Final = "PollerCompletionQueue._handle_events"
WAKEUPS_MAX: Final = 4096


class EventLoop(uvloop.Loop):
    """An event loop that keeps the wakeup socket of grpc.aio from filling up."""

    def add_reader[*Arguments](self, fd: Any, callback: Callable[[*Arguments], Any], *args: *Arguments) -> None:
        """Call ``callback`` whenever ``fd`` is readable."""
        name = getattr(getattr(callback, "func", None), "__qualname__", None)
        if name == GRPC_CALLBACK and isinstance(fd, socket.socket):
            super().add_reader(fd, _handle_grpc_events, fd, callback, *args)
        else:
            super().add_reader(fd, callback, *args)


def _handle_grpc_events(wakeups: socket.socket, callback: Callable[..., Any], *args: Any) -> None:
    # One byte is left for the callback to read. The event loop of another thread may have taken them all.
    with suppress(BlockingIOError):
        if (surplus := len(wakeups.recv(WAKEUPS_MAX, socket.MSG_PEEK | socket.MSG_DONTWAIT)) - 1) > 0:
            wakeups.recv(surplus, socket.MSG_DONTWAIT)
    callback(*args)
