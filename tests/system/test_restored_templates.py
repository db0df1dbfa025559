"""RESTORE of RDB version 15 gives every node the same keys: from the log, from a snapshot, and with shards."""

import pytest

from kvservice.rdb.strings import encoded_bytes
from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.shard_processes import ShardProcesses
from tests.kvservice.commands.generic.test_dump import closed
from tests.kvservice.rdb.test_hash_templates import FIELDS, FORMS, body_of

LARGE = {b"f%d" % number: b"%d" % number for number in range(1200)}
SCRIPT = "return redis.call('RESTORE', KEYS[1], 0, ARGV[1])"


def restore_all(client, prefix):
    """Restore each form directly, in MULTI and in a script. Return what the keys must hold."""
    expected = {}
    for form in FORMS:
        for fields in (FIELDS, LARGE):
            payload = closed(body_of(form, fields, fields.values()), 15)
            direct, queued, scripted = keys = [f"{prefix}:{len(expected)}:{route}" for route in "dqs"]
            client.restore(direct, 0, payload)
            client.pipeline().restore(queued, 0, payload).execute()
            client.eval(SCRIPT, 1, scripted, payload)
            expected |= dict.fromkeys(keys, fields)
    client.restore(f"{prefix}:string", 0, closed(b"\0" + encoded_bytes(b"text"), 15))
    assert client.get(f"{prefix}:string") == b"text"
    return expected


def check(node, expected):
    with node.client() as client:
        for key, fields in expected.items():
            assert client.hgetall(key) == fields, key
            assert client.object("ENCODING", key) == (b"listpack" if fields is FIELDS else b"hashtable"), key


def test_hashes_with_templates_are_the_same_on_all_nodes_after_a_failover_and_a_restart(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--enable-debug-command", "local") as cluster:
        for node in cluster.running():
            cluster.until(lambda node=node: node.has_said("feature_level_reached", feature_level=NEWEST_LEVEL), "level")

        def digests():
            cluster.until_all_applied()
            return {node.client().execute_command("DEBUG", "DIGEST") for node in cluster.running()}

        expected = restore_all(cluster.followers()[0].client(), "in the snapshot")
        assert len(digests()) == 1
        for node in cluster.running():
            assert node.client().save()
        expected |= restore_all(cluster.followers()[0].client(), "in the log")
        [digest] = digests()
        cluster.leader().kill()
        check(cluster.leader(), expected)
        cluster.kill_all()
        for name in ("n1", "n2", "n3"):
            cluster[name].launch()
        cluster.wait_until_ready()
        check(cluster.followers()[0], expected)
        assert digests() == {digest}


@pytest.mark.nightly
def test_hashes_with_templates_are_relayed_to_their_shards_and_move_with_their_slots(tmp_path):
    with ShardProcesses(tmp_path, shards=2) as cluster:
        home = cluster[0]["n1"]
        expected = restore_all(home.client(), "relayed")
        check(cluster[1]["n1"], expected)
        cluster.shard_ctl("remove", "1")
        check(home, expected)
