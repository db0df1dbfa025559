"""`redan import` of a million keys, beside the time that redis-server takes to load the same file.

Run: python -m bench.features.migration [--keys N] [--rounds N] [--kinds strings expiring hashes]

Both times count from the start of a process: until redis-server answers, and until `redan import` has ended. Redan is
one running node that syncs its log, with automatic snapshots off. Redis only reads.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Callable
from hashlib import sha256
from os import wait4
from statistics import median
from time import perf_counter
from typing import Final

from bench.lib.experiment import Cell, Table, publish
from bench.lib.report import ROOT
from bench.lib.resp_client import encode, key_of
from bench.lib.servers import Redan, Redis


def text_of(number: int) -> bytes:
    """Return 64 bytes that differ for each key."""
    return sha256(b"%d" % number).hexdigest().encode()


KINDS: Final[dict[str, Callable[[int], bytes]]] = {
    "strings": lambda number: encode(b"SET", key_of(number), text_of(number)),
    "expiring": lambda number: encode(b"SET", key_of(number), text_of(number), b"EX", b"%d" % (9000 + number % 86400)),
    "hashes": lambda number: encode(b"HSET", key_of(number), b"id", b"%d" % number, b"token", text_of(number)),
}


def timed(node: Redan, name: str, *arguments: str) -> tuple[float, float]:
    """Run a command of `redan`; return its seconds and its peak memory in MiB."""
    command = [sys.executable, "-m", "kvservice", name, *arguments, "--endpoint", f"127.0.0.1:{node.grpc_port}"]
    started_s = perf_counter()
    with subprocess.Popen(command, cwd=ROOT) as process:
        _pid, status, usage = wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"redan {name} has failed")
    return perf_counter() - started_s, usage.ru_maxrss / 1024


def one_round(redis: Redis, keys: int) -> tuple[float, ...]:
    """Load the file of a stopped redis-server on both sides, and export it again; return the cells of a row."""
    load_s = redis.start(keys=keys)
    redis.kill()
    with Redan("always") as node:
        node.start()
        import_s, import_mib = timed(node, "import", str(redis.folder / "dump.rdb"))
        with node.client() as client:
            assert client.call(b"DBSIZE") == keys
        export_s, _mib = timed(node, "export", "--rdb", str(node.folder / "dump.rdb"))
    return load_s, import_s, import_s / load_s, import_mib, export_s


def main() -> None:
    """Measure and print medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS))
    plan = parser.parse_args()
    rows: list[list[Cell]] = []
    for kind in plan.kinds:
        with Redis("os") as redis:
            redis.start()
            with redis.client() as client:
                client.run_many(plan.keys, KINDS[kind])
            redis.stop()
            rounds = [one_round(redis, plan.keys) for _ in range(plan.rounds)]
        rows.append([kind, *map(median, zip(*rounds, strict=True))])
    publish("migration", Table("", ["Keys", "Redis, s", "Import, s", "Ratio", "Importer, MiB", "Export, s"], rows))


if __name__ == "__main__":
    main()
