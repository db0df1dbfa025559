"""Messages and streams, durable beside durable: PUBLISH to 100 subscribers, XADD, and XREADGROUP of what was added.

Subscribers are sockets of a process of their own that reads and counts bytes. A load of PUBLISH counts only if every
subscriber got every message.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing import Pipe, Process
from multiprocessing.connection import Connection
from typing import Final

from bench.lib.comparison import Figures
from bench.lib.load import Load
from bench.lib.resp_client import encode
from bench.lib.servers import Server, Side, in_turn, make_server
from bench.lib.steady_load import run_steady

SUBSCRIBERS: Final = 100
CHANNEL: Final = b"news"
MESSAGE: Final = b"x" * 64
DELIVERED: Final = encode(b"message", CHANNEL, MESSAGE)
CONFIRMED: Final = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"
TRIAL: Final = 1000
SILENCE_SECONDS: Final = 1.0
GROUP: Final = b"group"
STREAM: Final = b"stream"


def measure_feeds(rounds: int, seconds: float, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure all loads with 50 clients; the servers take turns."""
    counts: dict[str, int] = {}
    for round_number in range(rounds):
        with ExitStack() as stack:
            servers: dict[Side, Server] = {}
            for side in in_turn(round_number):
                servers[side] = stack.enter_context(make_server(side, "always"))
                servers[side].start()
            for name, run in LOADS.items():
                if name not in counts:
                    counts[name] = max(TRIAL, int(run(servers["redis"].port, TRIAL).rate * seconds))
                    if run is read_group:
                        # No more than were added: who finds nothing has another reply.
                        counts[name] = min([counts[name], *(counts[each] for each in LOADS if LOADS[each] is add)])
                for side in in_turn(round_number):
                    load = run(servers[side].port, counts[name])
                    _record(name, side, load, figures)
                    say(f"round {round_number + 1}: {side:5} {name}: {load.rate:,.0f}/s, p99 {load.p99_ms:.2f} ms")


def publish(port: int, count: int) -> Load:
    """Publish messages to 100 subscribers; raises RuntimeError if one of them did not get all."""
    with subscribers(port) as control:
        load = run_steady(port, [encode(b"PUBLISH", CHANNEL, MESSAGE)], b":%d\r\n" % SUBSCRIBERS, count=count)
        control.send(None)
        received = control.recv()
    if received != count * SUBSCRIBERS * len(DELIVERED):
        raise RuntimeError(f"subscribers got {received / len(DELIVERED):,.0f} of {count * SUBSCRIBERS:,} messages")
    return load


@contextmanager
def subscribers(port: int) -> Iterator[Connection]:
    """Have subscribers in another process; it sends how many bytes they got once it is sent something."""
    ours, theirs = Pipe()
    process = Process(target=_read_all, args=(port, theirs), daemon=True)
    process.start()
    try:
        assert ours.recv() == "ready"
        yield ours
    finally:
        process.join(10)
        process.terminate()


def _read_all(port: int, control: Connection) -> None:
    poller, connections = select.epoll(), {}
    for _ in range(SUBSCRIBERS):
        connection = socket.create_connection(("127.0.0.1", port))
        connection.sendall(encode(b"SUBSCRIBE", CHANNEL))
        assert connection.recv(len(CONFIRMED), socket.MSG_WAITALL) == CONFIRMED
        connections[connection.fileno()] = connection
        poller.register(connection.fileno(), select.EPOLLIN)
    control.send("ready")
    received = 0
    while True:
        events = poller.poll(SILENCE_SECONDS)
        if not events and control.poll():
            control.send(received)
            return
        for descriptor, _event in events:
            received += len(connections[descriptor].recv(1 << 20))


def add(port: int, count: int) -> Load:
    """Add entries to a stream whose ids the server makes, as long as those of the load before."""
    return run_steady(port, [encode(b"XADD", STREAM, b"*", b"field", MESSAGE)], _is_id, count=count)


def _is_id(reply: bytes) -> bool:
    return reply.startswith(b"$") and reply.count(b"\r\n") == 2 and reply.endswith(b"\r\n")


def _is_entry(reply: bytes) -> bool:
    return reply.startswith(b"*1\r\n") and reply.endswith(MESSAGE + b"\r\n")


def read_group(port: int, count: int) -> Load:
    """Let a group read entries one by one, each of which is confirmed at once (NOACK)."""
    with socket.create_connection(("127.0.0.1", port)) as client:
        client.sendall(encode(b"XGROUP", b"DESTROY", STREAM, GROUP) + encode(b"XGROUP", b"CREATE", STREAM, GROUP, b"0"))
        client.recv(1000)
    request = encode(b"XREADGROUP", b"GROUP", GROUP, b"c", b"COUNT", b"1", b"NOACK", b"STREAMS", STREAM, b">")
    return run_steady(port, [request], _is_entry, count=count)


LOADS: Final = {
    f"PUBLISH to {SUBSCRIBERS} subscribers": publish,
    "XADD, durable": add,
    "XREADGROUP of one entry, durable": read_group,
}


def _record(name: str, side: Side, load: Load, figures: Figures) -> None:
    figures.add(side, load.rate, section="feeds", name=name, unit="requests/s")
    figures.add(side, load.p50_ms, section="feeds", name=f"{name}: p50", unit="ms")
    figures.add(side, load.p99_ms, section="feeds", name=f"{name}: p99", unit="ms")
