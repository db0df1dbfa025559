"""`redan import` of a million keys, beside the time that redis-server takes to load the same file.

Run: python -m bench.features.migration [--quick] [--keys N] [--rounds N] [--kinds strings expiring hashes]

Both times count from the start of a process: until redis-server answers, and until `redan import` has ended. Redan is
one running node that syncs its log, with automatic snapshots off. Redis only reads.

A second table is about following a server. Half of its first keys expire. The downtime lasts from CLIENT PAUSE on the
source until the import has ended and the node has taken a write. The processor time of a replayed SET is that of the
importer and the node together, and is compared with the node's for the same SETs in pipelines of 1,000.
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

from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.report import ROOT
from bench.lib.resp_client import encode, key_of
from bench.lib.servers import Redan, Redis, cpu_seconds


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


def following_round(keys: int) -> tuple[float, ...]:
    """Follow a redis-server, replay as many SETs as it has keys, and switch; return the cells of a row."""

    def written(number: int) -> bytes:
        return encode(b"SET", b"new:%d" % number, text_of(number))

    with Redis("os", ["--client-output-buffer-limit", "replica 0 0 0"]) as redis, Redan("always") as node:
        redis.start()
        node.start()
        with redis.client() as source, node.client() as client:
            before_s = node.cpu_seconds()
            client.run_many(keys, written, batch=1000)
            direct_s = node.cpu_seconds() - before_s
            client.call(b"FLUSHALL")
            source.run_many(keys, lambda number: KINDS["expiring" if number % 2 else "strings"](number))
            command = [sys.executable, "-m", "kvservice", "import", f"redis://127.0.0.1:{redis.port}"]
            command += ["--endpoint", f"127.0.0.1:{node.grpc_port}"]
            with subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE, text=True) as importer:
                try:
                    assert importer.stderr is not None
                    if not any("in sync" in line for line in importer.stderr):
                        raise RuntimeError("redan import has failed")
                    before_s = node.cpu_seconds() + cpu_seconds(importer.pid)
                    source.run_many(keys, written, batch=1000)
                    while not source.call(b"WAIT", b"1", b"1000") and importer.poll() is None:
                        pass
                    replayed_s = node.cpu_seconds() + cpu_seconds(importer.pid) - before_s
                    started_s = perf_counter()
                    source.call(b"CLIENT", b"PAUSE", b"600000", b"WRITE")
                    importer.terminate()
                    if importer.wait(600):
                        raise RuntimeError(f"redan import has failed: {importer.stderr.read()}")
                finally:
                    importer.kill()
            client.call(b"SET", b"first", b"write")
            downtime_s = perf_counter() - started_s
            assert client.call(b"DBSIZE") == 2 * keys + 1
    return downtime_s, 1e6 * direct_s / keys, 1e6 * replayed_s / keys, replayed_s / direct_s


def main() -> None:
    """Measure and print medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS))
    parser.add_argument("--quick", action="store_true", help="one round with 200,000 keys")
    plan = parser.parse_args()
    if plan.quick:
        plan.keys, plan.rounds = 200_000, 1
    rows: list[list[Cell]] = []
    for kind in plan.kinds:
        with Redis("os") as redis:
            redis.start()
            with redis.client() as client:
                client.run_many(plan.keys, KINDS[kind])
            redis.stop()
            rounds = [one_round(redis, plan.keys) for _ in range(plan.rounds)]
        rows.append([kind, *map(median, zip(*rounds, strict=True))])
    following = [following_round(plan.keys) for _ in range(plan.rounds)]
    print_and_save(
        "migration",
        Table("", ["Keys", "Redis, s", "Import, s", "Ratio", "Importer, MiB", "Export, s"], rows),
        Table(
            "Following a server",
            ["Downtime, s", "SET of a client, µs", "Replayed SET, µs", "Ratio"],
            [[*map(median, zip(*following, strict=True))]],
        ),
    )


if __name__ == "__main__":
    main()
