"""Backup and restore of a million keys, beside the time that redis-server takes to load its own file of the same keys.

    python -m bench.features.backup [--keys N] [--rounds N]

Each time is that of a whole process, from its start: redis-server and the restored node until they answer PING, the
commands until they end. The target is a local directory, and all files are in the page cache. The processor time of the
backup includes what the node spends on it. Times are medians of the rounds, memory is the greatest.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Final, NamedTuple

from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.report import ROOT
from bench.lib.servers import Redan, Redis, Server

LOAD: Final = "redis-server loads its RDB file"


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_bytes: int


def run(*arguments: object) -> Cost:
    started = perf_counter()
    command = [sys.executable, "-m", "kvservice", *map(str, arguments)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"redan {arguments[0]} has failed")
    return Cost(perf_counter() - started, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024)


def peak_bytes(server: Server) -> int:
    return int(Path(f"/proc/{server.pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024


def start(server: Server, keys: int) -> Cost:
    cost = Cost(server.start(keys=keys), server.cpu_seconds(), peak_bytes(server))
    server.kill()
    return cost


def one_round(redis: Redis, node: Redan, keys: int) -> dict[str, Cost]:
    target = node.folder / "target"
    shutil.rmtree(target, ignore_errors=True)
    load = start(redis, keys)
    before = node.cpu_seconds()
    backup = run("backup", target, "--endpoint", f"127.0.0.1:{node.grpc_port}")
    backup = backup._replace(cpu_seconds=backup.cpu_seconds + node.cpu_seconds() - before)
    with Redan("os") as new:
        restore = run("restore", target, "--data-dir", new.folder / "data")
        served = start(new, keys)
    both = Cost(restore.seconds + served.seconds, restore.cpu_seconds + served.cpu_seconds, served.peak_bytes)
    return {LOAD: load, "redan backup": backup, "redan restore": restore, "redan restore, then the node's start": both}


def main() -> None:
    parser = argparse.ArgumentParser(description="Backup and restore beside a start of redis-server.")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    costs: dict[str, list[Cost]] = defaultdict(list)
    with Redis("os") as redis, Redan("os") as node:
        for server in (redis, node):
            server.start()
            with server.client() as client:
                client.fill(options.keys)
        redis.stop()
        for _ in range(options.rounds):
            for name, cost in one_round(redis, node, options.keys).items():
                costs[name].append(cost)
    base = median(cost.seconds for cost in costs[LOAD])
    rows: list[list[Cell]] = []
    for name, rounds in costs.items():
        seconds, cpu_seconds, peaks = zip(*rounds, strict=True)
        rows.append([name, median(seconds), median(seconds) / base, median(cpu_seconds), max(peaks) / 2**20])
    print_and_save("backup", Table("", ["Step", "Seconds", "Ratio", "Processor, s", "Peak, MiB"], rows))


if __name__ == "__main__":
    main()
