"""How long other clients wait while many hash fields expire together: ``python -m bench.features.field_expiry``.

The fields expire in the same millisecond. Meanwhile one client sends PING after PING, one SET after SET of another key,
and two more read and write one of the hashes. On a busy machine the waits have the turns of other processes in them.
"""

from __future__ import annotations

import argparse
from concurrent.futures import Future, ThreadPoolExecutor
from time import perf_counter, sleep, time
from typing import Final

from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import Server, make_server

ELEMENTS_A_CALL: Final = 1000
PING_SECONDS: Final = 0.001
OTHERS: Final = ((b"PING",), (b"SET", b"other", b"value"))
BESIDE_EXPIRY: Final = (*OTHERS, (b"HSET", b"hash:0", b"other", b"value"), (b"HGET", b"hash:0", b"0000000000"))
EXPIRY_SECONDS_MAX: Final = 600


def longest_wait_ms(server: Server, args: tuple[bytes, ...], removed: Future[None]) -> float:
    """Send a command again and again until the fields are removed; return the longest wait."""
    longest_s = 0.0
    with server.client() as other:
        while not removed.done():
            sent_s = perf_counter()
            other.call(*args)
            longest_s = max(longest_s, perf_counter() - sent_s)
            sleep(PING_SECONDS)
    return longest_s * 1000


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


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--fields", type=int, default=1_000_000)
    count = parser.parse_args().fields
    print_and_save("field_expiry", expiry_table(count))


if __name__ == "__main__":
    main()
