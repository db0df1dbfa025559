"""Restore, verify and prune on a real backup whose files are damaged or missing, and with wrong arguments."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from kvservice.backup import archive
from kvservice.backup.archive import LAYOUT_LEVEL
from kvservice.backup.store import DirectoryStore
from kvservice.commands.internal.feature_level import raising
from kvservice.protocol.encoding import encode_command
from replication.core.messages import Entry, EntryKind
from replication.feature_level import NEWEST_LEVEL
from tests.harness.backups import back_up, listed, redan, redan_running, restored
from tests.harness.process import NodeProcess
from tests.harness.waiting import until


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("node")) as running:
        yield running


@pytest.fixture(scope="module")
def original(node: NodeProcess) -> Path:
    """Three snapshots with two log files between them."""
    target = node.data_dir.with_name("target")
    for _ in range(3):
        node.client().incr("count")
        back_up(target, node)
    return target


@pytest.fixture
def target(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "target")


@pytest.fixture
def new(tmp_path: Path) -> Path:
    return tmp_path / "data"


def files_of(target: Path) -> list[Path]:
    return sorted(path for path in target.rglob("*") if path.is_file())


def flip(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def cut(path: Path) -> None:
    os.truncate(path, path.stat().st_size // 2)


@pytest.mark.slow
@pytest.mark.parametrize("harm", [flip, cut, Path.unlink])
def test_backup_verify_detects_any_corrupt_truncated_or_missing_file(
    target: Path, harm: Callable[[Path], None]
) -> None:
    assert len(files_of(target)) >= 9
    for path in files_of(target):
        content = path.read_bytes()
        harm(path)
        said = redan("backups", "verify", target, code=3)
        assert path.name in said or path.parent.name in said
        path.write_bytes(content)
    assert "all checksums match" in redan("backups", "verify", target)


def test_backup_and_restored_files_are_readable_only_by_owner(original: Path, new: Path) -> None:
    redan("restore", original, "--data-dir", new)
    assert {path.stat().st_mode & 0o177 for path in files_of(original) + files_of(new)} == {0}


@pytest.mark.parametrize("harm", [flip, Path.unlink])
def test_restore_falls_back_to_older_snapshot_when_newest_is_damaged(
    target: Path, harm: Callable[[Path], None]
) -> None:
    harm(max(target.glob("snapshots/*/*.part")))
    with restored(target, target.parent) as node:
        assert node.client().get("count") == b"3"


@pytest.mark.parametrize("harm", [flip, Path.unlink])
def test_restore_that_needs_damaged_log_file_fails_and_leaves_no_data_directory(
    target: Path, new: Path, harm: Callable[[Path], None]
) -> None:
    first, second, _ = (snapshot["index"] for snapshot in listed(target)["snapshots"])
    harm(min(target.glob("log/*")))
    assert f"index {first} " in redan("restore", target, "--data-dir", new, "--to-index", second - 1, code=3)
    assert not new.exists()
    redan("restore", target, "--data-dir", new, "--to-index", first)


def test_restore_fails_when_newest_backup_files_are_missing(target: Path, new: Path) -> None:
    shutil.rmtree(max(target.glob("snapshots/*")))
    max(target.glob("log/*")).unlink()
    assert "are missing" in redan("restore", target, "--data-dir", new, code=3)
    (target / "archive.json").unlink()
    assert "choose it with --to-index" in redan("restore", target, "--data-dir", new, code=3)


def test_restore_that_falls_short_of_unfinished_backup_exits_with_4_and_is_not_repeated(
    target: Path, new: Path
) -> None:
    loaded = archive.Archive(DirectoryStore(target))

    async def break_off() -> AsyncIterator[bytes]:
        yield b"x"
        raise ConnectionError

    async def begin_backup() -> int:
        catalog = await loaded.load()
        with pytest.raises(ConnectionError):
            await loaded.write_snapshot(replace(catalog.snapshots[-1], index=9000), 0, break_off())
        return catalog.archived_index

    index = asyncio.run(begin_backup())
    redan("restore", target, "--data-dir", new.with_name("chosen"), "--to-index", index)
    # As the init container of the chart runs it, which is restarted after any code but 0.
    command = ("restore", target, "--data-dir", new, "--if-empty")
    assert f"lacks entries {index + 1} to 9000" in redan(*command, code=4)
    assert "nothing was restored" in redan(*command)
    with NodeProcess(new.parent) as node:
        assert node.client().get("count") == b"3"


def test_backups_log_exits_with_4_after_entry_that_cannot_be_decoded(target: Path) -> None:
    async def append() -> int:
        loaded = archive.Archive(DirectoryStore(target))
        catalog = await loaded.load()
        index = catalog.archived_index + 1
        payloads = enumerate([b"*x", encode_command([b"SET", b"later", b"1"])], index)
        await loaded.write_log([Entry(1, at, EntryKind.COMMANDS, catalog.last_stamp_ms, it) for at, it in payloads])
        return index

    index = asyncio.run(append())
    said = redan("backups", "log", target, code=4)
    assert f"entry {index} is not readable" in said
    assert '"later"' in said
    redan("backups", "log", target, "--from", index + 1)


def test_restore_rejects_backup_from_newer_version(target: Path, new: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "NEWEST_LEVEL", 1)
    assert "newer version" in redan("restore", target, "--data-dir", new, code=1)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("--to-index 1", "before the oldest snapshot; restorable: index"),
        ("--to-index 99999", "after the end"),
        ("--to-time 2001-02-03T04:05Z", "2001-02-03T04:05:00.000Z is before"),
        ("--to-time 2999-01-01", "after the end"),
        ("--to-time 03/04/2026", "write a time such as"),
        ("--to-time 14:00 --to-index 5", "not both"),
        ("--name a/b", "--name 'a/b'"),
    ],
)
def test_restore_with_invalid_options_creates_no_data_directory(
    original: Path, new: Path, options: str, said: str
) -> None:
    assert said in redan("restore", original, "--data-dir", new, *options.split(), code=2)
    assert not new.exists()


def test_restore_accepts_earliest_and_latest_time_that_backup_lists_as_restorable(
    original: Path, tmp_path: Path
) -> None:
    [span] = listed(original)["restorable"]
    for end in ("first", "last"):
        said = redan("restore", original, "--data-dir", tmp_path / end, "--to-time", span[f"{end}_time"])
        assert f"at index {span[f'{end}_index']} " in said


def test_restore_never_overwrites_non_empty_directory(original: Path, new: Path) -> None:
    (new / "lost+found").mkdir(parents=True)
    redan("restore", original, "--data-dir", new, "--if-empty")
    before = (new / "META").read_bytes()
    assert "is not empty (it has META" in redan("restore", original, "--data-dir", new, code=2)
    assert "nothing was restored" in redan("restore", original, "--data-dir", new, "--if-empty")
    assert "is not empty" in redan("restore", original, "--data-dir", new.parent, "--if-empty", code=2)
    assert "is not a directory" in redan("restore", original, "--data-dir", new / "META", code=2)
    assert (new / "META").read_bytes() == before


@pytest.mark.slow
def test_killed_restore_blocks_node_start_until_restore_is_run_again(target: Path, original: Path, new: Path) -> None:
    index = listed(target)["snapshots"][0]["index"] + 1
    # Reading from the pipe blocks forever, so the restore hangs after it has restored the snapshot.
    (pipe := min(target.glob("log/*"))).unlink()
    os.mkfifo(pipe)
    with redan_running(new.with_name("restore.log"), "restore", target, "--data-dir", new, "--to-index", index):
        until(lambda: list(new.glob("wal/0*")), "the beginning of the log")
        assert "is in use by process" in redan("restore", original, "--data-dir", new, code=3)
    with pytest.raises(RuntimeError, match=r"(?s)ended with 3.*run `redan restore` again"):
        NodeProcess(new.parent).start().kill()
    with restored(original, new.parent, "--if-empty") as node:
        assert node.client().get("count") == b"3"


def test_pruning_backup_keeps_newest_snapshots_the_log_after_them_and_unrelated_files(target: Path) -> None:
    before = listed(target)
    (notes := target / "log" / "notes.txt").write_text("mine")
    redan("backups", "prune", target, "--keep", 2)
    after = listed(target)
    assert (after["snapshots"], len(after["restorable"])) == (before["snapshots"][1:], 1)
    assert 0 < after["log_bytes"] < before["log_bytes"]
    assert notes.exists()
    flip(max(target.glob("snapshots/*/*.part")))
    assert "nothing was removed" in redan("backups", "prune", target, "--keep", 1, code=3)


@pytest.mark.parametrize("steps", range(7))
def test_interrupted_backup_prune_leaves_valid_backup(
    target: Path, monkeypatch: pytest.MonkeyPatch, steps: int
) -> None:
    delete, allowed = DirectoryStore.delete, [True] * steps

    async def failing(store: DirectoryStore, names: list[str]) -> None:
        if not allowed:
            raise OSError("broken off")
        allowed.pop()
        await delete(store, names)

    with monkeypatch.context() as patch:
        patch.setattr(DirectoryStore, "delete", failing)
        redan("backups", "prune", target, "--keep", 1, code=1)
    redan("backups", "verify", target)
    redan("backups", "prune", target, "--keep", 1)
    assert len(list(target.glob("snapshots/*"))) == 1


def test_invalid_backup_target_is_rejected_and_left_unchanged(node: NodeProcess, tmp_path: Path) -> None:
    (letter := tmp_path / "letter").write_text("mine")
    assert "is not empty and holds no backup" in back_up(tmp_path, node, code=2)
    assert "is not a directory" in redan("backups", "list", letter, code=1)
    assert "holds no backup" in redan("backups", "list", tmp_path / "nowhere", code=2)
    for target in ("", "gs://bucket", "s3:/bucket"):
        assert "a directory or s3://BUCKET/PREFIX" in redan("backups", "list", target, code=2)
    assert list(tmp_path.iterdir()) == [letter]


async def test_backup_requires_newest_release_only_once_it_contains_upgrade_of_cluster_version(tmp_path: Path) -> None:
    levels = []
    for index, command in enumerate([[b"PING"], raising(NEWEST_LEVEL), [b"PING"]], 1):
        written = archive.Archive(DirectoryStore(tmp_path))
        await written.load()
        await written.write_log([Entry(1, index, EntryKind.COMMANDS, 1, encode_command(command))])
        levels.append(archive.decode_checked(await written.store.get(archive.HEAD))["feature_level"])
    assert levels == [LAYOUT_LEVEL, NEWEST_LEVEL, NEWEST_LEVEL]
