"""Many who watch one prefix by gRPC while its keys change: do they keep up, and what does it cost the node?

One node, one writer, and one process with the watchers (bench/lib/watch_streams). The changes of one watcher are
decoded: it must get each key once and in order. Every other one must get the same bytes, or the run fails.
``python -m bench.features.watchers [--watchers N] [--changes A_SECOND] [--seconds S]``.

Leaves to the caller: a machine on which nothing else runs.
"""

from __future__ import annotations

import argparse
import socket
from collections.abc import Callable
from multiprocessing import Pipe, Process
from multiprocessing.connection import Connection
from select import select
from time import monotonic, process_time, sleep
from typing import Final

from bench.lib.experiment import Table, print_and_save
from bench.lib.resp_client import encode
from bench.lib.servers import Redan
from bench.lib.watch_streams import WatchConnection
from redan.kv.v1 import kv_pb2

PREFIX: Final = b"watched:"
CONNECTIONS: Final = 16
BATCHES_A_SECOND: Final = 20
LOOK_SECONDS: Final = 0.01
SILENCE_SECONDS_MAX: Final = 60.0


class Watchers:
    """All who watch."""

    def __init__(self, port: int, count: int) -> None:
        request = kv_pb2.WatchRequest(prefix=PREFIX).SerializeToString()
        shares = [len(range(number, count, CONNECTIONS)) for number in range(min(count, CONNECTIONS))]
        self._connections = [WatchConnection(port, request, share) for share in shares]
        self.streams = [stream for connection in self._connections for stream in connection.streams.values()]
        self.streams[0].on_changes = self._check
        self.changes = 0
        """How many the first one got."""
        self._changed_s = monotonic()

    def _check(self, encoded: bytes) -> None:
        for each in kv_pb2.WatchResponse.FromString(encoded).changes:
            if each.key != b"%b%d" % (PREFIX, self.changes):
                raise RuntimeError(f"change {self.changes} is of the key {each.key!r}")
            self.changes += 1
            self._changed_s = monotonic()

    def have_all(self, count: int) -> bool:
        """Tell whether each got so many changes, and all the same ones."""
        first = self.streams[0].summary
        return self.changes == count and all(stream.summary == first for stream in self.streams)

    def read_until(self, condition: Callable[[], bool]) -> None:
        """Read until a condition holds. Raise RuntimeError if it does not for long after the last change."""
        while not condition():
            if monotonic() - self._changed_s > SILENCE_SECONDS_MAX:
                raise RuntimeError(f"the first watcher got {self.changes:,} changes, and not all have what is due")
            for connection in select(self._connections, [], [], LOOK_SECONDS)[0]:
                connection.read()

    def close(self) -> None:
        """Watch no more."""
        for connection in self._connections:
            connection.close()


def _read(port: int, count: int, control: Connection) -> None:
    """Watch until everybody has got so many changes as the other side says; answer the processor time that took."""
    watchers = Watchers(port, count)
    watchers.read_until(lambda: all(stream.responses for stream in watchers.streams))
    control.send(None)
    cpu = process_time()
    watchers.read_until(control.poll)
    expected = control.recv()
    watchers.read_until(lambda: watchers.have_all(expected))
    control.send(process_time() - cpu)
    watchers.close()


def change(port: int, rate: int, seconds: float) -> int:
    """Change keys at a rate, some at a time; return how many were changed."""
    count, began = 0, monotonic()
    together = max(1, rate // BATCHES_A_SECOND)
    with socket.create_connection(("127.0.0.1", port)) as client:
        for batch in range(int(seconds * BATCHES_A_SECOND)):
            client.sendall(b"".join(encode(b"SET", b"%b%d" % (PREFIX, count + at), b"x") for at in range(together)))
            client.recv(together * len(b"+OK\r\n"), socket.MSG_WAITALL)
            count += together
            sleep(max(0.0, began + (batch + 1) / BATCHES_A_SECOND - monotonic()))
    return count


def main() -> None:
    """Measure once, and print it."""
    parser = argparse.ArgumentParser(prog="python -m bench.features.watchers", description=__doc__)
    parser.add_argument("--watchers", type=int, default=1000)
    parser.add_argument("--changes", type=int, default=10_000, help="changes a second")
    parser.add_argument("--seconds", type=float, default=4.0)
    given = parser.parse_args()
    with Redan("always") as server:
        server.start()
        control, theirs = Pipe()
        Process(target=_read, args=(server.grpc_port, given.watchers, theirs), daemon=True).start()
        # If the watchers fail, their end of the pipe is the last one, and ``recv`` raises EOFError.
        theirs.close()
        control.recv()
        cpu, began = server.cpu_seconds(), monotonic()
        count = change(server.port, given.changes, given.seconds)
        written = monotonic()
        control.send(count)
        readers_cpu = control.recv()
        ended = monotonic()
        cpu = server.cpu_seconds() - cpu
    shares = [100 * seconds / (ended - began) for seconds in (cpu, readers_cpu)]
    row = [given.watchers, count / (written - began), 1000 * (ended - written), *shares]
    head = ["Watchers", "Changes/s", "Delay of the last, ms", "Node, % of a core", "Watchers, %"]
    print_and_save("watchers", Table("", head, [row]))


if __name__ == "__main__":
    main()
