"""A cluster with shards as real processes on 127.0.0.1. Each shard is a ``ClusterProcesses`` with a cluster port.

Guarantees: leaving the context leaves no process behind; every wait has a timeout.
Leaves to the caller: checking the results.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from functools import partial
from io import StringIO
from itertools import count
from pathlib import Path

import redis

from kvservice.cli.exit_codes import EXIT_PARTIAL
from kvservice.cli.program import run_command
from kvservice.keyspace.slots import slot_of
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.process import POLL_S, TIMEOUT_S
from tests.released.programs import TODAY, Program

CLUSTER_PORT = ("--cluster-addr", "127.0.0.1:0")
"""Options that give a node a port for Redis Cluster clients."""


class ShardProcesses:
    """Shards 0, 1, … of ``nodes`` members each. If there are several shards, the slots are split evenly at the start.

    With a single shard, sharding stays off until the test calls ``prepare``.
    """

    def __init__(
        self, folder: Path, shards: int = 1, nodes: int = 1, options: Sequence[str] = (), *, program: Program = TODAY
    ) -> None:
        self._program = program
        self.folder = folder
        self.shards: dict[int, ClusterProcesses] = {}
        self._first_count = shards
        self._node_count = nodes
        self._options = (*CLUSTER_PORT, *options)
        self._stack = ExitStack()

    def __enter__(self) -> ShardProcesses:
        with ExitStack() as on_failure:
            on_failure.push(self)
            self.start(0)
            if self._first_count > 1:
                self.prepare()
                self.start(*range(1, self._first_count))
                self.rebalance(self._first_count)
            on_failure.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stack.close()

    def __getitem__(self, number: int) -> ClusterProcesses:
        return self.shards[number]

    def folder_of(self, number: int) -> Path:
        """Return the folder of a shard, which has one for each of its nodes."""
        return self.folder / f"shard-{number}"

    def start(self, *numbers: int) -> None:
        """Start shards, and wait until they are ready.

        Call ``prepare`` before starting any shard other than 0. Such a shard owns no slots until a rebalance.
        """
        for number in numbers:
            options = self._options
            if number:
                home = ",".join(node.peer_address for node in self[0].nodes.values())
                options += ("--shard", str(number), "--home", home)
            shard = self.shards[number] = ClusterProcesses(self.folder_of(number), self._node_count, *options)
            self._stack.callback(shard.kill_all)
            for node in shard.nodes.values():
                self._program.is_run_by(node)
                node.launch()
        for number in numbers:
            self[number].until_settled()

    def nodes(self) -> list[ClusterNode]:
        """Return the running nodes of all shards."""
        return [node for shard in self.shards.values() for node in shard.running()]

    def shard_ctl(self, *arguments: str, at: ClusterNode | None = None) -> str:
        """Run ``redan ctl shard`` in this process; return its output. Raises RuntimeError with its error message."""
        said, complaint = StringIO(), StringIO()
        with redirect_stdout(said), redirect_stderr(complaint):
            code = run_command(["ctl", "shard", *arguments, "--endpoint", (at or self.nodes()[0]).grpc_endpoint])
        # Tests poll the list while shards start or are down.
        if code not in (0, EXIT_PARTIAL):
            raise RuntimeError(complaint.getvalue())
        return said.getvalue()

    def prepare(self) -> None:
        """Run ``redan ctl shard prepare``, and wait until all nodes of shard 0 have the plan."""
        level = self._program.level
        for node in self[0].running():
            self[0].until(partial(node.has_said, "feature_level_reached", feature_level=level), "the level")
        self.shard_ctl("prepare")
        for node in self[0].running():
            wait_for_cluster_port(node)
        self[0].until_all_applied()

    def rebalance(self, shards: int) -> None:
        """Spread the slots over shards 0 to ``shards - 1``, and wait until all their nodes show the same map."""
        self.shard_ctl("rebalance", "--shards", str(shards))
        # Wait until each node's copy of the rebalancing plan is marked as done, because until then its shard refuses
        # FLUSHALL and FUNCTION.
        goal_version = self._listed(self.nodes()[0])["goal_version"]
        for node in [node for number in range(shards) for node in self[number].running()]:
            self[0].until(partial(self._is_done_at, node, goal_version), "every copy of the plan to be done")
        self.until_maps_agree()

    def _listed(self, node: ClusterNode) -> dict:
        return json.loads(self.shard_ctl("list", "-o", "json", at=node))

    def _is_done_at(self, node: ClusterNode, goal_version: int) -> bool:
        listed = self._listed(node)
        return listed["is_done"] and listed["goal_version"] == goal_version

    def until_maps_agree(self) -> None:
        """Wait until every running node names the same master for each slot."""

        def agree() -> bool:
            maps = [[(first, last, master[:3]) for first, last, master, *_ in slots_at(node)] for node in self.nodes()]
            return all(each == maps[0] for each in maps)

        self[0].until(agree, "the same CLUSTER SLOTS on all nodes")

    def owner_of(self, key: str) -> int:
        """Return the shard that owns a key, according to CLUSTER SLOTS on the first running node."""
        return self._owner_in(slots_at(self.nodes()[0]), key)

    def key_on(self, number: int, prefix: str = "key") -> str:
        """Return a key name that hashes to this shard, which must own slots."""
        ranges = slots_at(self.nodes()[0])
        assert any(self._shard_at(master[1]) == number for _first, _last, master, *_ in ranges)
        return next(key for each in count() if self._owner_in(ranges, key := f"{prefix}:{each}") == number)

    def cluster_client(self) -> redis.RedisCluster:
        """Return a cluster client, whose startup node is the first running node."""
        host, port = self.nodes()[0].addresses["cluster"]
        return redis.RedisCluster(host, port, socket_timeout=TIMEOUT_S)

    def _owner_in(self, ranges: list, key: str) -> int:
        slot = slot_of(key.encode())
        return next(self._shard_at(master[1]) for first, last, master, *_ in ranges if first <= slot <= last)

    def _shard_at(self, port: int) -> int:
        return next(
            number
            for number, shard in self.shards.items()
            if any(node.addresses.get("cluster", ("", 0))[1] == port for node in shard.nodes.values())
        )


def wait_for_cluster_port(node: ClusterNode) -> None:
    """Wait until the node listens on its Redis Cluster port, and record that address."""
    deadline = time.monotonic() + TIMEOUT_S
    while "cluster" not in node.addresses:
        assert time.monotonic() < deadline, "the cluster port does not listen"
        time.sleep(POLL_S)
        node.read_addresses()


def cluster_port_client(node: ClusterNode) -> redis.Redis:
    """Return a non-cluster client for a node's cluster port. It does not follow redirections or retry."""
    wait_for_cluster_port(node)
    return redis.Redis(
        *node.addresses["cluster"], socket_timeout=TIMEOUT_S, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0)
    )


def slots_at(node: ClusterNode) -> list:
    """Return a node's reply to CLUSTER SLOTS."""
    with cluster_port_client(node) as client:
        return client.execute_command("CLUSTER", "SLOTS")
