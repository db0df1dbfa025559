"""A log rebuilt from a damaged one is a log that the node once had, and any lost entries are reported."""

from __future__ import annotations

import shutil
from itertools import count
from pathlib import Path

import pytest

from kvservice.cli import recover
from kvservice.cluster import cluster_meta, intact_data
from kvservice.cluster.intact_data import find_intact_data, new_label
from persistence.data_dir import Meta, set_aside, write_meta
from persistence.disk import RealDisk
from persistence.errors import DiskFailed
from persistence.wal import Wal, WalOptions
from replication.core.membership import Configuration
from replication.core.messages import Entry, EntryKind, HardState
from replication.storage import Storage

SALT = b"saltsalt"
SMALL = WalOptions(segment_bytes=64 * 1024)


def write_log(path: Path, frames: str, *, is_quarantined: bool = False, padding: int = 0) -> None:
    """Write one frame per word. A word is INDEX.TERM, or "-" for a frame without entries. "!" damages the frame."""
    for folder in ("wal", "snapshots"):
        (path / folder).mkdir(parents=True, exist_ok=True)
    wal, _ = Wal.open(path / "wal", RealDisk(), SMALL, salt=SALT)
    storage = Storage(wal)
    for word in ["-", *frames.split()]:
        entries = []
        if "." in word:
            index, term = map(int, word.rstrip("!").split("."))
            entries = [Entry(term, index, EntryKind.COMMANDS, 1, b"x" * padding)]
        storage.append(HardState(9, "damage" if "!" in word else "", is_quarantined), entries, 0, 1)
        wal.write_queued()
    wal.close()
    for segment in (path / "wal").glob("*.wal"):
        segment.write_bytes(segment.read_bytes().replace(b"damage", b"DAMAGE"))


def rebuilt(path: Path) -> tuple[str, bool]:
    """Return the entries that can be rebuilt, and whether a loss is reported."""
    data = find_intact_data(path, RealDisk(), SALT)
    batches = data.best.batches() if data.best else []
    return " ".join(f"{entry.index}.{entry.term}" for batch in batches for entry in batch), bool(data.loss)


def move_aside(path: Path) -> None:
    set_aside(path, RealDisk(), ["wal", "snapshots"], new_label(path, RealDisk()))


@pytest.mark.parametrize(
    ("frames", "entries", "is_loss"),
    [
        ("1.1 2.1 3.1 2.2", "1.1 2.2", False),
        ("1.1 -! 2.1", "1.1 2.1", False),
        ("1.1 2.1! 3.1", "1.1", True),
        ("1.1 2.1!", "1.1", True),
        ("1.1! 2.1", "", True),
        # Entry 3 never followed entry 2 of term 1, so the two must not be joined.
        ("1.1 2.1 2.2! 3.2", "1.1 2.1", True),
        ("1.1 2.1 2.2! 3.2 3.3", "1.1 2.1", True),
    ],
)
def test_recovery_of_damaged_log_keeps_entries_after_damage_only_if_none_is_missing(tmp_path, frames, entries, is_loss):
    write_log(tmp_path, frames)
    assert rebuilt(tmp_path) == (entries, is_loss)


def test_recovery_of_damaged_log_reports_data_loss_when_last_segment_is_missing(tmp_path, monkeypatch):
    monkeypatch.setattr(intact_data, "BATCH_BYTES", 50_000)
    write_log(tmp_path, "1.1 2.2 3.3", padding=40_000)
    assert rebuilt(tmp_path) == ("1.1 2.2 3.3", False)
    max(tmp_path.glob("wal/*.wal")).unlink()
    assert rebuilt(tmp_path) == ("1.1 2.2", True)


def test_recovery_of_damaged_log_loses_no_entry_when_only_segment_header_is_damaged(tmp_path):
    write_log(tmp_path, "1.1 2.1")
    with min(tmp_path.glob("wal/*.wal")).open("r+b") as file:
        file.write(b"?")
    assert rebuilt(tmp_path) == ("1.1 2.1", False)


def test_recovery_uses_old_copy_of_log_as_long_as_node_that_lost_its_data_has_not_caught_up(tmp_path, monkeypatch):
    monkeypatch.setattr(intact_data, "time_ns", lambda: 0)
    write_log(tmp_path, "1.5 2.5 3.5")
    for frames in ("1.5", ""):
        move_aside(tmp_path)
        write_log(tmp_path, frames, is_quarantined=True)
        assert rebuilt(tmp_path) == ("1.5 2.5 3.5", False)
    move_aside(tmp_path)
    write_log(tmp_path, "1.1")
    assert rebuilt(tmp_path) == ("1.1", False)


def write_member(path: Path, frames: str) -> None:
    write_log(path, frames)
    members = Configuration(("n1", "n2"), addresses={"n1": "", "n2": ""})
    encoded = cluster_meta.encode(cluster_meta.ClusterMeta("old", members, latest=members))
    write_meta(path, RealDisk(), Meta(b"n1", SALT, True, encoded))


def test_recover_command_rejects_directory_without_usable_data(tmp_path, capsys):
    write_member(tmp_path, "1.1! 2.1")
    move_aside(tmp_path)
    write_log(tmp_path, "", is_quarantined=True)
    assert recover.recover_command(tmp_path, "n1", is_confirmed=True) == 3
    assert "has no data to recover" in capsys.readouterr().err


class FailingDisk(RealDisk):
    """Fails every write and rename after some have succeeded."""

    calls_left = 0

    def _count(self):
        self.calls_left -= 1
        if self.calls_left < 0:
            raise DiskFailed("write", "", 28)

    def pwritev(self, *arguments, **options):
        self._count()
        return super().pwritev(*arguments, **options)

    def rename(self, *arguments):
        self._count()
        super().rename(*arguments)


@pytest.mark.slow
def test_recover_command_can_be_repeated_after_disk_failure_at_any_step(tmp_path, monkeypatch):
    write_member(tmp_path / "original", "1.1 -! 2.1 3.1")
    monkeypatch.setattr(recover, "WalOptions", lambda: SMALL)
    for calls in count():
        path = shutil.copytree(tmp_path / "original", tmp_path / str(calls))
        with monkeypatch.context() as patch:
            patch.setattr(FailingDisk, "calls_left", calls)
            patch.setattr(recover, "RealDisk", FailingDisk)
            if recover.recover_command(path, "n1", is_confirmed=True, point="n1:old:3") == 0:
                break
        assert recover.recover_command(path, "n1", is_confirmed=True, point="n1:old:3") == 0
        assert rebuilt(path)[0].startswith("1.1 2.1 3.1 4.10")
    assert calls > 5
