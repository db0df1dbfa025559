"""The copy of a snapshot with other members: the same however the bytes arrive, and never made of damaged bytes."""

from contextlib import suppress
from pathlib import Path

from persistence.disk import RealDisk
from persistence.snapshot import SnapshotMeta, SnapshotWriter
from persistence.snapshot_copy import SnapshotCopy


def snapshot_with(members: bytes, folder: Path) -> bytes:
    writer = SnapshotWriter(folder, RealDisk(), SnapshotMeta(7, 2, 99, members), print, print, threaded=False)
    for chunk in (b"short", bytes(500)):
        writer.put(chunk)
    writer.finish(2, b"digest")
    writer.run()
    return writer.path.read_bytes()


def test_copying_snapshot_with_changed_member_list_equals_writing_it_with_that_list(tmp_path: Path) -> None:
    old, new = snapshot_with(b"three members", tmp_path), snapshot_with(b"one", tmp_path)
    for length in range(1, len(old) + 1):
        copy = SnapshotCopy(b"one")
        assert b"".join(copy.feed(old[start : start + length]) for start in range(0, len(old), length)) == new
        assert copy.parser.is_finished


def test_copy_of_corrupt_truncated_or_extended_snapshot_never_completes(tmp_path: Path) -> None:
    old = snapshot_with(b"three members", tmp_path)
    for place, byte in enumerate(old):
        for damaged in (old[:place], old[:place] + bytes([byte ^ 1]) + old[place + 1 :], old + b"\0"):
            copy = SnapshotCopy(b"one")
            with suppress(ValueError):
                copy.feed(damaged)
            assert not copy.parser.is_finished
