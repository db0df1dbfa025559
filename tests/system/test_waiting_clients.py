"""Clients that wait for keys, at real processes: alone, at several nodes, and while nodes are killed."""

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

CALM = ("--fsync", "os", "--election-timeout-ms", "2000")
"""A machine that is busy with other tests brings about no election."""
WAITING = ["blocking_lists.txt", "blocking_sorted_sets.txt", "blocking_streams.txt"]
WORKERS = 4
JOBS = 150


def test_clients_of_one_node_follow_the_scripts(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, "--fsync", "os") as node, ServedClients([node.connect]) as clients:
        for name in [*WAITING, "unblocking.txt"]:
            play(SEVERAL / name, clients)


def test_clients_of_three_nodes_follow_the_scripts(tmp_path: Path) -> None:
    """INFO counts the blocked clients of one node, and HELLO tells of the cluster."""
    with (
        ClusterProcesses(tmp_path, 3, *CALM) as cluster,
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
        """Wait for the next entry behind the last one that it has."""
        [[_, [[entry_id, _]]]] = self._client.xread({"news": self.taken[-1] if self.taken else "$"}, 1, 0)
        return bytes(entry_id)


@pytest.mark.parametrize("victim", ["leader", "follower"])
def test_a_node_is_killed_while_clients_wait_at_all(tmp_path: Path, victim: str) -> None:
    """Each acknowledged job is taken once, by a client that is there."""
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
                # Of a job whose fate is UNKNOWN nothing can be said.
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


def test_all_who_wait_for_news_get_each_entry_once_through_a_death_of_the_leader(tmp_path: Path) -> None:
    """They wait for what comes behind ``$`` while nothing is added, and the leader is killed then."""
    with ClusterProcesses(tmp_path, 3, "--fsync", "os") as cluster:
        killed = cluster.leader()
        living = [node for node in cluster.nodes.values() if node is not killed]
        client, other = (node.client() for node in living)
        client.xadd("news", {"of": "yesterday"})
        readers = [Reader(node) for node in living for _ in range(2)]
        for reader in readers:
            reader.start()
        for each in (client, other):
            cluster.until(lambda each=each: each.info("clients")["blocked_clients"] == 2, "the readers to wait")
        killed.kill()
        for number in range(JOBS):
            # Of an entry whose fate is UNKNOWN the stream tells.
            with suppress(redis.ResponseError):
                client.xadd("news", {"number": number})
        notifications = [entry_id for entry_id, _ in client.xrange("news")][1:]
        assert len(notifications) > JOBS // 2
        cluster.until(lambda: all(len(reader.taken) >= len(notifications) for reader in readers), "all news to be read")
        assert [reader.taken for reader in readers] == [notifications] * len(readers)
        assert not any(reader.error for reader in readers)
        client.close()
        other.close()


def test_a_pop_with_a_request_id_that_waited_at_a_node_that_died_is_repeated_at_another(tmp_path: Path) -> None:
    """The first job is given to the wait of the dead node, or to the repetition if that wait has ended before."""
    request = kv_pb2.ListPopRequest(keys=[b"jobs"], wait={"seconds": 600}, request_id="one")
    with ClusterProcesses(tmp_path, 3, *CALM) as cluster:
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
