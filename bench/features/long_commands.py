"""How long commands on large collections take, and hold up another client: ``python -m bench.features.long_commands``.

Redis and Redan get the same collections, whose members and values have 10 bytes. While one client waits for a command,
one more sends PING after PING, and a third one SET after SET of another key. Printed are the seconds of processor time
that the server took, and their longest waits in ms. On a busy machine the waits have the turns of other processes in
them.

A second table is for Redan alone: as many hash fields expire in the same millisecond, while two further clients read
and write one of their hashes. ``--only-expiry`` prints just that table.
"""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from time import perf_counter, sleep, time
from typing import Final

from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import Server, Side, make_server

ELEMENTS_A_CALL: Final = 1000
PING_SECONDS: Final = 0.001
OTHERS: Final = ((b"PING",), (b"SET", b"other", b"value"))
BESIDE_EXPIRY: Final = (*OTHERS, (b"HSET", b"hash:0", b"other", b"value"), (b"HGET", b"hash:0", b"0000000000"))
EXPIRY_SECONDS_MAX: Final = 600
END: Final = b"end of the reply"

READS: Final = (
    "KEYS nothing*", "SCAN 0 COUNT 10000000", "SMEMBERS set", "LRANGE list 0 -1", "HGETALL hash",
    "HSCAN hash 0 COUNT 10000000", "XRANGE stream - +", "XREAD STREAMS stream 0", "ZRANGE zset 0 -1 WITHSCORES",
    "SINTER set set2", "SUNION set set2", "ZUNION 2 zset set2", "SORT_RO list", "SORT_RO set BY * GET *",
    "GEOSEARCH geo FROMLONLAT 10 50 BYRADIUS 5000 km ASC", "DUMP hash", "MULTI; KEYS nothing*; EXEC",
    "EVAL_RO return(redis.call('KEYS','nothing*')) 0",
)  # fmt: skip
WRITES: Final = (
    "SUNIONSTORE to set set2", "SINTERSTORE to set set2", "SDIFFSTORE to set set2", "ZUNIONSTORE to 2 zset set2",
    "ZINTERSTORE to 2 zset set2", "ZRANGESTORE to zset 0 -1", "SORT list STORE to",
    "GEOSEARCHSTORE to geo FROMLONLAT 10 50 BYRADIUS 500 km", "MULTI; SUNIONSTORE to set set2; EXPIRE to 100; EXEC",
    "XREADGROUP GROUP group consumer STREAMS stream >", "SPOP set2 10000000", "ZPOPMIN zset 10000000",
    "ZREMRANGEBYRANK geo 1 -1",
)  # fmt: skip


def places(numbers: range) -> list[bytes]:
    """Return the arguments of GEOADD for some members."""
    triples = (
        (b"%.4f" % (at * 7919 % 20011 / 1000), b"%.4f" % (40 + at % 19997 / 1000), b"%010d" % at) for at in numbers
    )
    return [text for triple in triples for text in triple]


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
        client.call(b"GEOADD", b"geo", *places(numbers))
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
    for line in READS + WRITES:
        yield line, b"".join([encode(*part.encode().split()) for part in line.split("; ")])
    names = [b"%010d" % number for number in range(count)]
    for command in ("MGET", "HMGET hash", "SADD to", "DEL"):
        yield f"{command} and {count:,} names", encode(*command.encode().split(), *names)
    yield f"MSET of {count // 2:,}", encode(b"MSET", *[name for name in names[: count // 2] for _ in range(2)])
    yield f"GEOADD of {count // 3:,}", encode(b"GEOADD", b"to", *places(range(count // 3)))
    steps = [text for at in range(count // 10) for text in (b"INCRBY", b"u8", b"#%d" % at, b"1")]
    yield f"BITFIELD of {count // 10:,}", encode(b"BITFIELD", b"to", *steps)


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


def report_expiry(say: Callable[[str], object], count: int) -> None:
    """Print the table for fields that expire together."""
    say(f"{'':56}{'seconds':>10}" + "".join(f"{args[0].decode() + ' ms':>9}" for args in BESIDE_EXPIRY))
    for per_hash in (count, 10, 1):
        seconds, *waits = measure_expiry(count, per_hash)
        title = f"expiry of {count:,} fields, {per_hash:,} in each hash"
        say(f"{title:56}{seconds:10.2f}" + "".join(f"{wait:9.0f}" for wait in waits))


def report_commands(say: Callable[[str], object], count: int, names: list[Side]) -> None:
    """Print the table of commands."""
    say(f"{'':56}" + "".join(f"{name + ' s':>10}{'PING ms':>9}{'SET ms':>9}" for name in names))
    with ExitStack() as stack:
        servers = [stack.enter_context(make_server(name, "os")) for name in names]
        for server in servers:
            server.start()
            with server.client() as client:
                fill(client, count)
        for title, request in requests(count):
            figures = [measure(server, request) for server in servers]
            say(f"{title:56}" + "".join("{:10.2f}{:9.0f}{:9.0f}".format(*each) for each in figures))


def main(say: Callable[[str], object]) -> int:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--without-redis", action="store_true")
    parser.add_argument("--only-expiry", action="store_true")
    options = parser.parse_args()
    if not options.only_expiry:
        report_commands(say, options.elements, ["redan"] if options.without_redis else ["redis", "redan"])
    report_expiry(say, options.elements)
    return 0


if __name__ == "__main__":
    sys.exit(main(print))
