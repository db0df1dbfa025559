"""Whether costs and pauses grow with the data: ``python -m bench.waits.growth``.

One node with the default settings is loaded with strings of 64 bytes, takes a snapshot, runs KEYS, and is flushed. That
is done for each number of keys, with and without one hash tag. The load includes the snapshots that it causes.

Guarantees: the processor time is that of the whole node, and includes its answers to the other clients.
Leaves to the caller: a machine that does nothing else, with 4 GiB of memory for ten million keys.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from pathlib import Path
from time import monotonic, sleep
from typing import Final

from bench.lib.baseline import built_baseline
from bench.lib.clusters import RedanCluster
from bench.lib.experiment import Cell, Table, print_and_save, progress
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import cpu_seconds
from bench.waits.other_clients import OtherClients
from bench.waits.servers import Server
from bench.waits.trial import expect

BATCH: Final = 1000
VALUE: Final = b"v" * 64
OK: Final = b"+OK\r\n"
PREFIXES: Final = {"no": b"(jobs)", "yes": b"{jobs}"}
POLL_SECONDS: Final = 0.05
STEP_SECONDS_MAX: Final = 300


def load(client: RespClient, prefix: bytes, keys: int) -> None:
    """Store keys, with two batches on their way so that the node never waits for this process."""
    template = encode(b"SET", prefix + b":" + b"#" * 9, VALUE).replace(b"#" * 9, b"%09d")
    with client.socket.makefile("rb") as replies:
        due = 0
        for first in range(0, keys, BATCH):
            numbers = range(first, min(keys, first + BATCH))
            client.socket.sendall(b"".join([template % number for number in numbers]))
            expect("replies", replies.read(due * len(OK)), due * OK)
            due = len(numbers)
        expect("replies", replies.read(due * len(OK)), due * OK)
    wait_for_zero(client, b"persistence", "rdb_bgsave_in_progress")


def snapshot(client: RespClient) -> None:
    """Take a snapshot."""
    client.call(b"BGSAVE")
    wait_for_zero(client, b"persistence", "rdb_bgsave_in_progress")
    expect("snapshot", client.info(b"persistence")["rdb_last_bgsave_status"], "ok")


def flush(client: RespClient) -> None:
    """Drop all keys, and wait until they are freed."""
    client.call(b"FLUSHALL")
    wait_for_zero(client, b"memory", "lazyfree_pending_objects")


def wait_for_zero(client: RespClient, section: bytes, field: str) -> None:
    """Wait until a field of INFO is 0. Raise RuntimeError if that takes too long."""
    deadline_s = monotonic() + STEP_SECONDS_MAX
    while monotonic() < deadline_s:
        sleep(POLL_SECONDS)
        if client.info(section)[field] == "0":
            return
    raise RuntimeError(f"{field} is not 0 after {STEP_SECONDS_MAX} s")


def measure(keys: int, tag: str, checkout: Path | None) -> list[list[Cell]]:
    """Run the steps on a new node, and return a row for each."""
    rows: list[list[Cell]] = []
    with RedanCluster(1, ("--maxmemory", "0"), checkout) as cluster:
        cluster.start()
        server = Server(cluster.resp_ports, cluster.pids)
        [pid] = server.pids
        steps: dict[str, Callable[[RespClient], object]] = {
            "load": lambda client: load(client, PREFIXES[tag], keys),
            "snapshot": snapshot,
            "KEYS": lambda client: expect("keys", client.call(b"KEYS", b"none*"), []),
            "FLUSHALL": flush,
        }
        for name, step in steps.items():
            server.rest()
            with server.client() as client, OtherClients(server.ports) as others:
                before_s = cpu_seconds(pid)
                step(client)
                seconds, wait_ms = cpu_seconds(pid) - before_s, others.stop()
                server.rest()
                resident_bytes = int(client.info(b"memory")["used_memory_rss"])
            rows.append([keys, tag, name, seconds, wait_ms, resident_bytes >> 20])
            progress(f"{keys:,} keys, tag {tag}, {name}: {seconds:.2f} s, waited {wait_ms:.0f} ms")
    return rows


def main(arguments: list[str]) -> None:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m bench.waits.growth", description=__doc__)
    parser.add_argument("--keys", nargs="+", type=int, default=[10**6, 10**7], help="default: 1000000 10000000")
    parser.add_argument("--checkout", type=Path, help="measure the program of this built checkout instead")
    options = parser.parse_args(arguments)
    checkout = options.checkout and built_baseline(options.checkout)
    rows = [row for keys in options.keys for tag in PREFIXES for row in measure(keys, tag, checkout)]
    head = ["Keys", "One hash tag", "Step", "Processor time (s)", "Longest wait (ms)", "Resident afterwards (MiB)"]
    print_and_save("growth", Table(f"One node{f' of {checkout.name}' if checkout else ''}", head, rows))


if __name__ == "__main__":
    main(sys.argv[1:])
