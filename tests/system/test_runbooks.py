"""The manual's steps for damage, deleted data and a forgotten password work on real nodes."""

from __future__ import annotations

import re
import shutil
from datetime import datetime, timedelta
from pathlib import Path

import pytest
import redis

from tests.harness.backups import redan, restored
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.manual import commands, restore_before, shell
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.system.test_shard_copies import launched, node_of

KEYS = [b"first", b"in-snapshot", b"after-snapshot", b"second-last", b"last"]


def fill(node: NodeProcess) -> None:
    with node.client() as client:
        for key in KEYS:
            client.set(key, "value")
            if key == b"in-snapshot":
                client.save()


def keys_of(node: NodeProcess) -> set[bytes]:
    with node.client() as client:
        return set(client.keys())


def damage_entry(directory: Path, key: bytes) -> None:
    [segment] = (directory / "wal").glob("*.wal")
    with segment.open("r+b") as file:
        file.seek(file.read().index(key))
        file.write(b"?")


@pytest.mark.nightly
def test_redan_recover_uses_snapshot_and_wal_that_startup_moved_aside(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        survivor = cluster["n3"]
        fill(survivor)
        cluster.until_all_applied()
        cluster.until(lambda: '"last"' in redan("log", survivor.data_dir), "the last key on disk")
        cluster.kill_all()
        damage_entry(survivor.data_dir, b"first")
        survivor.launch()
        survivor.wait_for_events("quarantine_begun")
        while_running = redan("recover", survivor.data_dir, "--name", "n3", "--yes", code=3)
        survivor.kill()
        [snapshot] = survivor.data_dir.glob("damaged/*/*.snap")
        [recover] = commands("docs/guides/trouble.md", "The majority is lost", survivor.data_dir)
        assert str(snapshot) in shell(recover, tmp_path, code=2)
        point = re.findall("recovery point (.+)", while_running)[0]
        shell(f"{recover} --yes --at {point}", tmp_path)
        assert keys_of(survivor.start()) == set(KEYS)
        assert snapshot.exists()
        assert keys_of(cluster.joining("n4").start()) == set(KEYS)


def test_node_with_corrupt_meta_file_starts_no_empty_cluster_and_can_be_restored(tmp_path):
    with ClusterProcesses(tmp_path, 2) as cluster:
        survivor, lost = cluster.nodes.values()
        fill(survivor)
        cluster.kill_all()
        cluster.lose_disk(lost)
        (survivor.data_dir / "META").write_text("damaged")
        survivor.launch()
        survivor.wait_for_events("damage_set_aside")
        cluster.until(lambda: survivor.read_addresses() or "peer" in survivor.addresses, "the peer port")
        survivor.kill()
        for node in (survivor, lost):
            node.launch()
        for node in (survivor, lost):
            until(
                lambda node=node: re.search("its data is in damaged/|cluster_entered", node.log_path.read_text()),
                "a decision",
            )
            assert not node.has_said("cluster_entered")
    assert "redan restore" in redan("recover", survivor.data_dir, "--name", "n1", "--yes", code=1)
    with restored(survivor.data_dir, tmp_path) as node:
        assert keys_of(node) == set(KEYS)


@pytest.mark.nightly
def test_restore_and_recover_report_entries_lost_to_wal_corruption(tmp_path):
    with NodeProcess(tmp_path) as node:
        fill(node)
        node.kill()
    damage_entry(node.data_dir, b"second-last")
    refusal = redan("restore", node.data_dir, "--data-dir", tmp_path / "new", code=3)
    [(loss, index)] = re.findall(r"(damaged or missing after entry (\d+))", refusal)
    with restored(node.data_dir, tmp_path / "new", "--to-index", index) as new:
        assert keys_of(new) == set(KEYS[:3])
    # This log begins after a snapshot.
    with restored(new.data_dir, tmp_path / "again") as again:
        assert keys_of(again) == set(KEYS[:3])
    assert loss in redan("recover", node.data_dir, "--name", "n1", "--yes")
    with node:
        assert keys_of(node) == set(KEYS[:3])


@pytest.mark.nightly
@pytest.mark.parametrize("has_snapshot", [True, False])
def test_a_flushall_is_undone_from_a_copy_of_the_data_directory(tmp_path, has_snapshot):
    with NodeProcess(tmp_path) as node, node.client() as client:
        if has_snapshot:
            fill(node)
        else:
            client.mset(dict.fromkeys(KEYS, "value"))
        client.pipeline(transaction=False).set("in-the-same-entry", 1).delete("in-the-same-entry").flushall().execute()
        client.save()
        copy, find, restore = commands("docs/guides/trouble.md", "Data was deleted", node.data_dir)
        shell(copy, tmp_path)
    restore_before(find, restore, tmp_path)
    node.data_dir = tmp_path / "restored"
    with node:
        assert keys_of(node) == set(KEYS)


@pytest.mark.nightly
def test_shards_are_restored_together_from_their_data_directories(tmp_path):
    with ShardProcesses(tmp_path / "old", 2) as cluster:
        keys, client = [cluster.key_on(0), cluster.key_on(1)], cluster.nodes()[0].client()
        for key in keys:
            client.set(key, "value")
        moment = datetime.now().astimezone() + timedelta(milliseconds=50)
        until(lambda: datetime.now().astimezone() > moment + timedelta(milliseconds=50), "the moment to pass")
        client.flushall()
        for number, node in enumerate(cluster.nodes()):
            copy = shutil.copytree(node.data_dir, tmp_path / f"copy-{number}")
            options = ("--shard", number, "--to-time", moment.isoformat(), "--restore-id", "undo")
            redan("restore", copy, "--data-dir", tmp_path / str(number) / "data", *options)
    with launched(node_of(tmp_path / "0", 0, None)) as home, node_of(tmp_path / "1", 1, home):
        until(lambda: [*map(home.client().get, keys)] == [b"value"] * 2, "both keys", ignoring=(redis.RedisError,))


def client_of(node: NodeProcess, user: str | None, password: str | None) -> redis.Redis:
    retry = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
    return redis.Redis(*node.addresses["resp"], username=user, password=password, retry=retry)


@pytest.mark.nightly
@pytest.mark.parametrize(("shards", "members"), [(1, 1), (1, 3), pytest.param(2, 1, marks=pytest.mark.nightly)])
def test_forgotten_admin_password_can_be_reset_without_changing_other_users(tmp_path, shards, members):
    with ShardProcesses(tmp_path, shards, members) as cluster:
        chosen = (cluster[0].followers() or cluster.nodes())[-1]
        with chosen.client() as client:
            for rules in ("admin on >forgotten +@all -acl", "shop on >sell ~shop:* +get", "default off"):
                client.execute_command("ACL", "SETUSER", *rules.split())
            others = client.acl_list()[1:]
        (tmp_path / "new-password").write_text("a new one\n")
        [reset] = commands("docs/guides/security.md", "Reset a forgotten password", chosen.data_dir)
        shell(reset, tmp_path)
        assert chosen.has_said("admin_reset", user="admin")
        chosen.kill()
        assert "not confirmed" in shell(f"{reset} --user other --timeout 0.1", tmp_path, code=1)
        assert not list(chosen.data_dir.glob("RESET*"))
        chosen.start()
        for node in cluster.nodes():
            assert client_of(node, "admin", "a new one").acl_list()[1:] == others
            for user, password in (("admin", "forgotten"), (None, None)):
                with pytest.raises(redis.AuthenticationError):
                    client_of(node, user, password).ping()
