"""A learner that is meant to stay one."""

from tests.harness.cluster_processes import ClusterProcesses


def test_read_replica_serves_reads_is_never_promoted_and_holds_up_no_write(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        leader = cluster.leader()
        replica = cluster.joining("far", "--read-replica", "yes", "--read-mode", "stale").start()
        assert replica.client().incr("count") == 1
        code, said = leader.redan("ctl", "promote", "far", "--endpoint", leader.grpc_endpoint)
        assert (code, "far is a read replica" in said) == (1, True), said
        assert "internal" not in leader.redan("ctl", "promote", "nobody", "--endpoint", leader.grpc_endpoint)[1]
        replica.pause()
        assert leader.client().incr("count") == 2
        replica.resume()
        cluster.until_all_applied()
        leader.kill()
        assert replica.client().get("count") == b"2"
