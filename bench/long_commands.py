"""How long commands on large collections take, and hold up another client: ``python -m bench.long_commands``.

Redis and Redan get the same collections, whose members and values have 10 bytes. While one client waits for a command,
another one sends PING after PING. Printed are the seconds of processor time that the server took, and the longest wait
for a PING in ms. On a busy machine the waits have the turns of other processes in them.
"""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from time import perf_counter, sleep
from typing import Final

from bench.resp_client import RespClient, encode
from bench.servers import Server, make_server

ELEMENTS_A_CALL: Final = 1000
PING_SECONDS: Final = 0.001
END: Final = b"end of the reply"

READS: Final = (
    "SMEMBERS set", "LRANGE list 0 -1", "HGETALL hash", "HSCAN hash 0 COUNT 10000000", "XRANGE stream - +",
    "ZRANGE zset 0 -1 WITHSCORES", "SINTER set set2", "SUNION set set2", "ZUNION 2 zset set2", "SORT_RO list",
    "GEOSEARCH geo FROMLONLAT 10 50 BYRADIUS 5000 km ASC", "DUMP hash",
)  # fmt: skip
WRITES: Final = (
    "SUNIONSTORE to set set2", "SINTERSTORE to set set2", "SDIFFSTORE to set set2", "ZUNIONSTORE to 2 zset set2",
    "ZINTERSTORE to 2 zset set2", "ZRANGESTORE to zset 0 -1", "SORT list STORE to",
)  # fmt: skip


def places(numbers: range) -> list[bytes]:
    """Return the arguments of GEOADD for some members."""
    triples = (
        (b"%.4f" % (at * 7919 % 20011 / 1000), b"%.4f" % (40 + at % 19997 / 1000), b"%010d" % at) for at in numbers
    )
    return [text for triple in triples for text in triple]


def fill(client: RespClient, count: int) -> None:
    """Make collections of so many elements. The two sets share half of them."""
    for first in range(0, count, ELEMENTS_A_CALL):
        numbers = range(first, min(count, first + ELEMENTS_A_CALL))
        names = [b"%010d" % number for number in numbers]
        scores = [b"%d.5" % (number * 7919 % count) for number in numbers]
        client.call(b"SADD", b"set", *names)
        client.call(b"SADD", b"set2", *[b"%010d" % (number + count // 2) for number in numbers])
        client.call(b"RPUSH", b"list", *scores)
        client.call(b"HSET", b"hash", *[name for name in names for _ in range(2)])
        client.call(b"ZADD", b"zset", *[text for pair in zip(scores, names, strict=True) for text in pair])
        client.call(b"GEOADD", b"geo", *places(numbers))
    client.run_many(count, lambda number: encode(b"XADD", b"stream", b"*", b"field", b"%010d" % number))


def drain(peer: socket.socket, request: bytes) -> None:
    """Send a command and read its reply without parsing it, which would hold up the other thread."""
    peer.sendall(request + encode(b"ECHO", END))
    tail = b""
    while END not in tail:
        received = peer.recv(1 << 18)
        if not received or (not tail and received.startswith(b"-")):
            raise RuntimeError(f"the server answered {received[:200]!r}")
        tail = (tail + received[-64:])[-64:]


def measure(server: Server, args: list[bytes]) -> tuple[float, float]:
    """Return the seconds of processor time of a command, and the longest wait of another client in ms."""
    request = encode(*args)
    with server.client() as asking, server.client() as other, ThreadPoolExecutor(1) as pool:
        before_s, longest_s = server.cpu_seconds(), 0.0
        drained = pool.submit(drain, asking.socket, request)
        while not drained.done():
            sent_s = perf_counter()
            other.call(b"PING")
            longest_s = max(longest_s, perf_counter() - sent_s)
            sleep(PING_SECONDS)
        drained.result()
        spent_s = server.cpu_seconds() - before_s
        other.call(b"DEL", b"to")
    return spent_s, longest_s * 1000


def main(say: Callable[[str], object]) -> int:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000)
    count = parser.parse_args().elements
    commands = {line: line.encode().split() for line in READS + WRITES}
    commands[f"GEOADD of {count // 3:,}"] = [b"GEOADD", b"to", *places(range(count // 3))]
    say(f"{'':54}{'Redis s':>9}{'wait ms':>9}{'Redan s':>9}{'wait ms':>9}")
    with make_server("redis", "os") as redis, make_server("redan", "os") as redan:
        for server in (redis, redan):
            server.start()
            with server.client() as client:
                fill(client, count)
        for title, args in commands.items():
            figures = [measure(server, args) for server in (redis, redan)]
            say(f"{title:54}" + "".join(f"{spent_s:9.2f}{wait_ms:9.1f}" for spent_s, wait_ms in figures))
    return 0


if __name__ == "__main__":
    sys.exit(main(print))
