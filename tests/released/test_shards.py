"""A release's shard data and backups open without loss, and its shards can be upgraded node by node."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.backups import redan
from tests.harness.cluster_processes import ClusterNode, Writer
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, having, label, older_nightly, own_ports, unpack
from tests.system.test_shard_copies import ctl, keys_of, restored_cluster
from tests.system.test_shard_moves import make_leader

PEER_PORTS = (17411, 17412)
KEYS = 1500
FIRST_EXPIRY_MS = 4_102_444_800_000


def check_keys(node: NodeProcess) -> None:
    with node.client() as client, client.pipeline(transaction=False) as pipeline:
        expected = []
        for number in range(KEYS):
            pipeline.get(f"k{number}").pexpiretime(f"k{number}")
            pipeline.hgetall(f"h{number}").hpexpiretime(f"h{number}", "f")
            expected += [b"%d" % number, FIRST_EXPIRY_MS + number, {b"f": b"%d" % number}, [FIRST_EXPIRY_MS + number]]
        assert pipeline.execute() == expected
        assert client.dbsize() == 2 * KEYS


@pytest.mark.slow
@pytest.mark.parametrize("archive", older_nightly(having("two-shards-killed.tgz")), ids=label)
def test_slot_move_interrupted_by_kill_in_earlier_release_finishes_after_upgrade(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    nodes = []
    for number, port in enumerate(PEER_PORTS):
        options = ("--shard", str(number), "--home", f"127.0.0.1:{PEER_PORTS[0]}") if number else ()
        node = ClusterNode("n1", tmp_path / f"node-{number}", port, "--cluster-addr", "127.0.0.1:0", *options)
        node.data_dir = tmp_path / f"shard-{number}"
        nodes.append(node)
    with own_ports(), ExitStack() as stack:
        for node in nodes:
            stack.callback(node.kill)
            node.launch()
        home = nodes[0]
        home.wait_until_ready()
        until(lambda: json.loads(ctl(home, "list", "-o", "json"))["is_done"], "the removal of shard 1")
        assert len(keys_of(home)) == 2 * KEYS
        check_keys(home)


@pytest.mark.slow
@pytest.mark.parametrize("archive", older_nightly(having("backup-of-shards.tgz")), ids=label)
def test_sharded_backup_of_earlier_release_restores_each_key_once(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    redan("backups", "verify", tmp_path / "backup")
    with restored_cluster(tmp_path / "backup", tmp_path / "restored") as nodes:
        first, second = (set(keys_of(node)) for node in nodes)
        assert (len(first | second), first & second) == (2 * KEYS, set())
        assert min(len(first), len(second)) > KEYS // 2
        check_keys(nodes[1])


@pytest.mark.nightly
@pytest.mark.timeout(600)  # Twelve starts.
def test_rolling_upgrade_of_two_shards_loses_no_write_during_slot_moves(tmp_path: Path) -> None:
    with ShardProcesses(tmp_path, 2, 3, program=released_program(LATEST)) as cluster:
        with Writer(cluster[0]) as writer:
            for number, shard in cluster.shards.items():
                for node in shard.nodes.values():
                    writer.wait_for(30)
                    assert node.stop() == 0
                    TODAY.is_run_by(node)
                    node.start()
                    if (number, node.name) == (0, "n2"):
                        # Slots move in both directions between a new leader and the old shard. Once all nodes of one
                        # shard are new, its feature level rises, and moves wait for the other.
                        make_leader(shard, node)
                        cluster.shard_ctl("move", "0-999", "--to", "1")
                        cluster.shard_ctl("move", "15000-15999", "--to", "0")
            cluster.shard_ctl("move", "0-499", "--to", "0")
            writer.wait_for(30)
            acknowledged = writer.stop()
        for shard in cluster.shards.values():
            with shard.leader().client() as client:
                assert [key for key in acknowledged if not client.exists(key)] == []
