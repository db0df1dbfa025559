"""Slow disks, links and processors, which work in the same way for any program.

Guarantees: a fault lasts as long as its context. If it has delayed no sync or carried no traffic by then, leaving the
context raises NoEffectError.
"""

from __future__ import annotations

import fcntl
import json
import os
import signal
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event
from typing import IO, Final

from bench.apps.drivers import built
from tests.harness.links import NamespaceLinks, inside

HERE: Final = Path(__file__).parent
TUNSETIFF: Final = 0x400454CA
IFF_TUN: Final = 0x0001
IFF_NO_PI: Final = 0x1000
CONTROL: Final = struct.Struct("qq")
"""The `struct control` of slow_disk.c."""


class NoEffectError(Exception):
    """A fault did not reach the server, so the measurement says nothing."""


@contextmanager
def repeating(step: Callable[[], object], interval_s: float) -> Iterator[None]:
    """Call a function in a thread, at most once in each interval. Leaving the context raises what it has raised."""
    stopped = Event()

    def repeat() -> None:
        due_s = 0.0
        while not stopped.wait(due_s - time.monotonic()):
            due_s = time.monotonic() + interval_s
            step()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
        running.result()


class Disk:
    """Controls the syncs of a program whose command line begins with ``wrapper``."""

    def __init__(self, control: Path) -> None:
        self._control = control
        control.write_bytes(bytes(CONTROL.size))
        self.wrapper = [str(built("slow_disk", package=HERE)), str(control)]

    @property
    def delayed_syncs(self) -> int:
        """How many syncs the current fault has held up."""
        return CONTROL.unpack(self._control.read_bytes())[1]

    @contextmanager
    def slow(self, sync_s: float) -> Iterator[None]:
        """Delay each sync."""
        self._set_delay(sync_s)
        try:
            yield
            if not self.delayed_syncs:
                raise NoEffectError(f"no sync was delayed on {self._control.name}")
        finally:
            self._set_delay(0)

    def _set_delay(self, sync_s: float) -> None:
        # The file is mapped, so it must not be truncated.
        with self._control.open("r+b") as file:
            file.write(CONTROL.pack(round(sync_s * 1e6), 0))


@contextmanager
def slow_links(
    links: NamespaceLinks, pairs: list[tuple[str, str]], round_trip_s: float, megabits: int
) -> Iterator[None]:
    """Give each pair of nodes a link with this rate in each direction. Their connections stay open."""
    # A real link does not slow down when the processors are busy.
    command = ["nice", "-n", "-10", built("slow_link", package=HERE), str(round(round_trip_s / 2 * 1e6)), str(megabits)]
    directions = [*pairs, *((target, source) for source, target in pairs)]
    with ExitStack() as stack:
        devices = {direction: stack.enter_context(_tun_device(links, *direction)) for direction in directions}
        for source, target in directions:
            relay = subprocess.Popen(command, stdin=devices[source, target], stdout=devices[target, source])
            stack.enter_context(relay)
            stack.callback(relay.kill)
        for source, target in directions:
            _ip(links, source, "route", "add", links.address(target), "dev", target, "src", links.address(source))
        yield
        statistics = [_ip(links, source, "-json", "-stats", "link", "show", target) for source, target in directions]
        if not any(json.loads(text)[0]["stats64"]["rx"]["packets"] for text in statistics):
            raise NoEffectError("no packet has crossed a slow link")


@contextmanager
def _tun_device(links: NamespaceLinks, source: str, target: str) -> Iterator[IO[bytes]]:
    """Add a device to the source's namespace, named after the target. Closing it also removes its routes."""
    with ExitStack() as stack:
        with inside(links.namespace(source)):
            device = stack.enter_context(Path("/dev/net/tun").open("r+b", buffering=0))
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", target.encode(), IFF_TUN | IFF_NO_PI))
            # IPv6 would send packets of its own, which would count as the server's.
            if (switch := Path(f"/proc/sys/net/ipv6/conf/{target}/disable_ipv6")).exists():
                switch.write_text("1")
        _ip(links, source, "link", "set", target, "up")
        yield device


def _ip(links: NamespaceLinks, node: str, *arguments: str) -> str:
    return subprocess.check_output(["ip", "-n", links.namespace(node), *arguments], text=True)


@contextmanager
def throttled(pid: int, running_s: float, period_s: float, offset_s: float = 0) -> Iterator[None]:
    """Let a process run for only a part of each period, like a container that has used up its CPU quota.

    Periods are aligned with the clock, so that processes with different offsets keep their distance.
    """

    def one_period() -> None:
        os.kill(pid, signal.SIGSTOP)
        time.sleep((offset_s - time.monotonic()) % period_s)
        os.kill(pid, signal.SIGCONT)
        time.sleep(running_s)

    with repeating(one_period, 0):
        yield
