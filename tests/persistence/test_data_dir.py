"""The data directory: exclusive locking, a stable identity, format checks, and crash-safe creation."""

import json
import os
import subprocess
import sys
import tempfile
from errno import EIO, ENOSPC
from pathlib import Path

import pytest

from kvservice.simulation.disk import PowerCut
from persistence.data_dir import DataDir, Meta, _checksum, read_meta
from persistence.disk import RealDisk
from persistence.errors import Damaged, DataDirIncompatible, DataDirInUse, DiskFailed
from persistence.reserve import META_BYTES, Reserve
from tests.harness.disk import FaultyDisk, keep_all

PATH = Path("/node/data")
SALT = b"12345678"
NOBODY = 65534


def open_dir(disk: FaultyDisk, identity: bytes = b"n1", salt: bytes = SALT) -> DataDir:
    return DataDir.open(PATH, disk, identity=identity, make_salt=lambda: salt, lock=False)


def open_real(path: Path) -> DataDir:
    return DataDir.open(path, RealDisk(), identity=b"n1", make_salt=lambda: SALT)


def test_data_dir_keeps_its_identity_and_checksum_salt_after_power_loss() -> None:
    disk = FaultyDisk()
    open_dir(disk, b"first").close()
    again = open_dir(disk.after_power_cut(), b"second", b"otherone")
    assert (again.identity, again.salt, again.log_created) == (b"first", SALT, False)
    assert (again.wal, again.snapshots) == (PATH / "wal", PATH / "snapshots")


def test_data_dir_remembers_after_power_loss_that_its_wal_was_created() -> None:
    disk = FaultyDisk()
    data_dir = open_dir(disk)
    data_dir.mark_log_created()
    calls = len(disk.calls)
    data_dir.mark_log_created()
    assert len(disk.calls) == calls
    assert open_dir(disk.after_power_cut()).log_created


def test_cluster_metadata_in_data_dir_survives_power_loss() -> None:
    disk = FaultyDisk()
    data_dir = open_dir(disk)
    assert data_dir.cluster_meta == b""
    data_dir.mark_log_created()
    data_dir.write_cluster_meta(b"first")
    again = open_dir(disk.after_power_cut())
    assert (again.cluster_meta, again.log_created) == (b"first", True)
    again.write_cluster_meta(b"second", log_created=False)
    assert (again.cluster_meta, again.log_created) == (b"second", False)


def test_data_dir_in_format_1_is_read_with_its_identity_and_salt() -> None:
    disk = FaultyDisk()
    open_dir(disk)
    fields = json.loads(disk.content(PATH / "META"))
    del fields["charter"], fields["incarnation"], fields["crc32c"]
    fields["format"] = 1
    old = {**fields, "crc32c": _checksum(fields)}
    data_dir = open_dir(FaultyDisk({PATH / "META": json.dumps(old).encode()}), b"other", b"otherone")
    assert data_dir.meta == Meta(b"n1", SALT, False, b"")


def test_data_dir_moves_damaged_wal_directory_aside_and_recreates_it(tmp_path: Path) -> None:
    with open_real(tmp_path / "data") as data_dir:
        (data_dir.wal / "x.wal").write_bytes(b"content")
        (moved,) = data_dir.set_aside(["wal", "absent"], "7")
        assert moved == tmp_path / "data" / "damaged" / "7-wal"
        assert (moved / "x.wal").read_bytes() == b"content"
        assert list(data_dir.wal.iterdir()) == []


def test_data_dir_can_move_single_damaged_file_aside(tmp_path: Path) -> None:
    with open_real(tmp_path / "data") as data_dir:
        for name in ("a.snap", "b.snap"):
            (data_dir.snapshots / name).write_bytes(name.encode())
        (moved,) = data_dir.set_aside(["snapshots/b.snap"], "7")
        assert moved == tmp_path / "data" / "damaged" / "7-b.snap"
        assert moved.read_bytes() == b"b.snap"
        assert [path.name for path in data_dir.snapshots.iterdir()] == ["a.snap"]


def test_startup_counter_in_data_dir_increases_even_if_clock_goes_back() -> None:
    disk = FaultyDisk()
    numbers = [open_dir(disk).count_start(least) for least in (1000, 2000, 500)]
    numbers.append(open_dir(disk.after_power_cut()).count_start(0))
    assert numbers == [1000, 2000, 2001, 2002]


def test_locked_data_dir_rejects_second_open_and_names_holder_pid(tmp_path: Path) -> None:
    with open_real(tmp_path / "data"):
        with pytest.raises(DataDirInUse, match=f"in use by process {os.getpid()}") as caught:
            open_real(tmp_path / "data")
        assert caught.value.pid == str(os.getpid())
    open_real(tmp_path / "data").close()


def test_data_dir_lock_is_released_when_holder_process_dies(tmp_path: Path) -> None:
    program = (
        "import sys; from pathlib import Path; from persistence.data_dir import DataDir;"
        "from persistence.disk import RealDisk;"
        "DataDir.open(Path(sys.argv[1]), RealDisk(), identity=b'n1', make_salt=lambda: b'12345678');"
        "print('held', flush=True); sys.stdin.read()"
    )
    root = Path(__file__).resolve().parents[2]
    with subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=root
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"held\n"
        with pytest.raises(DataDirInUse) as caught:
            open_real(tmp_path)
        assert caught.value.pid == str(holder.pid)
        holder.kill()
    open_real(tmp_path).close()


def test_rejected_data_dir_is_not_left_locked(tmp_path: Path) -> None:
    open_real(tmp_path).close()
    (tmp_path / "META").write_bytes(b"{}")
    for _ in range(2):
        with pytest.raises(Damaged):
            open_real(tmp_path)


def test_data_dir_opens_when_parent_is_searchable_but_not_readable(monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[str] = []
    monkeypatch.setattr(os, "sync", lambda: synced.append("all"))
    user = os.geteuid()
    with tempfile.TemporaryDirectory() as place:  # the folders that pytest gives are closed to other users
        parent, data = Path(place), Path(place, "data")
        data.mkdir()
        parent.chmod(0o311 if user else 0o711)
        if user == 0:  # who may read everything
            os.chown(data, NOBODY, -1)
            os.seteuid(NOBODY)
        try:
            with pytest.raises(PermissionError):
                os.listdir(parent)
            with DataDir.open(data, RealDisk(), identity=b"n1", make_salt=lambda: SALT) as directory:
                assert directory.salt == SALT
        finally:
            os.seteuid(user)
            parent.chmod(0o700)
    assert synced == ["all"], "the name of the directory is durable all the same"


def test_opening_data_dir_leaves_unrelated_files_untouched(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "notes").write_text("mine")
    open_real(tmp_path).close()
    assert sorted(path.name for path in tmp_path.iterdir()) == [
        "LOCK", "META", "lost+found", "notes", "snapshots", "wal",
    ]  # fmt: skip
    assert (tmp_path / "notes").read_text() == "mine"


def test_any_bit_flip_in_meta_file_is_detected_or_harmless() -> None:
    disk = FaultyDisk()
    open_dir(disk)
    content = disk.content(PATH / "META")
    expected = read_meta(PATH, disk)
    for offset in range(len(content)):
        for bit in range(8):
            flipped = FaultyDisk({PATH / "META": content})
            flipped.flip(PATH / "META", offset, 1 << bit)
            try:
                found = read_meta(PATH, flipped)
            except Damaged:
                continue
            assert found == expected


NO_META = "it is not a JSON object with format and crc32c"


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "Expecting value: line 1 column 1 (char 0)"),
        (b"[]", NO_META),
        (b"3", NO_META),
        (b'{"identity": "' + b"x" * 60_000 + b"\xff", "'utf-8' codec can't decode byte 0xff in position 60014"),
        (b"{", "Expecting property name enclosed in double quotes"),
        (b"{}", NO_META),
        (b'{"crc32c": 0}', NO_META),
        (b"[" * 60_000, "Stack overflow" if sys.version_info >= (3, 14) else "maximum recursion depth exceeded"),
    ],
)
def test_malformed_meta_file_is_reported_as_corrupt_in_one_line(content: bytes, reason: str) -> None:
    disk = FaultyDisk({PATH / "META": content})
    with pytest.raises(Damaged) as damaged:
        open_dir(disk)
    assert str(damaged.value).startswith(f"{PATH / 'META'} is damaged at offset 0: it cannot be read: {reason}")
    assert len(str(damaged.value)) < 400
    assert "\n" not in str(damaged.value)


def test_oversized_meta_file_is_reported_as_corrupt() -> None:
    with pytest.raises(Damaged, match="at most"):
        open_dir(FaultyDisk({PATH / "META": b" " * 100_000}))


def test_data_dir_with_unknown_format_version_is_rejected_unchanged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("persistence.data_dir.FORMAT_VERSION", 3)
    disk = FaultyDisk()
    open_dir(disk)
    monkeypatch.undo()
    assert json.loads(disk.content(PATH / "META"))["format"] == 3
    before = disk.files()
    with pytest.raises(DataDirIncompatible, match="has format version 3, this program reads 2"):
        open_dir(disk)
    assert disk.files() == before


def test_data_dir_with_wal_but_no_meta_file_is_reported_as_corrupt() -> None:
    disk = FaultyDisk({PATH / "wal" / "0000000000000001-0000000000000001.wal": b"something"})
    with pytest.raises(Damaged, match="it is missing, but there is a log"):
        open_dir(disk)


def test_data_dir_opens_after_power_loss_at_any_point_of_its_creation() -> None:
    probe = FaultyDisk()
    open_dir(probe).mark_log_created()
    for nth in range(1, len(probe.calls) + 1):
        for after in (False, True):
            disk = FaultyDisk()
            disk.cut_power_at(nth, after=after)
            with pytest.raises(PowerCut):
                open_dir(disk).mark_log_created()
            for survivor in (disk.after_power_cut(), disk.after_power_cut(keep_all, disk.names_pending)):
                again = open_dir(survivor, b"again", b"87654321")
                assert (again.identity, again.salt) in ((b"n1", SALT), (b"again", b"87654321"))


def test_every_io_error_during_data_dir_creation_is_reported() -> None:
    probe = FaultyDisk()
    open_dir(probe)
    kinds = [call for call, _ in probe.calls]
    for position, kind in enumerate(kinds):
        disk = FaultyDisk()
        disk.fail(kind, kinds[: position + 1].count(kind), EIO)
        with pytest.raises(DiskFailed, match="Input/output error"):
            open_dir(disk)


def test_failure_to_create_or_lock_data_dir_is_reported_as_disk_failure(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(DiskFailed, match="mkdir failed"):
        open_real(tmp_path / "file" / "data")
    (tmp_path / "data" / "LOCK").mkdir(parents=True)
    with pytest.raises(DiskFailed, match=r"open failed on .*LOCK"):
        open_real(tmp_path / "data")


def test_data_dir_rejects_salt_that_is_not_8_bytes() -> None:
    with pytest.raises(ValueError, match="8 bytes"):
        open_dir(FaultyDisk(), salt=b"short")


def test_data_dir_directories_are_fsynced_before_meta_file_is_written() -> None:
    """The fake disk makes directories durable immediately, so only the order of the calls can show this."""
    disk = FaultyDisk()
    open_dir(disk)
    begun = disk.calls.index(("create", str(PATH / "META.tmp")))
    assert {("fsync_dir", str(PATH)), ("fsync_dir", str(PATH.parent))} <= set(disk.calls[:begun])


def test_writes_of_generations_leave_the_reserved_space_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = RealDisk()
    disk.reserve = Reserve(tmp_path)
    disk.reserve.resize(META_BYTES)

    def full(*_arguments: object) -> None:
        raise OSError(ENOSPC, "full")

    with DataDir.open(tmp_path, disk, identity=b"n1", make_salt=lambda: bytes(8)) as directory:
        monkeypatch.setattr("os.replace", full)
        for write in (directory.renew_generation, lambda: directory.write_peer_generations({"n2": 1})):
            with pytest.raises(DiskFailed):
                write()
        assert disk.reserve.size_bytes == META_BYTES
        with pytest.raises(DiskFailed):
            directory.count_start(0)
        assert disk.reserve.size_bytes == 0
