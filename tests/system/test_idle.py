"""Idle nodes do almost nothing, measured in wake-ups of the thread that runs their event loop, and stay small."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from kvservice.node.memory_budget import PROGRAM_BYTES
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.process import NodeProcess

ALONE_MAX = 10
IN_A_CLUSTER_MAX = 80
"""A second, and twice what was counted: a heartbeat each 100 ms, its answers, and the ends of writes to peers. A tick
each 10 ms would be a hundred more."""
WATCHED_SECONDS = 2.0
WAIT_SECONDS = 60.0


def wakes_of(pid: int) -> int:
    """Return how often the main thread of a process has slept, which runs the event loop."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/task/{pid}/status").read_text().splitlines())
    return int(status["voluntary_ctxt_switches"])


def await_rest(nodes: Sequence[NodeProcess], wakes_max: int) -> None:
    """Watch nodes until each of them has woken up seldom enough for a while."""
    deadline = time.monotonic() + WAIT_SECONDS
    rates = [float(wakes_max + 1)]
    while max(rates) > wakes_max:
        assert time.monotonic() < deadline, f"wake-ups a second: {rates}"
        before, began = [wakes_of(node.pid) for node in nodes], time.monotonic()
        time.sleep(WATCHED_SECONDS)
        passed = time.monotonic() - began
        rates = [(wakes_of(node.pid) - wakes) / passed for node, wakes in zip(nodes, before, strict=True)]


def test_idle_single_node_rarely_wakes_up_and_still_serves_and_expires_keys(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node, node.client() as client:
        client.set("key", "value", px=60_000)
        await_rest([node], ALONE_MAX)
        assert client.get("key") == b"value"
        client.set("key", "value", px=100)
        deadline = time.monotonic() + WAIT_SECONDS
        while client.dbsize():
            assert time.monotonic() < deadline
            time.sleep(0.01)


@pytest.mark.parametrize("read_mode", ["linearizable", "lease"])
def test_idle_cluster_nodes_rarely_wake_up_and_still_detect_leader_failure(tmp_path: Path, read_mode: str) -> None:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT, "--read-mode", read_mode) as cluster:
        leader = cluster.leader()
        await_rest(cluster.running(), IN_A_CLUSTER_MAX)
        leader.kill()
        with cluster.leader().client() as client:
            assert client.set("key", "value"), "those who slept have missed their leader"


def test_node_without_data_fits_into_what_the_memory_budget_allows_for_the_program(tmp_path: Path) -> None:
    node = NodeProcess(tmp_path)
    # A forked node would share the pages of its parent.
    node.environment |= {"TEST_FORK_NODES": "no"}
    with node, node.client() as client:
        assert client.eval("return 1", 0) == 1
        assert node.resident_bytes <= PROGRAM_BYTES
