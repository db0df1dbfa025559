"""The clients that wait beside a job. At each port, one sends SET and one GET, with a pause of 4 ms after each reply.

They run in a process of their own, so that the job's client cannot hold them up.

Guarantees: a wait ends when the kernel receives the reply, so it leaves out the time until this process gets a
processor. A request that is outstanding at the end is waited for. A wrong or missing reply raises RuntimeError.
"""

from __future__ import annotations

import gc
import socket
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from struct import Struct
from threading import Event
from time import time_ns
from types import TracebackType
from typing import Final, Self

from bench.lib.resp_client import TIMEOUT_SECONDS, RespClient, encode

PAUSE_SECONDS: Final = 0.004
EXCHANGES: Final = ((encode(b"SET", b"other:set", b"v"), b"+OK\r\n"), (encode(b"GET", b"other:get"), b"$-1\r\n"))
"""Each client's request, and the reply that it expects."""
REPLY_BYTES_MAX: Final = 1024
SO_TIMESTAMPNS: Final = 35
"""Linux's socket option, for which Python has no name."""
TIMESPEC: Final = Struct("qq")


class OtherClients:
    """The process of the clients. They are connected and sending once the context is entered."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__, *map(str, ports)],
            cwd=Path(__file__).parents[2],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def stop(self) -> float:
        """Stop the clients, and return their longest wait in ms."""
        output, errors = self._process.communicate(timeout=2 * TIMEOUT_SECONDS)
        if self._process.returncode:
            last_line = errors.strip().rpartition("\n")[2]
            raise RuntimeError(f"another client failed: {last_line}")
        return float(output)

    def __enter__(self) -> Self:
        assert self._process.stdout is not None
        if not self._process.stdout.readline():
            self.stop()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._process:
            self._process.kill()


def _wait_ns(connection: socket.socket, request: bytes, expected: bytes) -> int:
    sent_ns = time_ns()
    connection.sendall(request)
    reply, stamps, _flags, _address = connection.recvmsg(REPLY_BYTES_MAX, socket.CMSG_SPACE(TIMESPEC.size))
    if reply != expected:
        raise RuntimeError(f"the server answered {reply!r}")
    if not stamps:
        # The kernel begins to stamp packets a moment after the first socket has asked for it.
        return time_ns() - sent_ns
    seconds, nanoseconds = TIMESPEC.unpack(stamps[0][2])
    return int(seconds * 10**9 + nanoseconds) - sent_ns


def _longest_wait_ns(connection: socket.socket, request: bytes, expected: bytes, stopped: Event) -> int:
    longest_ns = 0
    while not stopped.wait(PAUSE_SECONDS):
        longest_ns = max(longest_ns, _wait_ns(connection, request, expected))
    return longest_ns


def main(ports: Sequence[int]) -> None:
    """Print an empty line once all are connected, send until standard input ends, and print the longest wait in ms."""
    gc.disable()
    stopped = Event()
    with ExitStack() as stack, ThreadPoolExecutor(len(ports) * len(EXCHANGES)) as pool:
        try:
            waits = []
            for port in ports:
                for request, expected in EXCHANGES:
                    connection = stack.enter_context(RespClient(port)).socket
                    connection.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
                    # The first request would include the time until the connection is accepted.
                    _wait_ns(connection, request, expected)
                    waits.append(pool.submit(_longest_wait_ns, connection, request, expected, stopped))
            print(flush=True)
            sys.stdin.read()
        finally:
            stopped.set()
        print(max(wait.result() for wait in waits) / 1e6)


if __name__ == "__main__":
    main([int(port) for port in sys.argv[1:]])
