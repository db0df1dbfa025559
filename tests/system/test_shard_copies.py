"""Backups, restores, imports and exports of a cluster with shards, as real processes."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
import redis

from kvservice.cli.program import run_command
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.migration.target import Target
from redan.migration.v1 import migration_pb2 as pb
from redan_client import RedanError
from tests.harness.backups import endpoint_of, listed, redan, redan_running, until_said
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses, cluster_port_client
from tests.harness.waiting import until
from tests.kvservice.migration.servers import LIBRARY, Node, redis_server

KEYS = {b"key:%d" % number: b"%d" % number for number in range(300)}


def store(node: NodeProcess, keys: dict[bytes, bytes]) -> None:
    with node.client() as client:
        for key, value in keys.items():
            client.set(key, value)


def keys_of(node: NodeProcess) -> list[bytes]:
    """Return the keys of a node's own shard."""
    with cluster_port_client(node) if "cluster" in node.addresses else node.client() as client:
        return client.keys()


def audited(node: NodeProcess, command: str) -> list[dict[str, object]]:
    """Wait for a node's audit events of a command."""
    return until(lambda: [it for it in node.events() if it["event"] == "audit" and it["command"] == command], command)


def back_up(target: Path, node: NodeProcess, *options: object, code: int = 0) -> str:
    ended, said = NodeProcess.redan("backup", str(target), "--endpoint", endpoint_of(node), *map(str, options))
    assert ended == code, said
    return said


def ctl(node: NodeProcess, *arguments: object, code: int = 0) -> str:
    # Tests poll the list while shards start or are down.
    codes = (0, 4) if arguments[0] == "list" and not code else code
    return redan("ctl", "shard", *arguments, "--endpoint", endpoint_of(node), code=codes)


def remove_shard_1(home: NodeProcess) -> None:
    trial = ["ctl", "shard", "remove", "1", "--dry-run", "--endpoint", endpoint_of(home)]
    until(lambda: run_command(trial) == 0, "the link to shard 1")
    ctl(home, "remove", 1)


def node_of(folder: Path, number: int, home: NodeProcess | None) -> NodeProcess:
    folder.mkdir(parents=True, exist_ok=True)
    options = ("--shard", str(number), "--home", endpoint_of(home, "peer")) if home else ()
    return NodeProcess(folder, "--cluster-addr", "127.0.0.1:0", *options)


@contextmanager
def launched(node: NodeProcess) -> Iterator[NodeProcess]:
    """Start a node, and wait only until it listens, because a shard is not ready before it has reached another."""
    node.launch()
    try:
        until(lambda: node.read_addresses() or "peer" in node.addresses, "the peer port")
        yield node
    finally:
        node.kill()


@contextmanager
def restored_cluster(target: Path, folder: Path, *options: object, code: int = 0) -> Iterator[list[NodeProcess]]:
    """Restore all shards, start them, and wait until they have finished their moves."""
    redan("restore", target, "--data-dir", folder / "all", *options, code=code)
    with ExitStack() as stack:
        nodes: list[NodeProcess] = []
        for number, path in enumerate(sorted((folder / "all").glob("shard-*")) or [folder / "all"]):
            node = node_of(folder / str(number), number, nodes[0] if nodes else None)
            node.data_dir = path
            nodes.append(stack.enter_context(launched(node)))
        for node in nodes:
            node.wait_until_ready()
        until(lambda: json.loads(ctl(nodes[0], "list", "-o", "json"))["is_done"], "the restored plan")
        yield nodes


def times_of(target: Path, shard: int, command: str) -> list[str]:
    log = redan("backups", "log", target, "--shard", shard)
    return re.findall(rf'commands (\S+Z)\n(?:    .*\n)*?.*"{command}"', log)


def test_point_in_time_restore_during_rebalance_has_each_key_once(tmp_path: Path) -> None:
    target, output = tmp_path / "target", tmp_path / "output"
    with ShardProcesses(tmp_path / "old") as cluster:
        [home] = cluster.nodes()
        store(home, KEYS)
        with redan_running(
            output, "backup", target, "--endpoint", endpoint_of(home), "--follow", "--interval", "100ms"
        ) as it:
            until_said(output, "following the log")
            cluster.prepare()
            cluster.start(1)
            cluster.rebalance(2)
            until_said(output, "shard 1: restorable")
            ctl(home, "move", "0-999", "--to", 1)
            remove_shard_1(home)
            it.send_signal(signal.SIGTERM)
            assert it.wait(TIMEOUT_S) == 0, output.read_text()
        assert "all checksums match" in redan("backups", "verify", target)
        before = ctl(home, "list", "-o", "json")

        moments = {
            "before": listed(target)["restorable"][0]["first_time"],
            "given": times_of(target, 0, "REDAN.SHARD.GIVE")[-2],
            "taken": times_of(target, 0, "REDAN.SHARD.PART")[-2],
            "after": listed(target)["restorable_on_all_shards"],
        }
        for name, moment in moments.items():
            with restored_cluster(target, tmp_path / name, "--to-time", moment) as nodes:
                assert len(nodes) == (1 if name in ("before", "after") else 2)
                assert sorted(key for node in nodes for key in keys_of(node)) == sorted(KEYS)
        # The copies ran beside the original, and have not touched it.
        assert sorted(key for node in cluster.nodes() for key in keys_of(node)) == sorted(KEYS)
        assert re.findall(r'"cluster_id": "\w+"', before) == re.findall(
            r'"cluster_id": "\w+"', ctl(home, "list", "-o", "json")
        )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ShardProcesses]:
    with ShardProcesses(tmp_path / "old") as processes:
        store(processes.nodes()[0], KEYS)
        processes.prepare()
        processes.start(1)
        processes.rebalance(2)
        yield processes


@pytest.mark.nightly
def test_shards_restored_one_by_one_form_cluster_separate_from_original(
    cluster: ShardProcesses, tmp_path: Path
) -> None:
    target, (home, other) = tmp_path / "target", cluster.nodes()
    back_up(target, other)
    with cluster_port_client(other) as client:
        client.set(late := cluster.key_on(1, "late"), "1")
    assert "removed the snapshot" in back_up(target, home, "--keep", 1)
    moment = listed(target)["restorable_on_all_shards"]
    assert moment in redan("restore", target, "--data-dir", tmp_path / "no", "--shard", 1, code=2)
    assert "--to-time" in redan("restore", target, "--data-dir", tmp_path / "no", "--to-index", 5, code=2)
    relative = ("--shard", 1, "--to-time", "1ms ago", "--restore-id", "staging")
    assert "need the same moment" in redan("restore", target, "--data-dir", tmp_path / "no", *relative, code=2)
    options = ("--to-time", moment, "--restore-id", "staging")
    assert "had no shard 2" in redan("restore", target, "--data-dir", tmp_path / "no", "--shard", 2, *options)
    for number in (0, 1):
        redan("restore", target, "--data-dir", tmp_path / str(number) / "data", "--shard", number, *options)

    with launched(node_of(tmp_path / "1", 1, home)) as misled:
        until(lambda: "belongs to shard 0" in misled.log_path.read_text(), "the original to refuse the copy")
    with launched(node_of(tmp_path / "0", 0, None)) as new_home, node_of(tmp_path / "1", 1, new_home) as new_other:
        new_home.wait_until_ready()
        remove_shard_1(new_home)
        assert (sorted(keys_of(new_home)), keys_of(new_other)) == (sorted([*KEYS, late.encode()]), [])
    assert late.encode() in keys_of(other)


@pytest.mark.nightly
@pytest.mark.parametrize("lost", [pytest.param(0, marks=pytest.mark.nightly), 1])
def test_restored_shard_replaces_lost_one_only_if_no_slots_moved_since_backup(
    cluster: ShardProcesses, tmp_path: Path, lost: int
) -> None:
    nodes, key = cluster.nodes(), cluster.key_on(lost)
    back_up(tmp_path / "early", nodes[0])
    ctl(nodes[0], "move", "0-9", "--to", 1)
    back_up(tmp_path / "late", nodes[0])
    living = nodes[1 - lost]

    @contextmanager
    def alone(name: str) -> Iterator[NodeProcess]:
        node = node_of(tmp_path / f"from-{name}", lost, nodes[0] if lost else None)
        redan("restore", tmp_path / name, "--data-dir", node.data_dir, "--shard", lost, "--alone")
        node.launch()
        try:
            until(lambda: "shard adopt" in str(answer_of(node, key)), "the refusal")
            yield node
        finally:
            node.kill()

    with alone("early") as node:
        assert "still has a node" in ctl(living, "adopt", endpoint_of(node), "--yes", code=2)
        nodes[lost].kill()
        assert "disagree about the slots 0-9." in ctl(living, "adopt", endpoint_of(node), "--yes", code=1)
        assert "shard adopt" in str(answer_of(node, key))
    with alone("late") as node:
        assert "add --yes" in ctl(living, "adopt", endpoint_of(node))
        for _ in range(2):
            ctl(living, "adopt", endpoint_of(node), "--yes")
        assert answer_of(node, key) == KEYS.get(key.encode())
        home = living if lost else node
        remove_shard_1(home)
        assert sorted(keys_of(home)) == sorted(KEYS)


@pytest.mark.nightly
def test_recovered_shard_serves_only_after_operator_accepts_it_back_into_cluster(cluster: ShardProcesses) -> None:
    (home, other), key = cluster.nodes(), cluster.key_on(1)
    other.kill()
    redan("recover", other.data_dir, "--name", other.name, "--yes")
    other.launch()
    until(lambda: "shard adopt" in str(answer_of(other, key)), "the refusal")
    ctl(home, "adopt", endpoint_of(other), "--yes")
    for node in (home, other):
        assert [bool(line["index"]) for line in audited(node, "AdoptPlan")] == [True]
    remove_shard_1(home)
    assert sorted(keys_of(home)) == sorted(KEYS)


@pytest.mark.nightly
def test_shard_whose_directory_was_deleted_refuses_to_start_and_is_restored_from_its_rescued_keys(
    cluster: ShardProcesses, tmp_path: Path
) -> None:
    (home, other), key = cluster.nodes(), cluster.key_on(1)
    other.pause()
    shutil.rmtree(other.data_dir)
    other.resume()
    assert other.wait() == 3
    other.launch()
    assert other.wait() == 2
    node = node_of(tmp_path / "restored", 1, home)
    command = str(other.wait_for_events("cluster_refused")[0]["error"]).split("`")[1]
    redan(*shlex.split(command.replace("NEW", str(node.data_dir)))[1:])
    node.launch()
    try:
        until(lambda: "shard adopt" in str(answer_of(node, key)), "the refusal")
        ctl(home, "adopt", endpoint_of(node), "--yes")
        remove_shard_1(home)
        assert sorted(keys_of(home)) == sorted(KEYS)
    finally:
        node.kill()


def test_shard_restarted_alone_serves_only_after_reaching_another_shard_or_operator_override(
    cluster: ShardProcesses,
) -> None:
    (home, other), key = cluster.nodes(), cluster.key_on(1)
    for way in ("operator", "another shard"):
        home.kill()
        other.kill()
        other.launch()
        until(lambda: "redan ctl shard serve" in str(answer_of(other, key)), "the refusal")
        if way == "operator":
            ctl(other, "serve")
            assert [line["shard"] for line in audited(other, "ServeShard")] == [1]
        else:
            home.start()
        until(lambda: answer_of(other, key) == KEYS[key.encode()], "the shard to serve")


def answer_of(node: NodeProcess, key: str) -> object:
    node.read_addresses()
    try:
        with cluster_port_client(node) as client:
            return client.get(key)
    except (redis.RedisError, KeyError) as error:
        return error


@pytest.mark.nightly
def test_rdb_files_of_several_primaries_are_split_across_shards_and_exported_as_one(
    cluster: ShardProcesses, tmp_path: Path
) -> None:
    files = [tmp_path / name / "dump.rdb" for name in ("first", "second")]
    for file in files:
        with redis_server(file.parent) as source:
            source("DEBUG POPULATE 500", file.parent.name)
            source("SADD", f"large {file.parent.name}", *(f"member {number}" for number in range(20_000)))
            source("SELECT 3")
            source("SET", file.parent.name, 1, "EX", 9000)
            source("FUNCTION LOAD", LIBRARY)
            source("SAVE")
    home, other = cluster.nodes()
    with closing(Node(other)) as node:
        ended = node.redan("import", *files, "--flush")
        assert (ended.code, "keys: 1,004, libraries: 1," in ended.said) == (0, True), ended
        assert 400 < len(keys_of(home)) == 1002 - len(keys_of(other)) < 600
        assert {slot_of(key) < SLOTS // 2 for key in keys_of(home)} != {
            slot_of(key) < SLOTS // 2 for key in keys_of(other)
        }

        assert node.redan("import", *files, "--verify")[:2] == (0, "")
        assert node.redan("import", files[0], "--verify").listed.count("only in the cluster") == 502

        assert node.redan("export", "--rdb", tmp_path / "dump.rdb").code == 0
        with redis_server(tmp_path) as loaded:
            assert (loaded("DBSIZE"), loaded("SCARD", "large second"), loaded("FCALL price 0")) == (1002, 20_000, 1)
            assert len(loaded.content()["databases"]["3"]) == 2
            loaded("ACL SETUSER default -psync")
            assert "scanning" in node.redan("import", loaded.url, "--no-follow", "--flush").said
            assert node.redan("import", loaded.url, "--verify")[:2] == (0, "")


@pytest.mark.nightly
def test_slots_cannot_move_between_shards_while_import_holds_lock_on_slot_map(cluster: ShardProcesses) -> None:
    home = cluster.nodes()[0]
    version = int(json.loads(ctl(home, "list", "-o", "json"))["goal_version"])
    with Target([endpoint_of(home)]) as target:
        key = cluster.key_on(1).encode()
        with pytest.raises(RedanError, match="another shard"):
            target.call("ImportKeys", pb.ImportKeysRequest(records=b"\0%c%b\x01v" % (len(key), key)))
        target.call("HoldPlan", pb.HoldPlanRequest(goal_version=version, holder="test", seconds=3600))
        assert "an import or export is running" in ctl(home, "move", "0-9", "--to", 1, code=1)
        target.call("HoldPlan", pb.HoldPlanRequest(goal_version=version, holder="test"))
        ctl(home, "move", "0-9", "--to", 1)
        with pytest.raises(RedanError, match="the plan has changed"):
            target.call("HoldPlan", pb.HoldPlanRequest(goal_version=version, holder="test"))
