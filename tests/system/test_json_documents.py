"""JSON documents on real nodes: through every API and a crash, and at their limits."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import redis

from kvservice.documents.limits import DOCUMENT_BYTES_MAX, VALUES_MAX
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.process import NodeProcess


def client_of(node: NodeProcess, protocol: int = 2) -> redis.Redis:
    return redis.Redis(*node.addresses["resp"], protocol=protocol, socket_timeout=120)


def test_documents_are_served_by_a_follower_and_survive_a_snapshot_and_a_crash(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--enable-debug-command", "yes") as cluster:
        node = cluster.followers()[0]
        with client_of(node) as two, client_of(node, 3) as three:
            cluster.until(lambda: len(two.module_list()) == 2, "the newest feature level")
            assert [module["name"] for module in two.info("modules")["modules"]] == ["ReJSON", "search"]
            two.execute_command("JSON.SET", "k", "$", '{"n": 1}')
            two.execute_command("JSON.SET", "long", "$", str([0] * 30_000))
            two.save()
            assert two.execute_command("JSON.NUMINCRBY", "k", "$.n", 1) == b"[2]"
            assert three.execute_command("JSON.NUMINCRBY", "k", "$.*", 1) == [3]
            assert three.execute_command("JSON.NUMINCRBY", "long", "$.*", 1) == [1] * 30_000
            assert three.execute_command("JSON.TYPE", "long", "$.*") == [[b"integer"] * 30_000]
            assert two.memory_usage("long") > 60_000
            digest = two.execute_command("DEBUG", "DIGEST")
        shown = httpx.get("http://{}:{}/v1/key?key=k".format(*node.addresses["admin"])).json()
        assert (shown["type"], shown["value"]) == ("ReJSON-RL", '{"n":3}')
        assert '{"n":3}' in str(cluster.ctl("show", "k"))
        node.kill()
        node.start()
        with client_of(node) as client:
            assert client.execute_command("DEBUG", "DIGEST") == digest
        assert not any(each.has_said("state_diverged") for each in cluster.running())


def test_pipelined_json_writes_with_many_matches_stay_near_maxmemory(tmp_path):
    with NodeProcess(tmp_path, "--maxmemory", "20mb") as node, client_of(node) as client:
        pipeline = client.pipeline(transaction=False)
        for number in range(30):
            client.execute_command("JSON.SET", number, "$", str([0] * 5000))
            pipeline.execute_command("JSON.SET", number, "$[*]", '"' + "x" * 500 + '"')
        replies = pipeline.execute(raise_on_error=False)
        assert 0 < replies.count(b"OK") <= 10


@pytest.mark.nightly
@pytest.mark.timeout(600)
def test_continuous_writes_of_the_largest_documents_cause_no_election(tmp_path):
    count = VALUES_MAX // 2 - 2
    texts = [
        b"{%b}" % b",".join(b'"%020d":"%041d"' % (number, number) for number in range(count)),
        b"[%b]" % b",".join([b"4.9406564584124654417656879e-324"] * (2 * count)),
        b"[%b]" % b",".join([b'{"id":1,"name":"%0148d"}' % 0] * (VALUES_MAX // 5 - 1)),
    ]
    assert all(0.95 < len(text) / DOCUMENT_BYTES_MAX <= 1 for text in texts)

    def write(node: NodeProcess) -> None:
        with client_of(node) as client:
            for text in texts:
                assert client.execute_command("JSON.SET", "k", "$", text) == b"OK"
                client.execute_command("JSON.SET", "k", "$.a", "1")

    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster, ThreadPoolExecutor(2) as pool:
        term = cluster.leader().status().term
        follower = cluster.followers()[0]
        # A new follower replaces its link once, and gives the writes on the old link only two seconds.
        with client_of(follower) as client:
            client.set("first", 1)
        cluster.until_all_applied()
        list(pool.map(write, [cluster.leader(), follower]))
        cluster.until_all_applied()
        assert cluster.leader().status().term == term
        assert not any(each.has_said("state_diverged") for each in cluster.running())
