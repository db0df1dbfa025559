"""Blocked clients on real processes: on one node, on several nodes, and while nodes are killed."""

from __future__ import annotations

import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path

import grpc
import pytest
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import REDIS_ERRORS, ClusterNode, ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.served_clients import ServedClients
from tests.harness.several_clients import SEVERAL, play

WITHOUT_SYNCS = ("--fsync", "os")
WAITING = ["blocking_lists.txt", "blocking_sorted_sets.txt", "blocking_streams.txt"]
WORKERS = 4
JOBS = 150
HOUR_MS = 3_600_000


@pytest.mark.nightly
def test_blocking_command_scenarios_pass_on_single_node(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node, ServedClients([node.connect]) as clients:
        for name in [*WAITING, "unblocking.txt"]:
            play(SEVERAL / name, clients)


def test_blocking_command_scenarios_pass_across_three_nodes(tmp_path: Path) -> None:
    """INFO and HELLO are left out: INFO counts only one node's blocked clients, and HELLO describes the cluster."""
    with (
        ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster,
        ServedClients([node.connect for node in cluster.nodes.values()]) as clients,
    ):
        for name in WAITING:
            play(SEVERAL / name, clients, without=("INFO", "HELLO"))


class Worker(threading.Thread):
    """Takes jobs at one node until it is gone."""

    def __init__(self, node: ClusterNode) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.taken: list[bytes] = []
        self.error = ""
        self._client = redis.Redis(host="127.0.0.1", port=node.addresses["resp"][1], socket_timeout=60)

    def take(self) -> bytes:
        """Wait for the next job."""
        job: list[bytes] = self._client.blpop(["jobs"], 0)
        return job[1]

    def run(self) -> None:
        """Take jobs."""
        try:
            while True:
                self.taken.append(self.take())
        except REDIS_ERRORS as error:
            self.error = str(error)
        finally:
            self._client.close()


class Reader(Worker):
    """Reads what is new in a stream, one entry after the other."""

    def take(self) -> bytes:
        """Wait for the entry after the last one that was read."""
        [[_, [[entry_id, _]]]] = self._client.xread({"news": self.taken[-1] if self.taken else "$"}, 1, HOUR_MS)
        return bytes(entry_id)


@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_blpop_delivers_each_job_once_when_node_with_blocked_clients_is_killed(tmp_path: Path, victim: str) -> None:
    """Each acknowledged job is taken exactly once, by a client that is still connected."""
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        killed = cluster.leader() if victim == "leader" else cluster.followers()[0]
        living = [node for node in cluster.nodes.values() if node is not killed]
        workers = [Worker(node) for node in cluster.nodes.values() for _ in range(WORKERS)]
        for worker in workers:
            worker.start()
        client = living[0].client()
        known: set[bytes] = set()

        def push(start: int) -> None:
            for number in range(start, start + JOBS):
                # A push that fails with UNKNOWN may or may not have been applied, so it is not checked.
                with suppress(redis.ResponseError):
                    client.rpush("jobs", number)
                    known.add(b"%d" % number)

        def taken() -> Counter[bytes]:
            return Counter(job for worker in workers for job in worker.taken)

        push(0)
        cluster.until(lambda: taken().keys() >= known, "the first jobs to be taken")
        killed.kill()
        push(JOBS)
        cluster.until(lambda: taken().keys() >= known, "all jobs to be taken")
        assert max(taken().values()) == 1
        assert {worker.node for worker in workers if worker.error} <= {killed}, "a failover is a pause"
        client.close()


def test_blocked_xread_clients_receive_each_entry_once_across_failover(tmp_path: Path) -> None:
    """The leader is killed while the readers are blocked on ``$`` and nothing has been added yet."""
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        killed = cluster.leader()
        living = [node for node in cluster.nodes.values() if node is not killed]
        client, other = (node.client() for node in living)
        client.xadd("news", {"of": "yesterday"})
        readers = [Reader(node) for node in living for _ in range(2)]
        for reader in readers:
            reader.start()
        # blocked_clients also counts a reader whose $ is not resolved yet. This field counts it once it is in the log.
        for each in (client, other):
            cluster.until(lambda each=each: each.info("clients")["clients_in_timeout_table"] == 2, "waiting readers")
        killed.kill()
        for number in range(JOBS):
            # The stream shows whether an UNKNOWN write was applied.
            with suppress(redis.ResponseError):
                client.xadd("news", {"number": number})
        notifications = [entry_id for entry_id, _ in client.xrange("news")][1:]
        assert len(notifications) > JOBS // 2
        cluster.until(lambda: all(len(reader.taken) >= len(notifications) for reader in readers), "all news to be read")
        assert [reader.taken for reader in readers] == [notifications] * len(readers)
        assert not any(reader.error for reader in readers)
        client.close()
        other.close()


def test_blocking_pop_with_idempotency_key_pops_once_when_retried_after_its_node_dies(tmp_path: Path) -> None:
    """The first job is given to the wait of the dead node, or to the repetition if that wait has ended before."""
    request = kv_pb2.ListPopRequest(keys=[b"jobs"], wait={"seconds": 600}, request_id="one")
    with ClusterProcesses(tmp_path, 3, *WITHOUT_SYNCS) as cluster:
        killed, living = cluster.followers()
        with (
            grpc.insecure_channel(killed.grpc_endpoint) as first,
            grpc.insecure_channel(living.grpc_endpoint) as second,
            cluster.leader().client() as leader,
        ):
            lost = kv_pb2_grpc.KVServiceStub(first).ListPop.future(request, wait_for_ready=True)
            cluster.until(lambda: "cmdstat_blmpop" in killed.client().info("commandstats"), "the pop to wait")
            killed.kill()
            leader.rpush("jobs", 1, 2)
            assert lost.exception(60) is not None
            stub = kv_pb2_grpc.KVServiceStub(second)
            assert [stub.ListPop(request, timeout=60).values for _ in range(2)] == [[b"1"], [b"1"]]
            assert leader.lrange("jobs", 0, -1) == [b"2"]
