"""Notifies systemd that the node is ready, alive or stopping.

Guarantees: without NOTIFY_SOCKET nothing is sent and no timer runs. Sending never blocks and never fails the node.
Leaves to the caller: deciding when the node is ready and when it stops.
Reference: sd_notify(3), sd_watchdog_enabled(3).
"""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import suppress
from typing import Final

PINGS_PER_TIMEOUT: Final = 3
"""One lost ping must not end the node."""


def notify(message: str) -> None:
    """Send assignments such as READY=1, one a line."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):  # the abstract namespace
        address = "\0" + address[1:]
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message.encode(), address)


def start_watchdog(loop: asyncio.AbstractEventLoop) -> None:
    """Ping from the event loop if the unit sets WatchdogSec, so that systemd restarts a node whose loop hangs."""
    timeout_us, own_pid = os.environ.get("WATCHDOG_USEC", ""), str(os.getpid())
    if not timeout_us.isdecimal() or not int(timeout_us) or os.environ.get("WATCHDOG_PID", own_pid) != own_pid:
        return

    def ping() -> None:
        notify("WATCHDOG=1")
        loop.call_later(int(timeout_us) / 1e6 / PINGS_PER_TIMEOUT, ping)

    ping()
