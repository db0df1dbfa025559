"""A cluster is upgraded node by node while clients update indexed documents as fast as it takes them."""

from __future__ import annotations

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness.cluster_processes import REDIS_ERRORS, ClusterNode, ClusterProcesses
from tests.harness.process import POLL_S, TIMEOUT_S
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST
from tests.released.test_upgrade_under_load import check_digests, check_log

CLIENTS_PER_NODE = 3
PIPELINE = 100
UPDATES_PER_STAGE = 6_000
INDEX = "FT.CREATE items ON JSON SCHEMA $.count AS count NUMERIC $.tags[*] AS tags TAG $.text AS text TEXT"
DOCUMENT = json.dumps({"count": 0, "tags": ["red", "large"], "text": "boats are waiting in the harbour " * 5})


class Updater:
    """Increments its own documents through one node, and repeats no request."""

    def __init__(self, node: ClusterNode, number: int) -> None:
        self.node = node
        self.keys = [f"{node.name}:{number}:{place}" for place in range(PIPELINE)]
        self.pipelines_sent = self.acknowledged = 0
        self.counts: Counter[str] = Counter()
        """The last acknowledged count of each document."""

    def run(self, stopping: Event, paused: Event) -> None:
        options = {"retry": Retry(NoBackoff(), 0), "socket_timeout": TIMEOUT_S, "protocol": 2}
        while not stopping.wait(POLL_S):
            if paused.is_set():
                continue
            # A node that is being replaced has no address until it listens again.
            with suppress(*REDIS_ERRORS, KeyError), redis.Redis(*self.node.addresses["resp"], **options) as client:
                client.ping()
                while not (stopping.is_set() or paused.is_set()):
                    self._update(client)

    def _update(self, client: redis.Redis) -> None:
        pipeline = client.pipeline(transaction=False)
        for key in self.keys:
            pipeline.execute_command("JSON.NUMINCRBY", key, ".count", 1)
        self.pipelines_sent += 1
        for key, reply in zip(self.keys, pipeline.execute(raise_on_error=False), strict=True):
            if not isinstance(reply, Exception):
                assert int(reply) > self.counts[key], f"an acknowledged update of {key} was lost"
                self.counts[key] = int(reply)
                self.acknowledged += 1

    def check(self, client: redis.Redis) -> None:
        for key, count in zip(self.keys, client.execute_command("JSON.MGET", *self.keys, ".count"), strict=True):
            assert self.counts[key] <= int(count) <= self.pipelines_sent, key


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("first", ["followers", "leader"])
def test_saturating_document_updates_go_on_at_each_stage_of_an_upgrade_and_none_is_lost(
    first: str, tmp_path: Path
) -> None:
    cluster, stopping, paused = ClusterProcesses(tmp_path, 3), Event(), Event()
    for node in cluster.nodes.values():
        released_program(LATEST).is_run_by(node)
    updaters = [Updater(node, number) for node in cluster.nodes.values() for number in range(CLIENTS_PER_NODE)]

    def wait_for_updates(stage: str) -> None:
        goal = sum(each.acknowledged for each in updaters) + UPDATES_PER_STAGE
        cluster.until(lambda: sum(each.acknowledged for each in updaters) >= goal, f"updates {stage}")

    with cluster, ThreadPoolExecutor(len(updaters)) as threads:
        order = [*cluster.followers(), cluster.leader()]
        with order[-1].client() as client:
            client.execute_command(*INDEX.split())
            for each in updaters:
                client.execute_command("JSON.MSET", *[word for key in each.keys for word in (key, "$", DOCUMENT)])
        running = [threads.submit(each.run, stopping, paused) for each in updaters]
        try:
            wait_for_updates("before the upgrade")
            for node in order[::-1] if first == "leader" else order:
                assert node.stop() == 0
                check_log(node)
                wait_for_updates(f"while {node.name} is down")
                TODAY.is_run_by(node)
                node.launch()
                node.wait_for_events("peer_connected")
                wait_for_updates(f"while {node.name} catches up")
                # One follower that is behind slows nobody, so it may never catch up with a saturated leader.
                paused.set()
                node.wait_until_ready()
                cluster.until_all_applied()
                if first == "leader":
                    cluster.ctl("transfer", node.name, at=node)
                paused.clear()
                wait_for_updates(f"after the upgrade of {node.name}")
        finally:
            stopping.set()
            for task in running:
                task.result()
        cluster.until_all_applied()
        check_digests(cluster)
        for node in order:
            check_log(node)
            node.wait_until_ready()
            with node.client() as client:
                for each in updaters:
                    each.check(client)
