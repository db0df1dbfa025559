"""A snapshot of a large slot, which is copied in many parts, holds the state of one moment."""

from __future__ import annotations

from random import Random

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.waiting import until

KEYS = 30_000
SCRIPT = "redis.call('INCR', KEYS[1]) redis.call('DEL', KEYS[2]) return redis.call('SET', KEYS[2], 1, 'EX', 9000)"


def test_restart_from_a_snapshot_taken_beside_writes_to_one_hash_tag_has_the_same_data(tmp_path):
    rng = Random(1)
    with ClusterProcesses(tmp_path, 1, "--enable-debug-command", "yes") as cluster:
        node = cluster.leader()
        with node.client() as client:
            pipeline = client.pipeline(transaction=False)
            for number in range(KEYS):
                pipeline.set(f"{{t}}{number}", number, ex=9000 if number % 2 else None)
            pipeline.execute()
            # The log after the snapshot is replayed, so an increment that the snapshot has too would count twice.
            pipeline.bgsave(schedule=False)
            for _ in range(2000):
                first, second, third, fourth = (f"{{t}}{rng.randrange(KEYS + 1000)}" for _ in range(4))
                pipeline.incr(first).eval(SCRIPT, 2, second, third).delete(fourth)
            pipeline.execute()
            until(lambda: not client.info("persistence")["rdb_bgsave_in_progress"])
            assert client.info("persistence")["rdb_saves"] == 1
            digest = client.execute_command("DEBUG", "DIGEST")
        cluster.kill_all()
        node.launch()
        cluster.wait_until_ready()
        assert node.has_said("snapshot_loaded")
        with cluster.leader().client() as client:
            assert client.execute_command("DEBUG", "DIGEST") == digest
