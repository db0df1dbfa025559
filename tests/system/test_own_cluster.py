"""A node does not serve as a cluster of its own while there is evidence that it belongs elsewhere."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from kvservice.node.redis_files import REDIS_FILES
from tests.harness.backups import back_up, endpoint_of, redan
from tests.harness.cluster_processes import NO_SECRET, ClusterNode, ClusterProcesses, free_ports
from tests.harness.links import NamespaceLinks, NamespaceNode
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

EXIT_USAGE = 2


def refusal_of(node: NodeProcess) -> str:
    node.launch()
    try:
        until(lambda: not node.is_running or b"node_ready" in node.log_path.read_bytes(), "the node to decide")
        assert b"node_ready" not in node.log_path.read_bytes(), "the node serves"
        assert node.wait() == EXIT_USAGE
    finally:
        node.kill()
    return str(node.wait_for_events("cluster_refused")[0]["error"])


def ways_of_entering(node: ClusterNode) -> list[object]:
    return [line["how"] for line in node.events() if line["event"] == "cluster_entered"]


@pytest.fixture
def grown(tmp_path: Path) -> Iterator[ClusterProcesses]:
    """Three voters, whose first node has no flags about the others, has lost its disk, and is down."""
    cluster = ClusterProcesses(tmp_path, 1)
    first = cluster.nodes["n1"] = ClusterNode("n1", tmp_path / "n1", free_ports(1)[0])
    with cluster:
        first.client().set("order", "paid")
        for name in ("n2", "n3"):
            cluster.joining(name).start()
            cluster.ctl("promote", name)
        cluster.until_all_applied()
        first.kill()
        cluster.lose_disk(first)
        cluster.leader()
        yield cluster


def test_first_node_that_lost_its_disk_returns_as_a_member(grown: ClusterProcesses) -> None:
    first = grown["n1"]
    first.launch()
    first.wait_for_events("quarantine_ended")
    first.read_addresses()
    assert ways_of_entering(first)[-1] == "comes back without its data"
    grown.until(lambda: first.client().get("order") == b"paid", "the old key")
    first.client().set("later", 1)
    assert grown["n2"].client().get("later") == b"1"
    first.stop()
    assert first.start().client().get("later") == b"1"


def take_write_unseen(cluster: ClusterProcesses) -> None:
    """Let the first node take a write while the others are paused, and wait until it has stopped for that."""
    first, others = cluster["n1"], cluster.running()
    for other in others:
        other.pause()
    first.start().client().set("unseen", 1)
    for other in others:
        other.resume()
    assert first.wait() == EXIT_USAGE
    assert first.has_said("cluster_mistaken")


def test_first_node_that_has_taken_writes_stops_and_stays_down_when_a_member_dials_it(grown: ClusterProcesses) -> None:
    take_write_unseen(grown)
    grown.kill_all()
    refusal = refusal_of(grown["n1"])
    assert "--join" in refusal
    assert "redan recover" in refusal


def test_first_node_stops_although_another_node_that_lost_its_disk_has_joined_it(grown: ClusterProcesses) -> None:
    first, others = grown["n1"], grown.running()
    for other in others:
        other.pause()
    first.start()
    grown.nodes["n4"] = ClusterNode("n4", grown.folder / "n4", free_ports(1)[0], "--join", first.peer_address)
    grown["n4"].start()
    for other in others:
        other.resume()
    assert first.wait() == EXIT_USAGE
    assert "any node that has joined it" in str(first.wait_for_events("cluster_refused")[0]["error"])


def test_recovered_node_keeps_serving_while_its_former_members_dial_it(grown: ClusterProcesses) -> None:
    take_write_unseen(grown)
    first = grown["n1"]
    redan("recover", first.data_dir, "--name", "n1", "--yes")
    first.start().wait_for_events("peer_refused", 2)
    assert first.client().get("unseen") == b"1"


def test_new_node_at_the_address_of_a_removed_member_survives_a_member_that_missed_the_removal(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 4) as cluster:
        absent, removed = cluster["n2"], cluster["n4"]
        absent.stop()
        cluster.leader()
        cluster.ctl("remove", "n4")
        removed.kill()
        with ClusterNode("n4", tmp_path / "new", int(removed.peer_address.rpartition(":")[2])) as new:
            new.client().set("order", "paid")
            # The member must dial its former peer before it learns of the removal.
            others = cluster.running()
            for other in others:
                other.pause()
            absent.launch()
            new.wait_for_events("peer_refused")
            for other in others:
                other.resume()
            absent.wait_until_ready()
            assert not new.has_said("cluster_mistaken")
            assert new.client().get("order") == b"paid"


def test_single_voter_survives_the_start_of_a_recovered_copy_of_its_replica(tmp_path: Path) -> None:
    with ClusterNode("n1", tmp_path / "n1", free_ports(1)[0]) as first:
        joins = ("--join", first.peer_address, "--read-replica", "yes")
        with ClusterNode("n2", tmp_path / "n2", free_ports(1)[0], *joins) as replica, replica.client() as client:
            # The copy dials the members of the original for as long as it replays these.
            client.setrange("bits", 30_000_000, "x")
            for _ in range(12):
                client.bitop("not", "bits", "bits")
        redan("recover", replica.data_dir, "--name", "n2", "--yes")
        with ClusterNode("n2", tmp_path / "n2", free_ports(1)[0]):
            assert not first.has_said("cluster_mistaken")
            assert first.client().exists("bits")


def test_lone_learner_that_starts_late_stops_the_first_node_that_lost_its_disk(tmp_path: Path) -> None:
    with ClusterNode("n1", tmp_path / "n1", free_ports(1)[0]) as first:
        with ClusterNode("n2", tmp_path / "n2", free_ports(1)[0], "--join", first.peer_address) as learner:
            first.kill()
        shutil.rmtree(first.data_dir)
        first.start().client().set("unseen", 1)
        try:
            learner.launch()
            assert first.wait() == EXIT_USAGE
        finally:
            learner.kill()


def test_single_node_of_shard_0_that_lost_its_disk_stops_serving_when_another_shard_dials_it(tmp_path: Path) -> None:
    with ShardProcesses(tmp_path, nodes=1) as shards:
        shards.prepare()
        home = shards[0]["n1"]
        with ClusterProcesses(shards.folder_of(1), 1, "--shard", "1", "--home", home.peer_address):
            home.kill()
            shutil.rmtree(home.data_dir)
            home.launch()
            home.wait_for_events("cluster_mistaken")
            home.wait_for_events("cluster_awaited")
            home.read_addresses()
            with pytest.raises(redis.BusyLoadingError):
                home.client().set("key", 1)


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="needs root and ip for network namespaces")
@pytest.mark.parametrize("has_secret", [True, False])
def test_first_node_waits_for_members_on_other_machines_and_believes_only_those_with_the_secret(
    has_secret: bool, tmp_path: Path
) -> None:
    options = () if has_secret else (*NO_SECRET, "--cluster-secret-optional", "yes")
    with NamespaceLinks(["n1", "n2"]) as links, ExitStack() as nodes:
        first = nodes.enter_context(NamespaceNode("n1", tmp_path / "n1", links, *options))
        nodes.enter_context(NamespaceNode("n2", tmp_path / "n2", links, "--join", first.peer_address, *options))
        first.kill()
        shutil.rmtree(first.data_dir)
        first.add_options("--cluster-secret-optional", "no")
        first.launch()
        first.wait_for_events("quarantine_begun" if has_secret else "peer_refused")
        first.wait_for_events("cluster_entered")
        assert ways_of_entering(first) == ["comes back without its data" if has_secret else "founded it"]
        assert not first.has_said("cluster_mistaken")


@pytest.mark.parametrize("flag", ["--initial-cluster", "--join"])
@pytest.mark.parametrize("origin", ["restored", "served alone"])
def test_cluster_of_one_refuses_flags_that_name_other_members(flag: str, origin: str, tmp_path: Path) -> None:
    own, other = free_ports(2)
    value = f"127.0.0.1:{other}" if flag == "--join" else f"n1=127.0.0.1:{own},n2=127.0.0.1:{other}"
    node = ClusterNode("n1", tmp_path / "n1", own, flag, value)
    with NodeProcess(tmp_path) as single:
        single.client().set("stock", 1)
        back_up(tmp_path / "backups", single)
    if origin == "restored":
        redan("restore", tmp_path / "backups", "--data-dir", node.data_dir, "--name", "n1")
    else:
        single.data_dir.rename(node.data_dir)
    assert f"start that node without {flag}" in refusal_of(node)
    with ClusterNode("n1", tmp_path / "n1", own) as alone:
        assert alone.client().get("stock") == b"1"


@pytest.mark.parametrize("directive", REDIS_FILES)
@pytest.mark.parametrize("named_by", ["default", "redis.conf"])
def test_empty_node_refuses_to_start_beside_a_file_of_redis(directive: str, named_by: str, tmp_path: Path) -> None:
    if named_by == "default":
        node, file = NodeProcess(tmp_path), tmp_path / "data" / REDIS_FILES[directive]
    else:
        (conf := tmp_path / "redis.conf").write_text(f'dir "{tmp_path}/redis"\n{directive} orders\n')
        node, file = NodeProcess(tmp_path, str(conf)), tmp_path / "redis" / "orders"
    file.parent.mkdir()
    file.touch()
    refusal = refusal_of(node)
    assert str(file) in refusal
    assert "redan import" in refusal
    file.unlink()
    with node:
        assert node.client().dbsize() == 0


@pytest.mark.parametrize("name", REDIS_FILES.values())
def test_node_with_data_starts_beside_a_file_of_redis_but_backup_job_fails(name: str, tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        node.client().set("order", "paid")
    (file := node.data_dir / name).touch()
    os.utime(file, (1000, 1000))
    with node, node.client() as client:
        assert client.get("order") == b"paid"
        for command in ("SAVE", "BGSAVE", "BGREWRITEAOF"):
            with pytest.raises(redis.ResponseError, match=f"{name} is a file of Redis"):
                client.execute_command(command)
        client.set("later", 1)
        redan("ctl", "snapshot", "--endpoint", endpoint_of(node))
        assert client.lastsave().timestamp() == 1000
        file.unlink()
        assert client.save()
        assert client.lastsave().timestamp() > 1000


def test_backup_job_fails_if_redis_writes_its_file_after_the_node_has_started(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        (node.data_dir / "dump.rdb").touch()
        with pytest.raises(redis.ResponseError, match="is a file of Redis"):
            node.client().bgsave()
