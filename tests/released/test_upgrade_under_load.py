"""A cluster of a release is upgraded node by node under a job queue and transactions, and its replicas stay equal."""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import redis

from redan.cluster.v1 import cluster_pb2
from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import LEVEL_VARIABLE, REDIS_ERRORS, ClusterNode, ClusterProcesses, store
from tests.harness.oracle import Connection
from tests.harness.process import POLL_S, TIMEOUT_S
from tests.harness.resp2 import encode_command
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, level_of

# The number of jobs to take, and of transactions to commit, between two steps of the upgrade.
PROGRESS = 30


class Load:
    """A producer, a worker and a client with transactions at each node. They reconnect, and repeat no request."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self.sent: list[bytes] = []
        self.pushed: list[bytes] = []
        self.taken: list[bytes] = []
        self.committed: list[bytes] = []
        self.aborted: list[bytes] = []
        self._cluster = cluster
        self._numbers = itertools.count()
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._repeat, args=(step, node), daemon=True)
            for node in cluster.nodes.values()
            for step in (self._push, self._take, self._count)
        ]

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(TIMEOUT_S)
        assert not any(thread.is_alive() for thread in self._threads)

    def wait_for_progress(self) -> None:
        taken, committed = len(self.taken) + PROGRESS, len(self.committed) + PROGRESS
        self._cluster.until(
            lambda: len(self.taken) >= taken and len(self.committed) >= committed, "more jobs and transactions"
        )

    def _repeat(self, step: Callable[[redis.Redis], None], node: ClusterNode) -> None:
        while not self._stopping.wait(POLL_S):
            try:
                with node.client() as client:
                    while not self._stopping.wait(POLL_S):
                        step(client)
            except (*REDIS_ERRORS, KeyError):
                # The node is being replaced; until it listens again, it has no address.
                continue

    def _push(self, client: redis.Redis) -> None:
        job = b"%d" % next(self._numbers)
        self.sent.append(job)
        client.rpush("jobs", job)
        self.pushed.append(job)

    def _take(self, client: redis.Redis) -> None:
        # BLMOVE leaves a record of a job whose reply was lost with the connection.
        if job := client.blmove("jobs", "done", 1):
            self.taken.append(job)

    def _count(self, client: redis.Redis) -> None:
        """Increment a counter by reading and writing it, and append the name of this attempt to a list."""
        attempt = b"%d" % next(self._numbers)
        # Not the pipeline of redis-py, which reports a lost connection as an aborted transaction.
        connection = client.connection_pool.get_connection()

        def send(*words: object) -> object:
            connection.send_command(*words)
            return connection.read_response()

        try:
            send("WATCH", "count")
            count = int(send("GET", "count") or 0)
            send("MULTI")
            send("SET", "count", count + 1)
            send("RPUSH", "counted", attempt)
            (self.aborted if send("EXEC") is None else self.committed).append(attempt)
        finally:
            client.connection_pool.release(connection)


@contextmanager
def clients_that_wait_and_watch(cluster: ClusterProcesses, node: ClusterNode) -> Iterator[None]:
    """Keep a BLPOP and a WATCH open at a node; afterwards serve the first and abort the second."""
    with node.connect() as waiting, node.connect() as watching, node.client() as client:
        worker, watcher = Connection(waiting), Connection(watching)
        worker_id = int(worker.send([[b"CLIENT", b"ID"]])[0][1:])
        waiting.sendall(encode_command([b"BLPOP", b"rare", b"0"]))
        cluster.until(lambda: "b" in client.client_list(client_id=[worker_id])[0]["flags"], "BLPOP to block")
        assert watcher.send([[b"WATCH", b"account"], [b"GET", b"account"]])[0] == b"+OK\r\n"
        cluster.until_all_applied()
        yield
        client.rpush("rare", "job")
        assert worker.receive() == b"*2\r\n$4\r\nrare\r\n$3\r\njob\r\n"
        client.incr("account")
        assert watcher.send([[b"MULTI"], [b"SET", b"overwritten", b"1"], [b"EXEC"]])[-1] == b"*-1\r\n"


def check_digests(cluster: ClusterProcesses) -> None:
    """Assert that the leader finds each follower's digest equal to its own, at an index after the current last one."""
    leader = cluster.leader()
    last_index = leader.status().last_index

    def is_compared() -> bool:
        # Digests are taken only while there are writes.
        with leader.client() as client:
            store(client, "clock", str(time.time()))
        return [peer.digest_index > last_index for peer in leader.status().peers] == [True, True]

    cluster.until(is_compared, "the leader to compare digests")
    assert [peer.digest for peer in leader.status().peers] == [cluster_pb2.DIGEST_STATE_EQUAL] * 2


def check_log(node: ClusterNode) -> None:
    assert [
        line for line in node.events() if line["event"] in ("state_diverged", "command_defect", "defect_found")
    ] == []


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("first", "steps_back"),
    [
        ("leader", False),
        pytest.param("followers", False, marks=pytest.mark.nightly),
        pytest.param("leader", True, marks=pytest.mark.nightly),
    ],
)
@pytest.mark.slow
def test_rolling_upgrade_neither_loses_nor_repeats_queued_jobs_or_transactions(
    first: str, steps_back: bool, tmp_path: Path
) -> None:
    old = released_program(LATEST)
    held = TODAY._replace(level=old.level, environment={**TODAY.environment, LEVEL_VARIABLE: str(old.level)})
    programs = [held, old, TODAY] if steps_back else [TODAY]
    cluster = ClusterProcesses(tmp_path, 3, "--enable-debug-command", "yes")
    for node in cluster.nodes.values():
        old.is_run_by(node)
    with cluster:
        with Load(cluster) as load:
            order = [*cluster.followers(), cluster.leader()]
            if first == "leader":
                order.reverse()
            restarts = [*itertools.product(programs, zip(order, order[1:] + order[:1], strict=True))]
            for program, (node, other) in restarts:
                load.wait_for_progress()
                assert {level_of(member) for member in order} == {old.level}
                with clients_that_wait_and_watch(cluster, other):
                    assert node.stop() == 0
                    check_log(node)
                    node.environment[LEVEL_VARIABLE] = None
                    program.is_run_by(node)
                    node.start()
                    if first == "leader":
                        # This also covers an upgraded leader with old followers.
                        cluster.until_all_applied()
                        cluster.ctl("transfer", node.name, at=node)
                    cluster.until_all_applied()
            cluster.until(lambda: {level_of(node) for node in order} == {NEWEST_LEVEL}, "the newest level")
            load.wait_for_progress()
        check_digests(cluster)
        cluster.until_all_applied()
        digests = set()
        for node in order:
            check_log(node)
            with node.client() as client:
                check_jobs(load, client)
                check_transactions(load, client)
                assert client.mget("account", "overwritten") == [b"%d" % len(restarts), None]
                digests.add(client.execute_command("DEBUG", "DIGEST"))
        assert len(digests) == 1


def check_jobs(load: Load, client: redis.Redis) -> None:
    done, waiting = client.lrange("done", 0, -1), client.lrange("jobs", 0, -1)
    assert repeated(done + waiting) == repeated(load.taken) == []
    assert set(load.pushed) <= {*done, *waiting} <= set(load.sent)
    assert set(load.taken) <= set(done)
    assert client.llen("rare") == 0


def check_transactions(load: Load, client: redis.Redis) -> None:
    counted = client.lrange("counted", 0, -1)
    assert repeated(counted) == []
    assert int(client.get("count")) == len(counted), "an update was lost"
    assert set(load.committed) <= set(counted)
    assert load.aborted
    assert set(load.aborted).isdisjoint(counted)


def repeated(items: list[bytes]) -> list[bytes]:
    return [item for item, count in Counter(items).items() if count > 1]
