"""Backups, imports and exports of shards while nodes fail, shards are replaced and holds lapse, as real processes."""

from __future__ import annotations

import asyncio
import shutil
import signal
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
import redis

from kvservice.migration import exporter, shard_targets
from kvservice.state_machine.shard_plan import Plan
from redan.backup.v1.backup_pb2 import ReadShardsRequest
from redan.backup.v1.backup_pb2_grpc import BackupServiceStub
from tests.harness.backups import endpoint_of, listed, redan, redan_running, until_said
from tests.harness.certificates import authority, certificate
from tests.harness.cluster_processes import Writer
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses, cluster_port_client
from tests.harness.waiting import until
from tests.kvservice.backup.test_s3 import s3, server  # noqa: F401 - fixtures
from tests.kvservice.migration.servers import Node
from tests.system.test_backups import known_backups
from tests.system.test_shard_copies import (
    KEYS,
    answer_of,
    back_up,
    ctl,
    keys_of,
    node_of,
    remove_shard_1,
    restored_cluster,
    store,
)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ShardProcesses]:
    with ShardProcesses(tmp_path / "old", 2) as processes:
        store(processes.nodes()[0], KEYS)
        yield processes


def restored_keys(target: Any, folder: Path, *options: object, code: int = 0) -> list[bytes]:
    with restored_cluster(target, folder, *options, code=code) as nodes:
        return sorted(key for node in nodes for key in keys_of(node))


@pytest.mark.nightly
@pytest.mark.parametrize("dead", [pytest.param(0, marks=pytest.mark.nightly), 1])
def test_backup_with_one_shard_down_copies_other_shard_and_is_marked_unfinished(
    cluster: ShardProcesses, tmp_path: Path, dead: int
) -> None:
    target, nodes = tmp_path / "target", cluster.nodes()
    living = nodes[1 - dead]
    back_up(target, living)
    moment, recorded = listed(target)["restorable_on_all_shards"], known_backups(living)
    store(living, {cluster.key_on(1 - dead, "late").encode(): b"1"})
    nodes[dead].kill()

    def snapshots() -> int:
        return len((listed(target) if dead else listed(target)["shards"][0])["snapshots"])

    until(lambda: back_up(target, living, "--timeout", "1s", "--keep", 1, code=1) and snapshots() > 1, "a snapshot")
    assert known_backups(living) == recorded
    assert "unfinished: the last backup" in redan("backups", "list", target)
    assert "removed" not in redan("backups", "prune", target, "--keep", 1)
    assert moment <= listed(target)["restorable_on_all_shards"]
    assert "has not finished on all shards" in redan("restore", target, "--data-dir", tmp_path / "any", code=4)
    redan("restore", target, "--data-dir", tmp_path / "chosen", "--to-time", moment)
    assert "the latest time of all shards" in redan(
        "restore", target, "--data-dir", tmp_path / "no", "--to-time", "1ms ago", code=2
    )
    assert restored_keys(target, tmp_path / "new", code=4) == sorted(KEYS)


@pytest.mark.nightly
def test_backup_interrupted_before_copying_new_shard_still_restores_all_keys(tmp_path: Path) -> None:
    target = tmp_path / "target"
    with ShardProcesses(tmp_path / "old") as cluster:
        [home] = cluster.nodes()
        store(home, KEYS)
        cluster.prepare()
        back_up(target, home)
        record = (target / "shards.json").read_bytes()
        cluster.start(1)
        cluster.rebalance(2)
        back_up(target, home)
    # As a run leaves it that is killed after it has copied shard 0.
    (target / "shards.json").write_bytes(record)
    shutil.rmtree(target / "shards")
    assert "removed" not in redan("backups", "prune", target, "--keep", 1)
    assert restored_keys(target, tmp_path / "new", code=4) == sorted(KEYS)


@pytest.mark.nightly
def test_point_in_time_restore_picks_right_shard_when_shard_number_was_reused(
    cluster: ShardProcesses, tmp_path: Path
) -> None:
    target, home = tmp_path / "target", cluster.nodes()[0]
    back_up(target, home)
    early = listed(target)["restorable_on_all_shards"]
    remove_shard_1(home)
    cluster[1].kill_all()
    shutil.rmtree(cluster.folder_of(1))
    cluster.start(1)
    cluster.rebalance(2)
    store(home, late := {cluster.key_on(1, "late").encode(): b"1"})
    assert "shard 1 has left" in back_up(target, home, "--timeout", "5s", code=4)
    assert [shard["shard"] for shard in listed(target)["shards"]] == [1, 1]
    assert restored_keys(target, tmp_path / "early", "--to-time", early) == sorted(KEYS)
    assert "removed" in redan("backups", "prune", target, "--keep", 1)
    assert restored_keys(target, tmp_path / "late") == sorted(KEYS | late)


@pytest.mark.nightly
@pytest.mark.usefixtures("s3")
def test_continuous_backup_of_shards_to_s3_over_tls_survives_failovers(tmp_path: Path) -> None:
    target, output = "s3://backups/shards", tmp_path / "output"
    cert, key, ca = map(str, certificate(tmp_path, "node", authority(tmp_path, "ca"))[:3])
    tls = ("--grpc-tls-addr", "127.0.0.1:0", "--tls-cert", cert, "--tls-key", key, "--tls-ca", ca)
    with ShardProcesses(tmp_path / "old", 2, 3, tls) as cluster:

        def connecting() -> tuple[str, ...]:
            endpoint = endpoint_of(cluster[1].leader(), "grpc_tls")
            return "--endpoint", endpoint, "--cacert", ca, "--cert", cert, "--key", key

        following = ("--follow", "--interval", "100ms", "--snapshot-every", "2s", "--keep", 2)
        with redan_running(output, "backup", target, *connecting(), *following) as run:
            with Writer(cluster[0], pause_s=0.005) as writer:
                until_said(output, "following the log")
                for number in (1, 0):
                    writer.wait_for(100)
                    cluster[number].leader().kill()
                    cluster[number].leader()
                writer.wait_for(100)
                until_said(output, "removed the snapshot")
            run.send_signal(signal.SIGTERM)
            assert run.wait(TIMEOUT_S) == 0, output.read_text()
        keys = sorted(key for shard in cluster.shards.values() for key in keys_of(shard.leader()))
        assert set(keys) >= set(map(str.encode, writer.acknowledged))
        for arguments in (("export", "--rdb"), ("import", "--flush")):
            code, said = NodeProcess.redan(*arguments, str(tmp_path / "dump.rdb"), *connecting())
            assert (code, f"keys: {len(keys):,}," in said) == (0, True), said
    assert "all checksums match" in redan("backups", "verify", target)
    redan("backups", "prune", target, "--keep", 1)
    assert restored_keys(target, tmp_path / "new") == keys


@pytest.mark.nightly
def test_import_or_export_fails_if_slots_move_between_shards_while_it_runs(
    cluster: ShardProcesses, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, file = cluster.nodes()[0], tmp_path / "dump.rdb"
    convert, flush, moves = exporter._convert, shard_targets.ShardLoader.flush, iter(("0-999", "1000-1999"))

    def held_until_ms() -> int:
        with grpc.insecure_channel(endpoint_of(home)) as channel:
            shards = BackupServiceStub(channel).ReadShards(ReadShardsRequest(), timeout=TIMEOUT_S)
        [(_holder, until_ms)] = Plan.decode(shards.plan).holds
        return until_ms

    def until_renewed() -> None:
        before_ms = held_until_ms()
        until(lambda: held_until_ms() > before_ms, "a renewal")
        assert "an import or export is running" in ctl(home, "move", "0-9", "--to", 1, code=1)

    def move() -> None:
        command = ("ctl", "shard", "move", next(moves), "--to", "1", "--endpoint", endpoint_of(home))
        until(lambda: NodeProcess.redan(*command)[0] == 0, "the hold to lapse")

    async def convert_and_move(*arguments: Any) -> Any:
        monkeypatch.setattr(exporter, "_convert", convert)
        writer = await convert(*arguments)
        await asyncio.to_thread(move)
        return writer

    with closing(Node(home)) as node:
        assert node.redan("export", "--rdb", file).code == 0
        monkeypatch.setattr(shard_targets, "RENEW_SECONDS", 0.05)
        monkeypatch.setattr(shard_targets.ShardLoader, "flush", lambda loader: (until_renewed(), flush(loader)))
        assert node.redan("import", file, "--flush").code == 0

        monkeypatch.setattr(shard_targets, "RENEW_SECONDS", 3600)
        monkeypatch.setattr(shard_targets, "HOLD_SECONDS", 1)
        monkeypatch.setattr(exporter, "_convert", convert_and_move)
        ended = node.redan("export", "--rdb", tmp_path / "twice.rdb")
        assert (ended.code, "the plan has changed" in ended.said) == (1, True), ended
        assert [path.name for path in tmp_path.iterdir() if path.is_file()] == ["dump.rdb"]

        monkeypatch.setattr(shard_targets.ShardLoader, "flush", lambda loader: (move(), flush(loader)))
        ended = node.redan("import", file, "--flush")
        assert (ended.code, "incomplete" in ended.said, "another shard" in ended.said) == (1, True, True), ended
        monkeypatch.undo()
        assert node.redan("import", file, "--replace").code == 0
    assert sorted(key for each in cluster.nodes() for key in keys_of(each)) == sorted(KEYS)


@pytest.mark.parametrize("lost", [pytest.param(0, marks=pytest.mark.nightly), 1])
def test_lost_shard_rejects_writes_when_it_returns_after_being_replaced(
    cluster: ShardProcesses, tmp_path: Path, lost: int
) -> None:
    nodes, key = cluster.nodes(), cluster.key_on(lost, "new")
    old, living = nodes[lost], nodes[1 - lost]
    back_up(tmp_path / "target", living)
    old.kill()
    new = node_of(tmp_path / "new", lost, living if lost else None)
    redan("restore", tmp_path / "target", "--data-dir", new.data_dir, "--shard", lost, "--alone")

    def refuses_as_replaced() -> bool:
        old.read_addresses()
        try:
            with suppress(KeyError), cluster_port_client(old) as client:
                pytest.fail(f"the write was answered with {client.set(key, 'lost')}")
        except redis.RedisError as error:
            return "was replaced" in str(error)
        return False

    new.launch()
    try:
        until(lambda: "shard adopt" in str(answer_of(new, key)), "the refusal")
        ctl(living, "adopt", endpoint_of(new), "--yes")
        old.launch()
        until(refuses_as_replaced, "the refusal")
        assert answer_of(new, key) is None
        until(lambda: "REDAN.SHARD.ADOPT" in NodeProcess.redan("log", str(old.data_dir))[1], "the entry")
    finally:
        new.kill()
    living.kill()
    old.kill()
    old.launch()
    until(refuses_as_replaced, "the refusal without any other shard")
