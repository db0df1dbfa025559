"""Long commands on three nodes cause no leader change, let other clients continue, and leave all replicas equal."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.harness.cluster_processes import ClusterNode, ClusterProcesses

SIZE = 30_000
KEYS = [b"m%d" % number for number in range(120_000)]
NAMES = KEYS[:SIZE]
COPIES = 20
"""The number of sets in the long union."""
OPTIONS = ("--enable-debug-command", "yes")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, *OPTIONS) as running:
        assert patient(running.leader()).zadd("zset", dict(zip(NAMES, range(SIZE), strict=True))) == SIZE
        yield running


def patient(node: ClusterNode) -> redis.Redis:
    """Return a client that waits for a long command."""
    client = node.client()
    client.connection_pool.connection_kwargs["socket_timeout"] = 60
    return client


@pytest.fixture(params=["leader", "follower"])
def node(cluster: ClusterProcesses, request: pytest.FixtureRequest) -> Iterator[ClusterNode]:
    term = cluster.leader().status().term
    yield cluster.leader() if request.param == "leader" else cluster.followers()[0]
    cluster.until_all_applied()
    assert cluster.leader().status().term == term
    assert not any(each.has_said("state_diverged") for each in cluster.running())


@pytest.mark.nightly
def test_other_clients_can_write_during_long_zunionstore(node: ClusterNode) -> None:
    asking, other = patient(node), patient(node)
    other.delete("to")
    between = 0
    with ThreadPoolExecutor(1) as pool:
        # The SET before the union is answered when the union has begun, so the key `begun` marks its start.
        pipeline = (
            asking.pipeline(transaction=False).set("begun", 1).zunionstore("to", ["zset"] * COPIES).delete("begun")
        )
        replies = pool.submit(pipeline.execute)
        while not replies.done():
            _, has_begun, has_ended = other.pipeline().incr("count").exists("begun").exists("to").execute()
            between += has_begun and not has_ended
    assert replies.result() == [True, SIZE, 1]
    assert between >= 3
    assert other.zscore("to", "m7") == 7 * COPIES


@pytest.mark.nightly
def test_mset_and_del_of_very_many_keys_are_atomic(node: ClusterNode) -> None:
    asking, other = patient(node), patient(node)
    seen = set()
    with ThreadPoolExecutor(1) as pool:
        replies = pool.submit(lambda: (asking.mset(dict.fromkeys(KEYS, 1)), asking.delete(*KEYS)))
        while not replies.done():
            seen.add(other.exists(KEYS[0], KEYS[-1]))
    assert replies.result() == (True, len(KEYS))
    assert seen <= {0, 2}


@pytest.mark.nightly
def test_long_zpopmin_keeps_its_order_in_pipeline(node: ClusterNode) -> None:
    asking = patient(node)
    asking.copy("zset", "popped", replace=True)
    pipeline = asking.pipeline(transaction=False).set("a", 1).zpopmin("popped", SIZE - 1).zcard("popped").incr("a")
    done, popped, left, count = pipeline.execute()
    assert (done, [member for member, _score in popped], left, count) == (True, NAMES[:-1], 1, 2)


@pytest.mark.nightly
def test_script_kill_interrupts_long_command_inside_script(cluster: ClusterProcesses) -> None:
    asking, other = patient(cluster.leader()), patient(cluster.leader())
    script = "return redis.call('ZUNIONSTORE', 'scripted', 200, unpack(ARGV))"

    def is_killed() -> bool:
        try:
            return bool(other.execute_command("FUNCTION", "STATS")) and other.script_kill()
        except redis.ResponseError:
            return False

    assert asking.eval("return redis.call('ZUNIONSTORE', 'scripted', 1, 'zset')", 0) == SIZE
    with ThreadPoolExecutor(1) as pool:
        reply = pool.submit(asking.eval, script, 0, *["zset"] * 200)
        cluster.until(is_killed, "the script is killed")
        with pytest.raises(redis.ResponseError, match="killed"):
            reply.result()
    assert asking.eval("return redis.call('ZSCORE', 'scripted', 'm7')", 0) == b"7"


def test_follower_has_same_data_as_other_nodes_after_crash_and_replay_of_long_command(
    cluster: ClusterProcesses,
) -> None:
    follower = cluster.followers()[0]
    assert patient(cluster.leader()).zunionstore("again", ["zset"] * 5) == SIZE
    follower.kill()
    follower.start()
    cluster.until_all_applied()
    assert len({patient(each).execute_command("DEBUG", "DIGEST") for each in cluster.running()}) == 1
