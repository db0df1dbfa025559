"""How long commands on large collections take, and hold up another client: ``python -m bench.features.long_commands``.

Redis and Redan get the same collections, whose members and values have 10 bytes. While one client waits for a command,
one more sends PING after PING, and a third one SET after SET of another key. Printed are the seconds of processor time
that the server took, and their longest waits in ms. On a busy machine the waits have the turns of other processes in
them.

A second table is for Redan alone: as many hash fields expire in the same millisecond, while two further clients read
and write one of their hashes.
"""

from __future__ import annotations

import argparse
import socket
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from time import perf_counter, sleep, time
from typing import Final

from bench.lib.experiment import Cell, Table, cell_text, print_and_save
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import SIDES, Server, make_server

ELEMENTS_A_CALL: Final = 1000
PING_SECONDS: Final = 0.001
OTHERS: Final = ((b"PING",), (b"SET", b"other", b"value"))
BESIDE_EXPIRY: Final = (*OTHERS, (b"HSET", b"hash:0", b"other", b"value"), (b"HGET", b"hash:0", b"0000000000"))
EXPIRY_SECONDS_MAX: Final = 600
END: Final = b"end of the reply"

COMMANDS: Final = (
    "KEYS nothing*", "HGETALL hash", "XRANGE stream - +", "DUMP hash", "SUNIONSTORE to set set2",
    "ZUNIONSTORE to 2 zset set2", "SORT list STORE to", "XREADGROUP GROUP group consumer STREAMS stream >",
    "ZPOPMIN zset 10000000", "ZREMRANGEBYRANK zset2 1 -1",
)  # fmt: skip
WITH_ALL_NAMES: Final = ("MGET", "SADD to", "DEL")


def fill(client: RespClient, count: int) -> None:
    """Make so many keys, and collections of so many elements. The two sets share half of them."""
    for first in range(0, count, ELEMENTS_A_CALL):
        numbers = range(first, min(count, first + ELEMENTS_A_CALL))
        names = [b"%010d" % number for number in numbers]
        scores = [b"%d.5" % (number * 7919 % count) for number in numbers]
        client.call(b"SADD", b"set", *names)
        client.call(b"SADD", b"set2", *[b"%010d" % (number + count // 2) for number in numbers])
        client.call(b"RPUSH", b"list", *scores)
        client.call(b"MSET", *[name for name in names for _ in range(2)])
        client.call(b"HSET", b"hash", *[name for name in names for _ in range(2)])
        client.call(b"ZADD", b"zset", *[text for pair in zip(scores, names, strict=True) for text in pair])
    client.call(b"COPY", b"zset", b"zset2")
    client.run_many(count, lambda number: encode(b"XADD", b"stream", b"*", b"field", b"%010d" % number))
    client.call(b"XGROUP", b"CREATE", b"stream", b"group", b"0")


def drain(peer: socket.socket, request: bytes) -> None:
    """Send a command and read its reply without parsing it, which would hold up the other thread."""
    peer.sendall(request + encode(b"ECHO", END))
    tail = b""
    while END not in tail:
        received = peer.recv(1 << 18)
        if not received or (not tail and received.startswith(b"-")):
            raise RuntimeError(f"the server answered {received[:200]!r}")
        tail = (tail + received[-64:])[-64:]


def longest_wait_ms(server: Server, args: tuple[bytes, ...], drained: Future[None]) -> float:
    """Send a command again and again until another one is answered; return the longest wait."""
    longest_s = 0.0
    with server.client() as other:
        while not drained.done():
            sent_s = perf_counter()
            other.call(*args)
            longest_s = max(longest_s, perf_counter() - sent_s)
            sleep(PING_SECONDS)
    return longest_s * 1000


def measure(server: Server, request: bytes) -> tuple[float, ...]:
    """Return the seconds of processor time of a command, and the longest waits of the other clients in ms."""
    with server.client() as asking, ThreadPoolExecutor(1 + len(OTHERS)) as pool:
        before_s = server.cpu_seconds()
        drained = pool.submit(drain, asking.socket, request)
        waits = [pool.submit(longest_wait_ms, server, args, drained) for args in OTHERS]
        drained.result()
        figures = (server.cpu_seconds() - before_s, *[wait.result() for wait in waits])
        asking.call(b"DEL", b"to")
    return figures


def requests(count: int) -> Iterator[tuple[str, bytes]]:
    """Yield what is measured, with its title."""
    for line in COMMANDS:
        yield line.split()[0], encode(*line.encode().split())
    names = [b"%010d" % number for number in range(count)]
    for line in WITH_ALL_NAMES:
        yield line.split()[0], encode(*line.encode().split(), *names)


def fill_expiring(client: RespClient, count: int, per_hash: int, deadline_ms: int) -> None:
    """Make so many fields that expire together, in hashes of ``per_hash`` fields."""
    per_call = min(per_hash, ELEMENTS_A_CALL)

    def call(number: int) -> bytes:
        first = number * per_call
        pairs = [b"%010d" % field for field in range(first, first + per_call) for _ in range(2)]
        key = b"hash:%d" % (first // per_hash)
        return encode(b"HSETEX", key, b"PXAT", b"%d" % deadline_ms, b"FIELDS", b"%d" % per_call, *pairs)

    client.run_many(count // per_call, call, batch=ELEMENTS_A_CALL // per_call)


def await_expiry(client: RespClient, count: int) -> None:
    """Wait until the server has removed so many fields."""
    until_s = perf_counter() + EXPIRY_SECONDS_MAX
    while int(client.info(b"stats")["expired_subkeys"]) < count:
        if perf_counter() > until_s:
            raise RuntimeError("the fields have not expired")
        sleep(0.2)


def measure_expiry(count: int, per_hash: int) -> tuple[float, ...]:
    """Return the seconds until the last field is removed, and the longest waits of the other clients in ms."""
    count -= count % min(per_hash, ELEMENTS_A_CALL)
    with make_server("redan", "os") as server:
        server.start()
        with server.client() as client, ThreadPoolExecutor(1 + len(BESIDE_EXPIRY)) as pool:
            # The first pass shows how far ahead the deadline must be for the second to end before it.
            began_s = time()
            fill_expiring(client, count, per_hash, int(began_s + 3600) * 1000)
            deadline_s = time() + 3 * (time() - began_s) + 1
            fill_expiring(client, count, per_hash, int(deadline_s * 1000))
            if time() > deadline_s:
                raise RuntimeError("the fields expired before all were written")
            sleep(max(0, deadline_s - 0.2 - time()))
            removed = pool.submit(await_expiry, client, count)
            waits = [pool.submit(longest_wait_ms, server, args, removed) for args in BESIDE_EXPIRY]
            removed.result()
            return (time() - deadline_s, *[wait.result() for wait in waits])


def expiry_table(count: int) -> Table:
    """Return the table for fields that expire together."""
    rows: list[list[Cell]] = []
    for per_hash in (count, 10):
        seconds, *waits = measure_expiry(count, per_hash)
        rows.append([f"{per_hash:,}", seconds, max(waits)])
    head = ["Fields per hash", "Seconds until all are removed", "Longest wait, ms"]
    return Table(f"{count:,} hash fields expire in the same millisecond, while clients use their hash", head, rows)


def commands_table(count: int) -> Table:
    """Return the table of commands."""
    rows: list[list[Cell]] = []
    with ExitStack() as stack:
        servers = [stack.enter_context(make_server(side, "os")) for side in SIDES]
        for server in servers:
            server.start()
            with server.client() as client:
                fill(client, count)
        for title, request in requests(count):
            pairs = zip(*[measure(server, request) for server in servers], strict=True)
            rows.append([title, *[" / ".join(map(cell_text, pair)) for pair in pairs]])
    return Table("", ["Redis / Redan", "Processor time, s", "Longest PING, ms", "Longest SET, ms"], rows)


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000)
    count = parser.parse_args().elements
    print_and_save("long_commands", commands_table(count), expiry_table(count))


if __name__ == "__main__":
    main()
