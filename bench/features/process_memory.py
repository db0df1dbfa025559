"""How much a node's process grows with some data, beside Redis 8.8: ``python -m bench.features.process_memory``.

It needs `make bench-tools`. Each row starts both servers empty, and reads their resident memory at rest.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from time import sleep
from typing import Final

from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.resp_client import encode, key_of, value_of
from bench.lib.servers import Redan, Redis, Server

REST_SECONDS: Final = 2.0


def _ten(start: bytes, element: bytes) -> Callable[[int], bytes]:
    """Return the commands that add ten elements each. In ``start`` and ``element``, # stands for their number."""
    return lambda n: b" ".join(
        [start.replace(b"#", b"%d" % n), *[element.replace(b"#", b"%d" % (10 * n + at)) for at in range(10)]]
    )


DATA: Final[dict[str, tuple[int, Callable[[int], bytes]]]] = {
    "strings of 64 bytes": (1_000_000, lambda n: b"SET %b %b" % (key_of(n), value_of(n))),
    "strings of 100 bytes with a TTL": (500_000, lambda n: b"SET key:%d %0100d EX 9999" % (n, n)),
    "hashes of 3 fields": (
        500_000,
        lambda n: b"HSET user:%d name user%d email u%d@x.org age %d" % (n, n, n, n % 90),
    ),
    "hashes with 2 expiring fields": (200_000, lambda n: b"HSETEX s:%d EX 9999 FIELDS 2 a value%d b 1" % (n, n)),
    "lists of 10": (200_000, _ten(b"RPUSH key:#", b"item:#")),
    "sets of 10": (200_000, _ten(b"SADD key:#", b"item:#")),
    "sorted sets of 10": (200_000, _ten(b"ZADD key:#", b"# item:#")),
    "times 10 fields of one hash": (100_000, _ten(b"HSET key", b"item:# value:#")),
    "times 10 elements of one list": (100_000, _ten(b"RPUSH key", b"item:#")),
    "times 10 members of one set": (100_000, _ten(b"SADD key", b"item:#")),
    "times 10 members of one sorted set": (100_000, _ten(b"ZADD key", b"# item:#")),
    "entries of one stream": (1_000_000, lambda n: b"XADD s * f v%d" % n),
}


def memory_of(server: Server, count: int, line_of: Callable[[int], bytes]) -> tuple[int, int]:
    """Start a server and send it commands; return its bytes while it was empty, and by how many it has grown."""
    with server:
        server.start()
        before = server.rss_bytes()
        with server.client() as client:
            client.run_many(count, lambda number: encode(*line_of(number).split()))
        sleep(REST_SECONDS)
        return before, server.rss_bytes() - before


def _row(title: str, theirs: int, ours: int) -> list[Cell]:
    return [title, theirs / 2**20, ours / 2**20, ours / theirs if theirs > 0 else None]


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(prog="python -m bench.features.process_memory", description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the amount of data")
    scale = parser.parse_args().scale
    rows: list[list[Cell]] = []
    for name, (full_count, line_of) in DATA.items():
        count = int(scale * full_count)
        empty, growth = zip(*(memory_of(server("os"), count, line_of) for server in (Redis, Redan)), strict=True)
        if not rows:
            rows.append(_row("The empty process", *empty))
        rows.append(_row(f"{count:,} {name}", *growth))
    print_and_save("process_memory", Table("", ["Data", "Redis, MiB", "Redan, MiB", "Ratio"], rows))


if __name__ == "__main__":
    main()
