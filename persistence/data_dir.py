"""The data directory of a node: its layout, its lock, and the META file that identifies it.

Guarantees:
- While a `DataDir` is open no other process has the directory open; the lock is released when the process dies.
- META is written atomically and carries a checksum: it is as it was written, or `Damaged` is raised.
- A directory of an unknown format version is refused before anything in it is changed. Foreign files are left alone.
- `set_aside` deletes nothing: what is damaged is kept under another name.
- No two starts on one directory get the same number from `count_start`, and a later one gets a greater.
Leaves to the caller: interpreting the identity and the cluster metadata, random bytes for the salt, and calling
`mark_log_created` once the log has its first segment, so that a lost log can be distinguished from a new one.

Layout:

    META         JSON: format, identity (hex), salt (hex), log_created, charter (the cluster metadata, hex),
                 incarnation, skipped_generations, peer_generations, founding, settings, crc32c over the others as
                 compact JSON
    LOCK         flock; holds the pid of its holder as text
    LEASES       empty; there while read leases are in use (kvservice/cluster/lease_note)
    PROMOTE      empty; the node is promoted by default if it is a learner (kvservice/cluster/promotion_note)
    USERS        kvservice/process/user_files
    RESERVE      persistence.reserve
    wal/         persistence.segment
    snapshots/   persistence.snapshot_format
    damaged/     what `set_aside` has moved away
    abandoned-ID/  the log and snapshots of a cluster that the node had founded by mistake
    RESTORING    there until a restore has finished (persistence.restoring)

Format 1 has no cluster metadata. It is still read, and becomes format 2 when META is next written. Early directories
of format 2 have no incarnation, which is read as 0. Before 0.7.0, the four fields after it are missing.
"""

import fcntl
import json
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from threading import Lock
from types import MappingProxyType
from typing import Any, NamedTuple, Self

from google_crc32c import value

from persistence.disk import Disk, read_file, write_file_atomically
from persistence.errors import Damaged, DataDirIncompatible, DataDirInUse, DiskFailed, RestoreUnfinished
from persistence.reserve import optional_writes
from persistence.segment import list_segments

FORMAT_VERSION = 2
FORMAT_VERSION_OLDEST = 1
SALT_BYTES = 8
META_BYTES_MAX = 64 * 1024
SKIPPED_RANGES_MAX = 64
"""A node that restarts more often than this without reaching a member no longer notices that it is an old copy."""

DAMAGED = "damaged"
RESTORING = "RESTORING"

META = "META"
LOCK = "LOCK"
LEASES = "LEASES"
USERS_COPY = "USERS"


class Founding(NamedTuple):
    """The empty cluster that the node has founded alone, if any (kvservice/cluster/founding)."""

    cluster_id: str = ""
    claim: str = ""
    """The evidence that this was a mistake."""
    is_in_use: bool = False
    """Whether the cluster had keys or other members when that came to light."""


class Meta(NamedTuple):
    """The content of META."""

    identity: bytes
    """The name of the node that owns the directory, set at its creation."""
    salt: bytes
    """Random bytes that are unique to this directory."""
    log_created: bool
    """Whether the log exists: from then on an empty `wal` is damage."""
    cluster_meta: bytes = b""
    """The encoded cluster metadata (kvservice/cluster/cluster_meta); empty until it is written."""
    incarnation: int = 0
    """The number of the last start (`count_start`), or a later generation (kvservice/cluster/generations)."""
    skipped_generations: tuple[tuple[int, int], ...] = ()
    """The numbers before and after each of the last starts. The directory has had none in between."""
    peer_generations: Mapping[str, int] = MappingProxyType({})
    """The last generation of each other member, by its name."""
    founding: Founding = Founding()
    settings: str = ""
    """The record of the last start's settings (kvservice/cluster/settings_record)."""


class DataDir:
    """An open data directory."""

    def __init__(self, path: Path, disk: Disk, meta: Meta, lock: int | None, *, had_lease_note: bool) -> None:
        self.path = path
        self.meta = meta
        self.had_lease_note = had_lease_note
        """Whether LEASES existed when the directory was opened."""
        self._disk = disk
        self._lock = lock
        self._writing = Lock()

    @classmethod
    def open(
        cls, path: Path, disk: Disk, *, identity: bytes, make_salt: Callable[[], bytes], lock: bool = True
    ) -> Self:
        """Open the directory, or create it with this identity. An existing directory keeps its identity.

        make_salt returns 8 random bytes. lock=False is for simulated disks.
        Raises `DataDirInUse`, `RestoreUnfinished`, `DataDirIncompatible`, `Damaged`, `DiskFailed`.
        """
        disk.make_dirs(path)
        handle = take_lock(path) if lock else None
        try:
            names = disk.listdir(path)
            if RESTORING in names:
                raise RestoreUnfinished(f"{path} holds a restore that did not finish; run `redan restore` again")
            found = read_meta(path, disk)
            if found is None:
                found = Meta(identity, make_salt(), False)
                _create(path, disk, found)
            return cls(path, disk, found, handle, had_lease_note=LEASES in names)
        except BaseException:
            if handle is not None:
                os.close(handle)
            raise

    @property
    def wal(self) -> Path:
        """Directory of the log."""
        return self.path / "wal"

    @property
    def snapshots(self) -> Path:
        """Directory of the snapshots."""
        return self.path / "snapshots"

    @property
    def identity(self) -> bytes:
        """The name of the node that owns the directory."""
        return self.meta.identity

    @property
    def salt(self) -> bytes:
        """Random bytes of this directory."""
        return self.meta.salt

    @property
    def log_created(self) -> bool:
        """Whether the log exists."""
        return self.meta.log_created

    @property
    def cluster_meta(self) -> bytes:
        """What was last written with `write_cluster_meta`."""
        return self.meta.cluster_meta

    def mark_log_created(self) -> None:
        """Remember durably that the log exists; from now on an empty `wal` is damage. Raises `DiskFailed`."""
        if not self.log_created:
            self._write(log_created=True)

    def write_cluster_meta(self, cluster_meta: bytes, *, log_created: bool | None = None) -> None:
        """Replace the cluster metadata, and ``log_created`` unless that is None. Raises `DiskFailed`."""
        created = self.meta.log_created if log_created is None else log_created
        self._write(cluster_meta=cluster_meta, log_created=created)

    def count_start(self, least: int) -> int:
        """Persist and return a number above that of any earlier start, and at least ``least``. Raises `DiskFailed`.

        If ``least`` is the wall clock, the numbers keep increasing even after the directory is lost.
        """
        last, skipped = self.meta.incarnation, self.meta.skipped_generations
        incarnation = max(least, last + 1)
        # A directory without a log has nothing to forget.
        skipped = (*skipped, (last, incarnation))[-SKIPPED_RANGES_MAX:] if self.log_created else ()
        self._write(incarnation=incarnation, skipped_generations=skipped)
        return incarnation

    def renew_generation(self) -> None:
        """Raise the generation by one. Raises `DiskFailed`."""
        with optional_writes():
            self._write(incarnation=self.meta.incarnation + 1)

    def take_over_generations(self, last: int) -> None:
        """Count all generations up to ``last``, and the skipped ones, as this directory's own. Raises `DiskFailed`."""
        self._write(incarnation=max(last, self.meta.incarnation), skipped_generations=())

    def write_peer_generations(self, generations: Mapping[str, int]) -> None:
        """Replace the generations of the other members. Raises `DiskFailed`."""
        with optional_writes():
            self._write(peer_generations=generations)

    def write_founding(self, founding: Founding) -> None:
        """Replace the record of a founding. Raises `DiskFailed`."""
        self._write(founding=founding)

    def write_settings(self, settings: str) -> None:
        """Replace the record of the settings. Raises `DiskFailed`."""
        self._write(settings=settings)

    def abandon_cluster(self, cluster_id: str) -> None:
        """Move the log, the snapshots and the users into a folder named after their cluster. Raises `DiskFailed`."""
        target = self.path / f"abandoned-{cluster_id}"
        self._disk.make_dirs(target)
        for directory in (self.wal, self.snapshots):
            # After a crash, one of them may be there already.
            if directory.name not in self._disk.listdir(target):
                self._disk.rename(directory, target / directory.name)
            self._disk.make_dirs(directory)
        if USERS_COPY in self._disk.listdir(self.path):
            self._disk.rename(self.path / USERS_COPY, target / USERS_COPY)
        self._disk.fsync_dir(target)
        self._disk.fsync_dir(self.path)

    def set_lease_note(self, *, exists: bool) -> None:
        """Create or remove LEASES durably. Raises `DiskFailed`."""
        if exists:
            self._disk.close(self._disk.open(self.path / LEASES, "create"))
        elif LEASES in self._disk.listdir(self.path):
            self._disk.unlink(self.path / LEASES)
        self._disk.fsync_dir(self.path)

    def set_aside(self, names: Sequence[str], label: str) -> list[Path]:
        """Move the files and directories at these relative paths into `damaged`, and recreate the directories.

        Returns their new paths, in which `label` prefixes each name. Raises `DiskFailed`.
        """
        moved = set_aside(self.path, self._disk, names, label)
        for directory in (self.wal, self.snapshots):
            self._disk.make_dirs(directory)
        self._disk.fsync_dir(self.path)
        return moved

    def _write(self, **changes: Any) -> None:
        # Several threads may change different fields at once.
        with self._writing:
            meta = self.meta._replace(**changes)
            write_meta(self.path, self._disk, meta)
            self.meta = meta

    def close(self) -> None:
        """Release the lock. The LOCK file stays: removing it would let two processes lock two different files."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            os.close(lock)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def set_aside(path: Path, disk: Disk, names: Sequence[str], label: str) -> list[Path]:
    """Move files and directories of a data directory into its `damaged`; return their new paths.

    ``names`` are relative paths, and missing ones are skipped. Raises `DiskFailed`.
    """
    target = path / DAMAGED
    disk.make_dirs(target)
    moved = []
    for name in names:
        source = path / name
        if source.name in disk.listdir(source.parent):
            place = target / f"{label}-{source.name}"
            disk.rename(source, place)
            moved.append(place)
    disk.fsync_dir(target)
    for parent in dict.fromkeys([path, *((path / name).parent for name in names)]):
        disk.fsync_dir(parent)
    return moved


def take_lock(path: Path) -> int:
    """Lock a directory until the returned handle is closed. Raises `DataDirInUse`, `DiskFailed`."""
    file = path / LOCK
    try:
        handle = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise DiskFailed("open", str(file), error.errno or 0) from error
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        pid = os.pread(handle, 32, 0).decode("ascii", "replace").strip()
        os.close(handle)
        raise DataDirInUse(str(path), pid) from error
    except OSError as error:
        os.close(handle)
        raise DiskFailed("flock", str(file), error.errno or 0) from error
    try:
        # Overwrite first: on a full disk, a block that was given up may not come back.
        os.ftruncate(handle, os.pwrite(handle, f"{os.getpid()}\n".encode(), 0))
    except OSError as error:
        os.close(handle)
        raise DiskFailed("pwrite", str(file), error.errno or 0) from error
    return handle


def _create(path: Path, disk: Disk, meta: Meta) -> None:
    """Create the directories, and META last: a directory with META is complete, and one without is created again."""
    if len(meta.salt) != SALT_BYTES:
        raise ValueError(f"the salt must have {SALT_BYTES} bytes")
    for directory in (path / "wal", path / "snapshots"):
        disk.make_dirs(directory)
    if list_segments(path / "wal", disk)[0]:
        raise Damaged(str(path / META), 0, "it is missing, but there is a log")
    disk.fsync_dir(path)
    disk.fsync_dir(path.parent)
    write_meta(path, disk, meta)


def _fields(meta: Meta) -> dict[str, object]:
    return {
        "format": FORMAT_VERSION,
        "identity": meta.identity.hex(),
        "salt": meta.salt.hex(),
        "log_created": meta.log_created,
        "charter": meta.cluster_meta.hex(),
        "incarnation": meta.incarnation,
        "skipped_generations": meta.skipped_generations,
        "peer_generations": dict(meta.peer_generations),
        "founding": meta.founding,
        "settings": meta.settings,
    }


def _checksum(fields: dict[str, object]) -> int:
    crc: int = value(json.dumps(fields, sort_keys=True, separators=(",", ":")).encode())
    return crc


def write_meta(path: Path, disk: Disk, meta: Meta) -> None:
    """Replace META atomically. Raises `DiskFailed`."""
    fields = _fields(meta)
    text = json.dumps({**fields, "crc32c": _checksum(fields)}, indent=2) + "\n"
    write_file_atomically(disk, path / META, text.encode())


def read_meta(path: Path, disk: Disk) -> Meta | None:
    """Return the content of META, or None if there is no such file. Takes no lock.

    Raises `DataDirIncompatible`, `Damaged`, `DiskFailed`.
    """
    file = path / META
    if META not in disk.listdir(path):
        return None
    try:
        fields = json.loads(read_file(disk, file, META_BYTES_MAX))
        if not isinstance(fields, dict) or not {"crc32c", "format"} <= fields.keys():
            raise ValueError("it is not a JSON object with format and crc32c")
        crc, version = fields.pop("crc32c"), fields["format"]
        holds = _checksum(fields) == crc
    except (ValueError, RecursionError) as error:
        # The text of these errors is one short line; their repr may hold the whole file.
        raise Damaged(str(file), 0, f"it cannot be read: {error}") from error
    if not holds or not isinstance(version, int):
        raise Damaged(str(file), 0, "its checksum does not match")
    if not FORMAT_VERSION_OLDEST <= version <= FORMAT_VERSION:
        raise DataDirIncompatible(str(file), version, FORMAT_VERSION)
    return Meta(
        bytes.fromhex(fields["identity"]),
        bytes.fromhex(fields["salt"]),
        bool(fields["log_created"]),
        bytes.fromhex(fields.get("charter", "")),
        int(fields.get("incarnation", 0)),
        tuple(map(tuple, fields.get("skipped_generations", ()))),
        fields.get("peer_generations", {}),
        Founding(*fields.get("founding", ())),
        fields.get("settings", ""),
    )
