"""Hash fields expire on real nodes: through a reload, a restart from a snapshot and the leader's death."""

from __future__ import annotations

from tests.harness.cluster_processes import ClusterProcesses

FIELDS = 3000
LATER_MS = 4_000_000_000_000


def set_active_expiry(cluster, is_on):
    for node in cluster.running():
        node.client().execute_command("DEBUG", "SET-ACTIVE-EXPIRE", is_on)


def test_hash_field_ttls_survive_restarts_and_new_leader_removes_expired_fields(tmp_path):
    names = [f"f{number}" for number in range(FIELDS)]
    with ClusterProcesses(tmp_path, 3, "--enable-debug-command", "yes") as cluster:
        leader, (restarted, other) = cluster.leader(), cluster.followers()
        # Turn off active expiry, so that the fields are still stored when the leader dies.
        set_active_expiry(cluster, 0)
        call = other.client().execute_command
        call("HSETEX", "h", "PXAT", LATER_MS, "FIELDS", 1, "later", "v")
        call("HSETEX", "h", "PX", 1, "FIELDS", FIELDS, *[text for name in names for text in (name, "v")])
        call("HSETEX", "small", "PX", 1, "FIELDS", 1, "a", "v")
        cluster.until(lambda: call("HLEN", "small") == 0, "the deadlines to pass")
        assert leader.client().execute_command("DEBUG", "RELOAD")
        restarted.stop()
        restarted.start()
        set_active_expiry(cluster, 0)
        for node in cluster.running():
            client = node.client()
            assert (client.hgetall("h"), client.hget("h", "f1"), client.exists("small")) == ({b"later": b"v"}, None, 1)

        leader.kill()
        cluster.leader()
        set_active_expiry(cluster, 1)
        cluster.until(lambda: other.client().info("stats")["expired_subkeys"] == FIELDS + 1, "the removal")
        leader.start()
        cluster.until_all_applied()
        assert len({node.client().execute_command("DEBUG", "DIGEST") for node in cluster.running()}) == 1
        for node in cluster.running():
            client = node.client()
            assert client.execute_command("HPEXPIRETIME", "h", "FIELDS", 2, "later", "f1") == [LATER_MS, -2]
            assert client.info("keyspace")["db0"] == {"keys": 1, "expires": 0, "avg_ttl": 0, "subexpiry": 1}
            assert client.memory_usage("h") < 2000 + 8 * FIELDS
