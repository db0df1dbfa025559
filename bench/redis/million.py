"""A million keys: how long a snapshot leaves clients waiting, and how long a start takes.

Both servers fill without waiting for the disk. Redis finds its log in the page cache, which outlives a kill; Redan
reads segments that were full from the disk.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final
from urllib.request import urlopen

from bench.lib.comparison import Figures
from bench.lib.report import ROOT
from bench.lib.servers import Redan, Redis, Server, Side, in_turn, make_server

PROBE_SECONDS_MAX: Final = 120.0
LAG_METRIC: Final = "redan_event_loop_lag_seconds_bucket"


@dataclass
class MillionPlan:
    """How many keys and rounds."""

    rounds: int
    keys: int = 1_000_000
    control_seconds: float = 2.0


def measure_stalls(plan: MillionPlan, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure the latency of a client during a snapshot, and without one."""
    for round_number in range(plan.rounds):
        for side in in_turn(round_number):
            with make_server(side, "os") as server:
                _start_and_fill(server, plan.keys)
                _stall(plan, server, figures)
            say(f"round {round_number + 1}: {side}")


def measure_starts(plan: MillionPlan, figures: Figures, say: Callable[[str], None]) -> None:
    """Measure restarts without keys, from a snapshot and from the log. Every round reads the same data."""
    for name, keys, is_from_log in (
        ("Without keys", 0, False),
        (f"{plan.keys:,} keys from a snapshot", plan.keys, False),
        (f"{plan.keys:,} keys from the log, after kill -9", plan.keys, True),
    ):
        # Redis may put off a write of its log while a sync runs; with "appendfsync no" it never does.
        with Redis("interval", ["--appendfsync", "no"]) if is_from_log else Redis("os") as redis, Redan("os") as redan:
            servers: dict[Side, Server] = {"redis": redis, "redan": redan}
            for server in servers.values():
                _start_and_fill(server, keys)
                if is_from_log:
                    server.kill()
                else:
                    server.stop()
            for round_number in range(plan.rounds):
                for side in in_turn(round_number):
                    seconds = servers[side].start(keys=keys)
                    servers[side].kill()
                    figures.add(side, seconds, section="start", name=name, unit="s")
                    say(f"round {round_number + 1}: {side:5} {name}: {seconds:.2f} s")


def _start_and_fill(server: Server, keys: int) -> None:
    server.start()
    with server.client() as client:
        client.fill(keys)


def _stall(plan: MillionPlan, server: Server, figures: Figures) -> None:
    before = _lag_buckets(server)
    found = probed(server.port, plan.control_seconds, plan.keys)
    keys = f"{plan.keys:,} keys"
    for name, part, field in (
        (f"Longest wait while {keys} are saved", "snapshot", "max_ms"),
        (f"99.9th percentile while {keys} are saved", "snapshot", "p999_ms"),
        (f"99th percentile while {keys} are saved", "snapshot", "p99_ms"),
        ("Longest wait without a snapshot (control)", "control", "max_ms"),
        ("99th percentile without a snapshot (control)", "control", "p99_ms"),
    ):
        figures.add(server.side, found[part][field], section="stall", name=name, unit="ms")
    name = f"A snapshot of {keys}, under this load"
    figures.add(server.side, found["snapshot_seconds"], section="stall", name=name, unit="s")
    if before is not None and (after := _lag_buckets(server)) is not None:
        lag_ms = largest_new_bucket(before, after) * 1e3
        name = "The node's own event-loop lag, upper bound of the largest sample"
        figures.add(server.side, lag_ms, section="stall", name=name, unit="ms")


def probed(port: int, control_seconds: float, keys: int) -> dict[str, Any]:
    """Run a probe in a process of its own; return what it prints."""
    command = [sys.executable, "-m", "bench.redis.probe", str(port), str(control_seconds), str(keys)]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=PROBE_SECONDS_MAX, check=False)
    if ran.returncode:
        raise RuntimeError(f"the probe failed:\n{ran.stderr[-2000:]}")
    found: dict[str, Any] = json.loads(ran.stdout)
    return found


def _lag_buckets(server: Server) -> dict[float, float] | None:
    """Return the cumulated buckets of the event-loop lag, by upper bound in seconds; None for redis-server."""
    if not isinstance(server, Redan):
        return None
    with urlopen(f"http://127.0.0.1:{server.admin_port}/metrics", timeout=10) as response:
        text = response.read().decode()
    buckets: dict[float, float] = {}
    for line in text.splitlines():
        if line.startswith(LAG_METRIC):
            labels, _, count = line.rpartition(" ")
            buckets[float(labels.split('le="')[1].split('"')[0])] = float(count)
    return buckets


def largest_new_bucket(before: dict[float, float], after: dict[float, float]) -> float:
    """Return the upper bound of the highest bucket that has grown; 0 if none has."""
    largest, below = 0.0, 0.0
    for bound in sorted(after):
        grown = after[bound] - before.get(bound, 0.0)
        if grown > below:
            largest = bound
        below = grown
    return largest
