"""How much a node's process grows with some data, beside Redis 8.8: ``python -m bench.features.process_memory``.

It needs `make bench-tools`. Each row starts both servers empty, and reads their resident memory at rest.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from time import sleep
from typing import Final

from bench.lib.report import TOOLS
from bench.lib.resp_client import encode
from bench.lib.servers import Redan, Redis, Server

REST_SECONDS: Final = 2.0
DATA: Final[dict[str, tuple[int, Callable[[int], bytes]]]] = {
    "strings of 100 bytes with a TTL": (500_000, lambda n: b"SET key:%d %0100d EX 9999" % (n, n)),
    "hashes of 3 fields": (
        2_000_000,
        lambda n: b"HSET user:%d name user%d email u%d@x.org age %d" % (n, n, n, n % 90),
    ),
    "hashes with 2 expiring fields": (200_000, lambda n: b"HSETEX s:%d EX 9999 FIELDS 2 a value%d b 1" % (n, n)),
    "entries of one stream": (1_000_000, lambda n: b"XADD s * f v%d" % n),
}


def growth_of(server: Server, count: int, line_of: Callable[[int], bytes]) -> int:
    """Start a server, send it commands, and return by how many bytes it has grown."""
    with server:
        server.start()
        before = server.rss_bytes()
        with server.client() as client:
            client.run_many(count, lambda number: encode(*line_of(number).split()))
        sleep(REST_SECONDS)
        return server.rss_bytes() - before


def main() -> None:
    """Print a table."""
    argparse.ArgumentParser(prog="python -m bench.features.process_memory", description=__doc__).parse_args()
    print(f"{'bytes each':44}{'Redis':>8}{'Redan':>8}{'ratio':>7}")
    for name, (count, line_of) in DATA.items():
        theirs = growth_of(Redis("os", program=TOOLS / "redis" / "bin" / "redis-server"), count, line_of)
        ours = growth_of(Redan("os"), count, line_of)
        print(f"{f'{count:,} {name}':44}{theirs / count:8.1f}{ours / count:8.1f}{ours / theirs:7.2f}", flush=True)


if __name__ == "__main__":
    main()
