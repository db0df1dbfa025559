"""Real nodes whose data has diverged stop serving, and are repaired automatically or as an operator chooses.

A node is made to diverge by editing its snapshot while it is stopped, or through a bug of release b11048f: a follower
that restarts while a client waits in BLPOP keeps the element that the other nodes pop.
"""

from __future__ import annotations

import asyncio
import json
import random
import signal
import urllib.error
import urllib.request
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO

import grpc
import pytest
import redis

from kvservice.cli.program import run_command
from kvservice.node.commands.registry import TABLE
from kvservice.snapshots import replay as recovery
from kvservice.snapshots.taking import meta_of
from kvservice.state_machine.machine import Machine
from persistence.disk import RealDisk
from persistence.snapshot import SnapshotWriter, list_snapshots
from redan.backup.v1 import backup_pb2, backup_pb2_grpc
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from replication.crash_points import REPAIR_CRASH_POINTS
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses, Writer, missing, store
from tests.harness.process import TIMEOUT_S, readyz
from tests.released.programs import TODAY, released_program

REFUSAL = "data has diverged"


def loaded(path):
    machine = Machine(TABLE, 16, random.Random)
    asyncio.run(recovery.load_file(path, RealDisk(), machine))
    return machine


def falsify(node, key, value):
    """Change a key's value in a stopped node's newest snapshot. All checksums stay valid, as they would with a bug."""
    newest = list_snapshots(node.data_dir / "snapshots", RealDisk())[0]
    machine = loaded(newest.path)
    machine.databases[0].set(key, value)
    walk, failures = machine.begin_walk(), []
    writer = SnapshotWriter(
        newest.path.parent, RealDisk(), meta_of(machine), lambda _path: None, failures.append, threaded=False
    )
    while (chunk := walk.next_slice(5000)) is not None:
        assert writer.put(chunk)
    writer.finish(walk.items, walk.digest.to_bytes(8, "big"))
    writer.run()
    assert failures == []


def restart_with(cluster, node, value):
    """Restart a node with a different value of `key`. No digest reveals the difference until the key is used."""
    cluster.until_all_applied()
    until_equal(cluster)
    node.client().save()
    assert node.stop() == 0
    falsify(node, b"key", value)
    node.start()


def until_equal(cluster):
    """Wait until every node serves and the digests of all nodes are equal at the newest entry."""

    def agrees(node):
        told = node.client().info("everything")
        return told["raft_digest_state"] == "equal" and told["raft_digest_index"] == node.status().last_index

    def are_equal():
        state = cluster.leader().status()
        is_compared = all(peer.digest_index == state.last_index for peer in state.peers)
        return is_compared and all(not node.status().not_ready and agrees(node) for node in cluster.running())

    cluster.until(are_equal, "equal digests")


def until_contained(cluster, node):
    def is_contained():
        node.read_addresses()
        return "grpc" in node.addresses and list(node.status().not_ready) == ["diverged"]

    cluster.until(is_contained, f"{node.name} to stop serving")


def alarm_of(cluster, node, words):
    """Return the one alarm about divergence that a node shows, once its text has these words."""
    found = []

    def is_raised():
        found[:] = [alarm for alarm in node.status().verdict.alarms if alarm.kind == "diverged"]
        return len(found) == 1 and words in found[0].text

    cluster.until(is_raised, f"an alarm that says '{words}'")
    return found[0]


def ctl(*arguments):
    """Return the exit code of `redan ctl`, and what it prints."""
    said = StringIO()
    with redirect_stdout(said), redirect_stderr(said):
        return run_command(["ctl", *arguments]), said.getvalue()


def values_at(cluster, key):
    """Return the set of values that the nodes hold locally for a key."""
    request, found = kv_pb2.GetRequest(key=key, read_mode=kv_pb2.READ_MODE_STALE), set()
    for node in cluster.running():
        with grpc.insecure_channel(node.grpc_endpoint) as channel:
            found.add(kv_pb2_grpc.KVServiceStub(channel).Get(request, timeout=TIMEOUT_S).value)
    return found


def reply_of(connection):
    return connection.makefile("rb").readline().decode()


@pytest.mark.slow
def test_diverged_follower_that_answered_no_write_is_repaired_automatically(tmp_path):
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        leader, odd = cluster.leader(), cluster.followers()[0]
        client = leader.client()
        client.set("key", "1")
        restart_with(cluster, odd, b"5")
        term, count = odd.status().term, 0
        # Each INCR must be applied exactly once, whether it comes before the snapshot, after it, or after the repair.
        while not odd.has_said("serving_resumed") and count < 20_000:
            count += 1
            assert client.incr("key") == 1 + count
        [finished] = odd.wait_for_events("repair_finished")
        assert odd.has_said("repair_started", automatic=True)
        until_equal(cluster)
        assert values_at(cluster, b"key") == {b"%d" % (1 + count)}
        assert (odd.status().term, odd.has_said("quarantine_begun")) == (term, False)
        kept = list_snapshots(odd.data_dir / "diverged" / "1", RealDisk())
        assert (finished["kept"], len(kept)) == (str(kept[0].path.parent), 2)
        assert int(loaded(kept[-1].path).databases[0].get(b"key")) == 5
        odd.kill()
        odd.start()
        client.incr("key")
        until_equal(cluster)
        assert values_at(cluster, b"key") == {b"%d" % (2 + count)}
        assert not odd.has_said("serving_stopped")


@pytest.mark.slow
def test_diverged_leader_stops_serving_and_leading_until_operator_repairs_it(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        odd, other = cluster.followers()
        cluster.leader().client().set("key", "1")
        restart_with(cluster, odd, b"5")
        cluster.ctl("transfer", odd.name)
        channel = grpc.insecure_channel(odd.grpc_endpoint)
        watch = kv_pb2_grpc.KVServiceStub(channel).Watch(kv_pb2.WatchRequest(prefix=b"x"), timeout=TIMEOUT_S)
        next(watch)
        lock = _wait_for_a_lock(cluster, odd, kv_pb2_grpc.KVServiceStub(channel))
        with channel, odd.connect() as worker, odd.connect() as subscriber:
            index = odd.status().last_index
            worker.sendall(b"BLPOP jobs 0\r\n")
            cluster.until(lambda: odd.status().applied_index > index, "the worker to wait")
            subscriber.sendall(b"SUBSCRIBE news\r\n")
            cluster.until(lambda: odd.client().pubsub_numsub("news") == [(b"news", 1)], "the subscriber")
            assert odd.client().incr("key") == 6
            until_contained(cluster, odd)
            assert REFUSAL in reply_of(worker)
            assert subscriber.makefile("rb").read().endswith(b"news\r\n:1\r\n"), "it is disconnected"
            with pytest.raises(grpc.RpcError, match=REFUSAL):
                list(watch)
            with pytest.raises(grpc.RpcError, match=REFUSAL):
                lock.result()
            _check_that_it_refuses(odd, channel)
        cluster.until(lambda: cluster.leader() is not odd, "another leader")
        other.client().rpush("jobs", "one")
        assert other.client().lrange("jobs", 0, -1) == [b"one"], "nothing goes to the worker that was sent away"
        with pytest.raises(RuntimeError, match="has diverged; repair it first"):
            cluster.ctl("transfer", odd.name)

        # The divergence is remembered across a kill. With another node down, its vote and disk complete the majority.
        odd.kill()
        odd.launch()
        until_contained(cluster, odd)
        assert odd.has_said("serving_stopped", reason="it differed before the restart")
        gone = cluster.leader()
        gone.kill()
        [survivor] = [node for node in cluster.running() if node is not odd]
        cluster.until(lambda: cluster.leader() is survivor, "the sound node to lead")
        store(survivor.client(), "later", "yes")
        gone.start()

        alarm = alarm_of(cluster, other, "it may have answered writes")
        assert (alarm.node, odd.has_said("repair_started")) == (odd.name, False)
        complaint = f"{odd.name} has diverged from the leader: see docs/guides/trouble.md"
        cluster.until(lambda: complaint in ctl("status", "--endpoint", other.grpc_endpoint)[1], "the status to say so")

        def metrics() -> str:
            url = "http://{}:{}/metrics".format(*odd.addresses["admin"])
            with urllib.request.urlopen(url, timeout=TIMEOUT_S) as page:
                return page.read().decode()

        # The alarm came from the other nodes. This one compares its digests with the new leader's by itself.
        cluster.until(lambda: f'redan_state_divergence{{peer="{survivor.name}"}} 1' in metrics(), "the metric")
        assert survivor.has_said("state_diverged", peer=odd.name)
        show, choose = alarm.commands
        code, shown = ctl(*show.split()[2:])
        values = ['"6"' if name == odd.name else '"2"' for name in cluster.nodes]
        assert (code, [line.split() for line in shown.splitlines()[2:]]) == (1, [["0", "key", *values]])
        repaired = ctl(*choose.replace("NAME", other.name).split()[2:])
        assert repaired == (0, f"{odd.name} has loaded the state of {other.name}\n")
        assert (readyz(odd)[0], values_at(cluster, b"key"), values_at(cluster, b"later")) == (200, {b"2"}, {b"yes"})
        assert ctl(*show.split()[2:])[0] == 0


def _wait_for_a_lock(cluster, node, stub):
    holder, waiter = [stub.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl={"seconds": 3600})).lease_id for _ in range(2)]
    stub.Lock(kv_pb2.LockRequest(name=b"lock", lease_id=holder))
    index = node.status().last_index
    request = kv_pb2.LockRequest(name=b"lock", lease_id=waiter, wait={"seconds": 3600})
    waiting = stub.Lock.future(request, timeout=TIMEOUT_S)
    cluster.until(lambda: node.status().applied_index > index, "the call to wait")
    return waiting


def _check_that_it_refuses(node, channel):
    assert readyz(node)[0] == 503
    for command in ("GET key", "SET a b", "BLPOP q 0", "EVAL return 0", "WATCH key", "SUBSCRIBE a", "PUBLISH a b"):
        with pytest.raises(redis.ResponseError, match=REFUSAL):
            node.client().execute_command(*command.split())
    with pytest.raises(redis.ResponseError, match=REFUSAL):
        node.client().pipeline().get("key").execute()
    for call in (
        lambda: kv_pb2_grpc.KVServiceStub(channel).Get(kv_pb2.GetRequest(key=b"key", read_mode=kv_pb2.READ_MODE_STALE)),
        lambda: next(backup_pb2_grpc.BackupServiceStub(channel).ReadSnapshot(backup_pb2.ReadSnapshotRequest())),
    ):
        with pytest.raises(grpc.RpcError, match=REFUSAL) as refused:
            call()
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen("http://{}:{}/v1/key?key=key".format(*node.addresses["admin"]), timeout=TIMEOUT_S)
    with refused.value as response:
        assert (response.code, REFUSAL in response.read().decode()) == (503, True)


def test_cli_diff_and_repair_commands_require_full_permissions(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        node = cluster["n1"]
        node.client().execute_command("ACL", "SETUSER", "app", "on", ">secret", "+@all", "~app:*")
        (tmp_path / "password").write_text("secret")
        at, user = ("--endpoint", node.grpc_endpoint), ("--user", "app", "--password-file", str(tmp_path / "password"))
        for command in (["diff"], ["repair", "--trust", "n1"]):
            code, said = ctl(*command, *at, *user)
            assert (code, "needs a user with the rules +@all ~* &*" in said) == (1, True), said
            assert ctl(*command, *at)[0] == 0
        code, said = ctl("repair", "--trust", "n9", *at)
        assert (code, "'n9' is not a member" in said) == (1, True), said


@pytest.mark.slow
def test_divergence_repair_survives_kill_at_each_step(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader, odd = cluster.leader(), cluster.followers()[0]
        for number, point in enumerate(REPAIR_CRASH_POINTS):
            leader.client().set("key", "1")
            odd.environment["REDAN_CRASH_POINT"] = point
            restart_with(cluster, odd, b"5")
            assert leader.client().incr("key") == 2
            assert odd.wait() == -signal.SIGKILL, point
            odd.environment["REDAN_CRASH_POINT"] = None
            odd.start()
            assert odd.has_said("serving_stopped", reason="it differed before the restart")
            assert odd.has_said("repair_started") == (point == "repair-received"), "what was decided is not repeated"
            assert values_at(cluster, b"key") == {b"2"}, point
            kept = list_snapshots(odd.data_dir / "diverged" / str(number + 1), RealDisk())
            assert [int(loaded(file.path).databases[0].get(b"key")) for file in kept] == [6, 5], point


@pytest.mark.slow
def test_when_all_three_nodes_have_different_data_followers_stop_serving_until_manual_repair(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader, (second, third) = cluster.leader(), cluster.followers()
        leader.client().set("key", "10")
        restart_with(cluster, second, b"20")
        restart_with(cluster, third, b"30")
        assert leader.client().incr("key") == 11
        until_contained(cluster, second)
        until_contained(cluster, third)
        with Writer(cluster) as writer:
            writer.wait_for(20)
            code, shown = ctl("diff", "-o", "json", "--endpoint", third.grpc_endpoint)
            [key] = json.loads(shown)["keys"]
            held = [key["values"][node.name]["beginning"] for node in (leader, second, third)]
            assert (code, key["key"], held) == (1, "key", ["11", "21", "31"])
            assert not any(node.has_said("repair_started") for node in cluster.running())
            done = cluster.ctl("repair", "--trust", third.name, at=second)
            assert done == {"repaired": [second.name, leader.name], "left": {}}
            writer.wait_for(20)
        until_equal(cluster)
        assert (values_at(cluster, b"key"), missing(third, writer.acknowledged)) == ({b"31"}, [])


@pytest.mark.slow
def test_two_voters_with_different_data_need_manual_repair_which_also_repairs_learner(tmp_path):
    with ClusterProcesses(tmp_path, 2) as cluster:
        leader, [odd] = cluster.leader(), cluster.followers()
        leader.client().set("key", "1")
        learner = cluster.joining("n3", "--promote-learners", "no").start()
        restart_with(cluster, odd, b"5")
        cluster.ctl("transfer", leader.name)
        assert leader.client().incr("key") == 2
        until_contained(cluster, odd)
        assert alarm_of(cluster, leader, "no majority").node == odd.name
        assert (leader.client().get("key"), learner.client().get("key")) == (b"2", b"2")
        assert cluster.ctl("repair", "--trust", odd.name, at=leader)["repaired"] == [learner.name, leader.name]
        until_equal(cluster)
        assert values_at(cluster, b"key") == {b"6"}


@pytest.mark.nightly
def test_diverged_majority_in_old_directories_does_not_overwrite_the_correct_minority(tmp_path):
    cluster = ClusterProcesses(tmp_path, 3)
    for node in cluster.nodes.values():
        released_program("b11048f").is_run_by(node)
    with cluster:
        right, wrong = cluster.leader(), cluster.followers()
        with right.connect() as worker:
            worker.sendall(b"BLPOP jobs 0\r\n")
            cluster.until(lambda: right.client().info()["blocked_clients"] == 1, "the worker to wait")
            for node in wrong:
                cluster.until_all_applied()
                assert node.stop() == 0
                node.start()
            right.client().rpush("jobs", "one")
            assert reply_of(worker) == "*2\r\n"
        for _ in range(20):
            right.client().incr("count")
        cluster.until(lambda: right.client().incr("count") and right.has_said("state_diverged"), "the old alarm")

        assert [node.stop() for node in (*wrong, right)] == [0, 0, 0]
        for node in (*wrong, right):
            TODAY.is_run_by(node)
            node.launch()
        until_contained(cluster, right)
        for node in (*wrong, right):
            node.read_addresses()
        alarm_of(cluster, right, "it may have answered writes")
        code, shown = ctl("diff", "-o", "json", "--endpoint", right.grpc_endpoint)
        [key] = json.loads(shown)["keys"]
        assert (code, key["key"], key["values"][right.name], key["values"][wrong[0].name]["length"]) == (
            1, "jobs", None, 1,
        )  # fmt: skip
        assert len(cluster.ctl("repair", "--trust", right.name, at=right)["repaired"]) == 2
        until_equal(cluster)
        assert [node.client().llen("jobs") for node in cluster.running()] == [0, 0, 0]
        assert ctl("diff", "--endpoint", right.grpc_endpoint)[0] == 0
