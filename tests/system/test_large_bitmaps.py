"""A bitmap far above ``value_bytes_max`` on three nodes: it is read, digested, saved and copied without an election."""

from __future__ import annotations

import pytest
import redis

from replication.feature_level import NEWEST_LEVEL
from tests.harness.backups import back_up, restored
from tests.harness.cluster_processes import ClusterProcesses

pytestmark = pytest.mark.slow

BITS = 2**30
OFFSETS = [*range(7, BITS, 65_521 * 8), BITS - 1]
OPTIONS = ("--maxmemory", "1gb", "--election-timeout-ms", "1500", "--enable-debug-command", "yes")


def patient(node):
    return redis.Redis(*node.addresses["resp"], socket_timeout=60, retry=None)


def test_128_mib_bitmap_survives_copy_snapshot_backup_and_failover(tmp_path):
    expected = bytearray(BITS // 8)
    for offset in OFFSETS:
        expected[offset >> 3] |= 128 >> (offset & 7)
    with ClusterProcesses(tmp_path / "nodes", 3, *OPTIONS) as cluster:
        leader, (follower, other) = cluster.leader(), cluster.followers()
        cluster.until(lambda: leader.has_said("feature_level_reached", feature_level=NEWEST_LEVEL), "the level")
        term, client = leader.status().term, patient(follower)
        other.kill()
        pipeline = client.pipeline(transaction=False)
        for offset in OFFSETS[1:]:
            pipeline.setbit("seen", offset, 1)
        assert set(pipeline.execute()) == {0}
        assert client.eval("return redis.call('SETBIT', KEYS[1], ARGV[1], 1)", 1, "seen", OFFSETS[0]) == 0
        assert (client.bitcount("seen"), client.bitpos("seen", 1, -1)) == (len(OFFSETS), BITS - 1)
        assert client.bitop("NOT", "unseen", "seen") == BITS // 8
        assert (client.bitcount("unseen"), client.delete("unseen")) == (BITS - len(OFFSETS), 1)
        assert client.restore("again", 0, client.dump("seen"))
        assert client.execute_command("DIGEST", "again") == client.execute_command("DIGEST", "seen")
        assert (client.delete("again"), patient(leader).get("seen") == expected) == (1, True)
        assert patient(leader).save()
        other.start()
        back_up(tmp_path / "backup", leader)
        cluster.until_all_applied()
        assert len({patient(node).execute_command("DEBUG", "DIGEST") for node in cluster.running()}) == 1
        assert cluster.leader().status().term == term
        leader.kill()
        assert patient(cluster.leader()).bitcount("seen") == len(OFFSETS)
        assert patient(leader.start()).bitcount("seen") == len(OFFSETS)
        assert leader.has_said("snapshot_loaded")
        assert not any(node.has_said("state_diverged") for node in cluster.running())
    with restored(tmp_path / "backup", tmp_path / "restored") as node:
        assert patient(node).bitcount("seen") == len(OFFSETS)
