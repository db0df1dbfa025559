"""Real nodes whose wall clocks are wrong."""

import time
from functools import partial

import grpc
import pytest
import redis

from kvservice.backup.times import format_time
from redan.kv.v1 import kv_pb2
from redan.kv.v1.kv_pb2_grpc import KVServiceStub
from tests.harness.backups import back_up, restored
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.harness.wrong_clocks import YEAR_S, set_clock

DAY_S = 86_400


def days_ahead(node) -> int:
    return round((node.client().time()[0] - time.time()) / DAY_S)


def alarms(node) -> list[str]:
    return [alarm.title for alarm in node.status().verdict.alarms if "clock" in alarm.title]


@pytest.mark.slow
def test_leader_whose_clock_is_a_year_ahead_expires_nothing_is_named_and_hands_over(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        cluster.leader().client().set("session", "x", ex=30 * DAY_S)
        odd, other = cluster.followers()
        odd.kill()
        set_clock(odd, YEAR_S + DAY_S / 2)
        odd.start()
        cluster.until_settled()
        assert odd.client().get("session") == b"x"
        cluster.ctl("transfer", odd.name)
        store(odd.client(), "written", "x")
        cluster.until(lambda: alarms(other) == [f"The clock of {odd.name} is 365 days ahead"], "the alarm")
        odd.wait_for_events("leader_unfit")
        assert odd.has_said("leader_unfit", reason="its clock is wrong")
        cluster.until(lambda: cluster.leader() is not odd, "another leader")
        for node in cluster.running():
            assert (node.client().ttl("session") // DAY_S, days_ahead(node)) in ((29, 0), (30, 0))
        set_clock(odd, 0)
        cluster.until(lambda: not alarms(other), "the alarm to end")


def refusal_of(act) -> str:
    with pytest.raises(redis.ResponseError) as raised:
        act()
    return str(raised.value)


def start_ahead(cluster):
    """Restart all nodes with clocks that are a year ahead."""
    cluster.kill_all()
    for node in cluster.nodes.values():
        set_clock(node, YEAR_S)
        node.launch()
    cluster.wait_until_ready()


def correct(cluster):
    for node in cluster.nodes.values():
        set_clock(node, 0)
    cluster.until(lambda: any("ahead of its clocks" in title for title in alarms(cluster.leader())), "the alarm")


@pytest.mark.slow
def test_first_command_after_a_correction_is_refused_on_every_route_until_the_time_is_set_back(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        start_ahead(cluster)
        node, soon = cluster["n1"], int(time.time()) + 3600
        client = node.client()
        client.set("k", "v")
        script = "return redis.call('SET', 'k', 'new', 'EXAT', ARGV[1])"
        set_clock(node, YEAR_S / 2)
        assert "set-time-back" in refusal_of(lambda: client.set("k", "new", exat=soon + YEAR_S // 2))
        set_clock(node, 0)
        assert "set-time-back" in refusal_of(lambda: client.eval(script, 0, soon))
        assert "set-time-back" in refusal_of(lambda: client.pipeline().expireat("k", soon).execute())
        with grpc.insecure_channel(node.grpc_endpoint) as channel, pytest.raises(grpc.RpcError) as raised:
            KVServiceStub(channel).Expire(kv_pb2.ExpireRequest(key=b"k", expire_at={"seconds": soon}))
        assert raised.value.code() is grpc.StatusCode.FAILED_PRECONDITION
        assert (client.get("k"), days_ahead(node)) == (b"v", 365)
        node.kill()
        assert "set-time-back" in refusal_of(lambda: node.start().client().set("k", "new", exat=soon))
        assert [round(cluster.ctl("set-time-back")["shards"][0]["by_ms"] / 1000 / DAY_S) for _ in range(2)] == [365, 0]
        event, [done] = node.wait_for_events("audit")[0], node.wait_for_events("time_set_back")
        assert (event["command"], event["index"]) == ("SetTimeBack", done["index"])
        assert node.client().eval(script, 0, soon)
        assert (node.client().expiretime("k"), days_ahead(node)) == (soon, 0)


@pytest.mark.slow
def test_time_stays_back_after_a_failover_a_restart_and_a_restore_to_a_time(tmp_path):
    target = tmp_path / "backups"
    with ClusterProcesses(tmp_path, 3) as cluster:
        start_ahead(cluster)
        leader, (follower, absent) = cluster.leader(), cluster.followers()
        leader.client().set("old", "v", ex=60)
        back_up(target, leader)
        correct(cluster)
        absent.kill()
        soon = int(time.time()) + 3600
        assert "set-time-back" in refusal_of(lambda: follower.client().set("k", "v", exat=soon))
        cluster.ctl("set-time-back", at=follower)
        follower.client().set("k", "v", exat=soon)
        moment = format_time(until_after(leader))
        leader.client().set("later", "v")
        back_up(target, leader)
        absent.start()
        for node in (follower, absent):
            cluster.ctl("transfer", node.name, at=node)
            store(node.client(), "written", node.name)
            assert (node.client().expiretime("k"), days_ahead(node)) == (soon, 0)
        cluster.kill_all()
        for node in cluster.nodes.values():
            node.launch()
        cluster.until_settled()
        assert [days_ahead(node) for node in cluster.running()] == [0] * 3
        assert cluster.ctl("diff")["tables"] == []
    with restored(target, tmp_path / "copy", "--to-time", moment) as copy:
        assert (sorted(copy.client().keys()), days_ahead(copy)) == ([b"k", b"old"], 0)
        assert copy.client().ttl("old") > YEAR_S - DAY_S


def until_after(node) -> int:
    """Return the log's time, once it has passed."""

    def now_ms() -> int:
        seconds, microseconds = node.client().time()
        return seconds * 1000 + microseconds // 1000

    moment_ms = now_ms()
    until(lambda: now_ms() > moment_ms, "the next millisecond")
    return moment_ms


@pytest.mark.slow
def test_one_command_sets_all_shards_back_and_their_backups_then_need_a_new_target(tmp_path):
    with ShardProcesses(tmp_path, 2) as shards:
        for number in (1, 0):
            start_ahead(shards[number])
        nodes, keys = shards.nodes(), [shards.key_on(number) for number in (0, 1)]
        client = nodes[0].client()
        shards[0].until(lambda: all(client.set(key, "v") for key in keys), "the shards to serve")
        back_up(tmp_path / "old", nodes[0])
        for number in (0, 1):
            correct(shards[number])
        soon = int(time.time()) + 3600
        assert all("set-time-back" in refusal_of(partial(client.expireat, key, soon)) for key in keys)
        assert [shard["by_ms"] > 0 for shard in shards[0].ctl("set-time-back")["shards"]] == [True, True]
        assert all(client.expireat(key, soon) for key in keys)
        assert "name a new target" in back_up(tmp_path / "old", nodes[0], code=2)
        back_up(tmp_path / "new", nodes[0])
        shards.shard_ctl("remove", "1")
        assert ([client.expiretime(key) for key in keys], days_ahead(nodes[0])) == ([soon, soon], 0)
