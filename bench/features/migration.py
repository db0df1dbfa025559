"""`redan import` of a million keys, beside the time that redis-server takes to load the same file.

Run: python -m bench.features.migration [--keys N] [--rounds N] [--kinds strings expiring hashes]

Both times count from the start of a process: until redis-server answers, and until `redan import` has ended. Redan is
one running node that syncs its log, with automatic snapshots off. Redis only reads.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from hashlib import sha256
from os import wait4
from statistics import median
from time import perf_counter
from typing import Final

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


def timed(node: Redan, name: str, *arguments: str) -> dict[str, float]:
    """Run a command of `redan`; return what it and the node have used."""
    command = [sys.executable, "-m", "kvservice", name, *arguments, "--endpoint", f"127.0.0.1:{node.grpc_port}"]
    started_s, node_s = perf_counter(), node.cpu_seconds()
    with subprocess.Popen(command, cwd=ROOT) as process:
        _pid, status, usage = wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"redan {name} has failed")
    return {
        f"{name}, s": perf_counter() - started_s,
        f"{name}, CPU s of the command": usage.ru_utime + usage.ru_stime,
        f"{name}, CPU s of the node": node.cpu_seconds() - node_s,
        f"{name}, peak MiB of the command": usage.ru_maxrss / 1024,
        f"{name}, MiB of the node after it": node.rss_bytes() / 2**20,
    }


def one_round(redis: Redis, keys: int) -> dict[str, float]:
    """Load the file of a stopped redis-server on both sides, and export it again."""
    figures = {"redis-server, s": redis.start(keys=keys), "redis-server, CPU s": redis.cpu_seconds()}
    figures["redis-server, MiB"] = redis.rss_bytes() / 2**20
    redis.kill()
    with Redan("always") as node:
        node.start()
        figures |= timed(node, "import", str(redis.folder / "dump.rdb"))
        with node.client() as client:
            assert client.call(b"DBSIZE") == keys
        figures |= timed(node, "export", "--rdb", str(node.folder / "dump.rdb"))
    return figures | {"import / redis-server": figures["import, s"] / figures["redis-server, s"]}


def main() -> None:
    """Measure and print medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=list(KINDS))
    plan = parser.parse_args()
    for kind in plan.kinds:
        measured: dict[str, list[float]] = defaultdict(list)
        with Redis("os") as redis:
            redis.start()
            with redis.client() as client:
                client.run_many(plan.keys, KINDS[kind])
            redis.stop()
            for _ in range(plan.rounds):
                for name, figure in one_round(redis, plan.keys).items():
                    measured[name].append(figure)
        print(f"{plan.keys:,} keys, {kind}; medians of {plan.rounds} rounds")
        for name, figures in measured.items():
            print(f"  {name:36}{median(figures):8.2f}")


if __name__ == "__main__":
    main()
