"""When a majority loses its data at once, no wrong reply is given, and an operator can recover everything."""

from __future__ import annotations

import re
import sys
from pathlib import Path

from helm.redan.files.start import cluster_of, warn_if_ahead
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, Writer, missing
from tests.harness.failovers import flip_newest_segment


def test_cluster_with_two_corrupt_logs_elects_no_leader_and_is_recovered_from_third(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        with Writer(cluster) as writer:
            writer.wait_for(200)
            keys = writer.stop()
        cluster.until_all_applied()
        cluster.kill_all()
        *damaged, whole = cluster.nodes.values()
        for node in damaged:
            flip_newest_segment(node)
        for node in cluster.nodes.values():
            node.launch()
        for node in damaged:
            cluster.until(lambda node=node: _waits_for_others(node), f"{node.name} to wait for others")  # type: ignore[misc]
            node.wait_for_events("damage_set_aside")
        # Two of the three nodes have forgotten what they acknowledged, so their votes must not elect a leader.
        cluster.until(lambda: _waits_for_a_leader(whole), "the whole one to read its log")
        assert {node.status().last_index for node in damaged} == {0}
        cluster.kill_all()
        code, said = whole.redan("recover", str(whole.data_dir), "--name", whole.name, "--yes")
        assert code == 0, said
        whole.start()
        assert missing(whole, keys) == []


def _waits_for_a_leader(node: ClusterNode) -> bool:
    node.read_addresses()
    return "grpc" in node.addresses and list(node.status().not_ready) == ["no leader"]


def _waits_for_others(node: ClusterNode) -> bool:
    node.read_addresses()
    return "grpc" in node.addresses and {"no leader", "quarantined"} <= set(node.status().not_ready)


def test_data_loss_on_sole_voter_raises_alarm_and_cluster_is_recovered_from_learner(
    tmp_path: Path, capsys, monkeypatch
) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        voter, learner = cluster["n1"], cluster.joining("n2").start()
        assert voter.client().set("kept", "yes")
        cluster.until_all_applied()
        voter.kill()
        cluster.lose_disk(voter)
        members = f"n1={voter.peer_address},n2={learner.peer_address}"
        port = int(voter.peer_address.rpartition(":")[2])
        voter = cluster.nodes["n1"] = ClusterNode("n1", tmp_path / "n1", port, "--initial-cluster", members)
        voter.launch()
        cluster.until(lambda: _waits_for_others(voter), "the voter to finish loading")
        assert not voter.has_said("replay_progress")
        for node in (learner, voter):
            cluster.until(lambda node=node: re.match("The only voter has lost.*point", _alarms(node)), "the alarm")
            assert node.status().verdict.speed.startswith("The only voter has lost its data")
        point = _alarms(voter).split()[-1]
        cluster.kill_all()

        def recover(at: str) -> int:
            return learner.redan("recover", str(learner.data_dir), "--name", "n2", "--at", at, "--yes")[0]

        monkeypatch.setenv("PATH", str(Path(sys.executable).parent))
        warn_if_ahead(learner.data_dir, "n2", int(point.split(":")[2]) - 2)
        assert "has 2 log entries beyond the recovery point" in capsys.readouterr().err
        meta = (learner.data_dir / "META").read_bytes()
        assert (recover(f"{point}0"), recover(point)) == (2, 0)
        # Simulate a kill of `redan recover` between writing the log and writing the new cluster id.
        (learner.data_dir / "META").write_bytes(meta)
        assert (recover(point), recover(point)) == (0, 2)
        assert learner.start().client().get("kept") == b"yes"
        assert cluster_of(learner.data_dir)[0] == learner.status().cluster_id != point.split(":")[1]


def _alarms(node: ClusterNode) -> str:
    return " ".join(alarm.text for alarm in node.status().verdict.alarms)
