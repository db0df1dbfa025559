"""`redan ctl shard` against real shards: what it refuses, what it shows, and where the keys are afterwards."""

import json
import signal
import subprocess
import sys

import pytest

from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.state_machine.shard_plan import HOME_SLOT
from tests.harness.backups import redan
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import ROOT
from tests.harness.shard_processes import ShardProcesses, cluster_port_client

KEYS = [f"key:{number}" for number in range(2_000)]
LARGE = "{a}large"


def listed(cluster, at=None):
    return json.loads(cluster.shard_ctl("list", "-o", "json", at=at))


def states(cluster):
    return [shard["state"] for shard in listed(cluster)["shards"]]


def key_counts(cluster):
    return [cluster_port_client(shard.running()[0]).dbsize() for shard in cluster.shards.values()]


def refusal(cluster, *arguments):
    with pytest.raises(RuntimeError) as raised:
        cluster.shard_ctl(*arguments)
    return str(raised.value)


def test_adding_shard_moves_the_slots_and_keys_that_dry_run_predicted(tmp_path):
    assert slot_of(LARGE.encode()) >= SLOTS // 2, "an even goal takes the last slots"
    with ShardProcesses(tmp_path) as cluster:
        with cluster.nodes()[0].client() as client:
            client.mset({**dict.fromkeys(KEYS, "v"), LARGE: b"x" * (5 << 20)})
        assert "not prepared" in cluster.shard_ctl("list")
        assert "no slot moves" in cluster.shard_ctl("rebalance", "--shards", "1")
        assert "shard prepare" in refusal(cluster, "add", "1")
        cluster.prepare()
        assert "shard 1 has not registered" in refusal(cluster, "add", "1")
        cluster.start(1)
        [other] = cluster[1].running()

        planned = json.loads(cluster.shard_ctl("add", "1", "--dry-run", "-o", "json", at=other))
        [transfer], [large] = planned["transfers"], planned["large_slots"]
        assert (large["slot"], large["is_moved"]) == (slot_of(LARGE.encode()), False)
        assert states(cluster) == ["active", "registered"]

        assert "--allow-pause" in cluster.shard_ctl("add", "1", at=other)
        assert key_counts(cluster) == [len(KEYS) + 1 - transfer["keys"], transfer["keys"]]
        assert listed(cluster, other)["shards"][1]["slots"] == transfer["slots"]
        assert "8,192" in cluster.shard_ctl("list")

        cluster.shard_ctl("move", str(large["slot"]), "--to", "1", "--allow-pause")
        assert cluster_port_client(other).strlen(LARGE) == 5 << 20
        assert "--allow-pause" in refusal(cluster, "remove", "1")
        assert "cannot be removed" in refusal(cluster, "remove", "0")
        assert "shard 1 is in use" in refusal(cluster, "prepare", "--undo")

        cluster.shard_ctl("remove", "1", "--allow-pause")
        assert (states(cluster), key_counts(cluster)) == (["active", "retired"], [len(KEYS) + 1, 0])
        cluster.shard_ctl("prepare", "--undo")
        assert cluster_port_client(cluster.nodes()[0]).mget(KEYS) == [b"v"] * len(KEYS)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["down", "has keys"])
def test_shard_add_rejects_shard_that_is_down_or_not_empty(tmp_path, fault):
    """If such a shard became active, no plan could finish without it, and commands that need all shards would fail."""
    with ShardProcesses(tmp_path) as cluster:
        cluster.prepare()
        home = cluster[0]["n1"]
        with ClusterProcesses(cluster.folder_of(1), 1) as other:
            if fault == "has keys":
                other["n1"].client().set("old", "value")
            other["n1"].stop()
            other["n1"].environment = {"REDAN_SHARD": "1", "REDAN_HOME": home.peer_address}
            other["n1"].launch()
            cluster[0].until(lambda: states(cluster) == ["active", "registered"], "the registration")
            if fault == "down":
                other["n1"].wait_until_ready()
                other["n1"].kill()
            cluster[0].until(lambda: listed(cluster)["shards"][1]["problem"], "the problem to be shown")
            assert "must be running and empty" in refusal(cluster, "add", "1")
            assert (states(cluster), listed(cluster)["is_done"]) == (["active", "registered"], True)
            assert home.client().dbsize() == 0


def test_shard_list_exits_with_4_while_a_shard_does_not_answer(tmp_path):
    with ShardProcesses(tmp_path, shards=2) as cluster:
        command = ("ctl", "shard", "list", "--endpoint", cluster[0]["n1"].grpc_endpoint)
        cluster[0].until(lambda: not listed(cluster)["shards"][1]["problem"], "shard 1 to answer")
        redan(*command)
        cluster[1].kill_all()
        cluster[0].until(lambda: not listed(cluster)["shards"][1]["leader"], "shard 1 to be missed")
        assert "redan: shard 1: " in redan(*command, code=4)
        assert json.loads(redan(*command, "-o", "json", code=4))["shards"][1]["problem"]


@pytest.mark.nightly
def test_removed_shard_can_be_added_again_only_while_running(tmp_path):
    with ShardProcesses(tmp_path, shards=2) as cluster:
        [other] = cluster[1].running()
        cluster.shard_ctl("remove", "1")
        other.kill()
        assert "must be running and empty" in refusal(cluster, "add", "1")
        assert (states(cluster), listed(cluster)["is_done"]) == (["active", "retired"], True)
        other.start()
        cluster.shard_ctl("add", "1")
        assert states(cluster) == ["active", "active"]


@pytest.mark.nightly
def test_blocked_slot_move_reports_reason_and_can_be_stopped(tmp_path):
    with ShardProcesses(tmp_path, options=("--fsync", "os")) as cluster:
        cluster.prepare()
        cluster.start(1)
        # On a busy machine the time may run out before the plan is written.
        move = ("move", "0-9, 20", "--to", "1", "--timeout", "3")
        cluster[0].until(lambda: "not done in time" in refusal(cluster, *move), "the command to give up")
        cluster[0].until(lambda: "fsync = always" in listed(cluster)["shards"][0]["problem"], "the reason")
        assert listed(cluster)["slots_to_move"] == 11
        cluster[0].until(lambda: listed(cluster)["shards"][1]["leader"], "shard 1 to answer")
        assert "fsync = always" in redan("ctl", "shard", "list", "--endpoint", cluster.nodes()[0].grpc_endpoint)
        assert "the plan is done" in cluster.shard_ctl("stop")
        assert [shard["goal_slots"] for shard in listed(cluster)["shards"]] == [SLOTS, 0]
        for wrong in ("9-1", "16384", "1-2-3", "a"):
            assert f"{wrong!r} is not a slot" in refusal(cluster, "move", wrong, "--to", "1")
        for wrong in ("32", "one", "1-2", ""):
            assert f"{wrong!r} is not the number of a shard" in refusal(cluster, "add", wrong)
        assert "stays on shard 0" in refusal(cluster, "move", str(HOME_SLOT), "--to", "1")
        assert "nothing has changed" in cluster.shard_ctl("add", "1,", "1", "--dry-run")

        command = [sys.executable, "-m", "kvservice", "ctl", "shard", "add", "1"]
        command += ["--endpoint", cluster.nodes()[0].grpc_endpoint]
        # A shell that runs the tests in the background makes them ignore SIGINT, but a handler is not inherited.
        before = signal.signal(signal.SIGINT, signal.default_int_handler)
        with subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE, text=True) as adding:
            signal.signal(signal.SIGINT, before)
            reason = next((line for line in adding.stderr if "fsync = always" in line), None)
            adding.send_signal(signal.SIGINT)
            assert reason
            assert "It goes on" in adding.stderr.read()
        assert (adding.returncode, listed(cluster)["is_done"]) == (130, False)
