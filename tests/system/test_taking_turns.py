"""On real nodes, a pipeline runs in parts on every route, and an operator sees which clients wait."""

from urllib.request import urlopen

import grpc
import pytest

from kvservice.dispatch.limits.pipeline_parts import FIRST_OTHERS, PART_NS_MAX
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until

SLOW_INCREMENT = "for n = 1, 50000 do redis.call('TYPE', KEYS[1]) end return redis.call('INCR', KEYS[1])"
COUNT = 4 * FIRST_OTHERS


def by_redis(node, commands):
    with node.client() as client:
        pipeline = client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        return pipeline.execute()


def by_grpc(node, commands):
    request = kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=map(str.encode, each)) for each in commands])
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        [response] = kv_pb2_grpc.KVServiceStub(channel).Pipeline(iter([request]), timeout=60)
    return [value.integer for value in response.values]


def metric(node, name):
    with urlopen("http://{}:{}/metrics".format(*node.addresses["admin"])) as response:
        lines = response.read().decode().splitlines()
    [line] = [line for line in lines if line.startswith("redan_held_seconds_total") and f'reason="{name}"' in line]
    return float(line.split()[-1])


def check_parts(send, node, owner, key):
    owner.client().config_resetstat()
    entries, held_s = owner.status().applied_index, metric(node, "pipeline")
    assert send(node, [["EVAL", SLOW_INCREMENT, "1", key]] * COUNT) == [*range(1, COUNT + 1)]
    later_ns = owner.client().info("commandstats")["cmdstat_eval"]["usec"] * 1000 * 3 / 4
    # A slow disk allows the longest parts. The sizes of first parts alone would make at most four entries.
    assert owner.status().applied_index - entries >= min(5, later_ns / PART_NS_MAX)
    assert metric(node, "pipeline") > held_s


def test_parts_follow_the_time_of_commands_at_the_leader_and_through_a_follower(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader = cluster.leader()
        for node in (leader, cluster.followers()[0]):
            for send in (by_redis, by_grpc):
                check_parts(send, node, leader, f"{node.name} {send.__name__}")


@pytest.mark.parametrize("send", [by_redis, by_grpc])
def test_parts_follow_the_time_of_commands_on_this_shard_and_on_another(tmp_path, send):
    with ShardProcesses(tmp_path, shards=2, nodes=1) as cluster:
        for shard in range(2):
            check_parts(send, cluster[0].leader(), cluster[shard].leader(), cluster.key_on(shard))


@pytest.mark.parametrize("owner", [0, 1])
def test_kill_with_shards_drops_a_paused_write_instead_of_waiting_for_the_pause(tmp_path, owner):
    with ShardProcesses(tmp_path, shards=2, nodes=1) as cluster:
        here, there, key = cluster[0].leader(), cluster[owner].leader(), cluster.key_on(owner)
        victim = here.client().connection_pool.get_connection()
        victim.send_command("CLIENT", "ID")
        victim_id = victim.read_response()
        there.client().client_pause(3_600_000, all=False)
        victim.send_command("INCR", key)
        until(lambda: metric(there, "pause") > 0, "the write to be held")
        assert here.client().client_kill_filter(_id=victim_id) == 1
        # A further pause used to wait for that write too, and so kept the first from ending.
        assert here.client().client_pause(1, all=False)
        there.client().client_unpause()
        assert here.client().incr(key) == 1
