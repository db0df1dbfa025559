"""Reads and writes the files of a backup target: their names, formats and checksums.

Layout; numbers are decimal, and `crc` is the file's CRC-32C in hexadecimal:

    archive.json                                  the cluster id, and how far the log is archived
    snapshots/<index>-<sha256>/<offset>-<crc>.part    a node's snapshot file, in parts of PART_BYTES
    snapshots/<index>-<sha256>/snapshot.json      the snapshot's manifest, written last
    snapshots/<index>-<sha256>/unfinished.json    the manifest while parts are being written or removed
    log/<first>-<last>-<last stamp_ms>-<crc>.zst  zstd of msgpack [cluster, [[term, index, kind, stamp_ms, payload], …]]
    gaps/<first>-<last>                           marks entries that were never archived

Guarantees: no data is returned before its checksum is verified. Only archive.json is ever overwritten with different
content, so concurrent runs need no lock, and killing a run damages nothing. Files with other names are ignored.
Leaves to the caller: writing only committed entries, and only from the catalog's cluster.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
from bisect import insort
from collections.abc import AsyncIterator, Sequence
from compression import zstd
from typing import Any, Final

import google_crc32c
import msgspec

from kvservice.backup.catalog import Catalog, Gap, LogFile, Snapshot
from kvservice.backup.errors import BackupError, DamageError, StoreError
from kvservice.backup.store import Store
from kvservice.commands.internal.feature_level import raising
from persistence.snapshot_format import FORMAT_VERSION_LEVEL_1, HEADER
from replication.core.messages import Entry
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL

LAYOUT_LEVEL: Final = 4
"""The feature level of the first release that reads this layout of a target."""
FORMAT: Final = 1
PART_BYTES: Final = 8 << 20
"""The AWS CLI's part size. It bounds memory use, and how much a killed run has to upload again."""
READS_MAX: Final = 16
"""Small files read concurrently: a day of --follow writes thousands, and S3 takes tens of ms for each."""
HEAD: Final = "archive.json"
FINISHED: Final = "snapshot.json"
UNFINISHED: Final = "unfinished.json"

_SNAPSHOT_FILE: Final = re.compile(r"(snapshots/(\d{16})-[0-9a-f]{16})/(?:(\d{16})-[0-9a-f]{8}\.part|\w+\.json)")
_LOG_FILE: Final = re.compile(r"log/(\d{16})-(\d{16})-(\d{1,14})-[0-9a-f]{8}\.zst")
_GAP_FILE: Final = re.compile(r"gaps/(\d{16})-(\d{16})")


class Manifest(msgspec.Struct, omit_defaults=True):
    """The content of a JSON file of the target, apart from its checksum."""

    format: int
    feature_level: int
    """The feature level needed to read the target. While an upgrade is held, it is below that of the writer."""
    cluster_id: str
    archived_index: int = 0
    snapshot: Snapshot | None = None


class Archive:
    """The backups in one target. Methods raise StoreError, and those that read also raise DamageError."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.catalog = Catalog()
        """As of the last ``load``, with what this process has written since."""
        self._folders: dict[str, dict[str, int]] = {}
        """The sizes of the files of each snapshot, by folder and name."""
        self._level = LAYOUT_LEVEL
        """The highest feature level of the files that were seen, and of the layout."""

    # -- listing ------------------------------------------------------------------------------------------------------

    async def load(self) -> Catalog:
        """List the target. Damage is recorded in the catalog instead of raised, so that intact files stay usable."""
        catalog = self.catalog = Catalog()
        # Read archive.json before listing, so that a concurrent run cannot make it refer to unlisted files.
        head = await self._manifest(HEAD)
        self._folders = {}
        for name, size_bytes in sorted((await self.store.sizes("snapshots")).items()):
            if found := _SNAPSHOT_FILE.fullmatch(name):
                self._folders.setdefault(found[1], {})[name] = size_bytes
        for name, size_bytes in sorted((await self.store.sizes("log")).items()):
            if found := _LOG_FILE.fullmatch(name):
                catalog.log.append(LogFile(int(found[1]), int(found[2]), int(found[3]), name, size_bytes))
        for name in sorted(await self.store.sizes("gaps")):
            if found := _GAP_FILE.fullmatch(name):
                catalog.gaps.append(Gap(int(found[1]), int(found[2])))
        if head is not None:
            catalog.recorded_index = head.archived_index
        elif (self._folders or catalog.log) and not catalog.damage:
            catalog.damage.append(f"{HEAD} is missing")
        for folder in self._folders:
            await self._load_snapshot(folder)
        return catalog

    async def _load_snapshot(self, folder: str) -> None:
        names = [name for name in (FINISHED, UNFINISHED) if f"{folder}/{name}" in self._folders[folder]]
        if not names:
            self.catalog.damage.append(f"{folder}/{FINISHED} is missing")
        elif (manifest := await self._manifest(f"{folder}/{names[0]}")) and (snapshot := manifest.snapshot):
            if names[0] == UNFINISHED:
                self.catalog.unfinished.append(snapshot)
            elif (stored := self.stored_bytes(snapshot)) != snapshot.size_bytes:
                self.catalog.damage.append(f"{folder}: the part at offset {stored} is missing or has a wrong size")
            else:
                self.catalog.snapshots.append(snapshot)

    async def _manifest(self, name: str) -> Manifest | None:
        """Read a manifest. Return None if it is missing, or damaged, which is recorded in the catalog."""
        catalog = self.catalog
        if (content := await self.store.get(name)) is None:
            return None
        try:
            fields = decode_checked(content)
            if fields.get("format", 0) > FORMAT or fields.get("feature_level", 0) > NEWEST_LEVEL:
                raise BackupError(f"{self.store.target} was written by a newer version of Redan; use that one")
            manifest = msgspec.convert(fields, Manifest)
        except (ValueError, msgspec.MsgspecError) as error:
            catalog.damage.append(f"{name} is damaged: {error}")
            return None
        catalog.cluster_id = catalog.cluster_id or manifest.cluster_id
        if manifest.cluster_id != catalog.cluster_id:
            catalog.damage.append(f"{name} belongs to another cluster, {manifest.cluster_id}")
            return None
        self._level = max(self._level, manifest.feature_level)
        return manifest

    async def has_newest_snapshot(self) -> bool:
        """Return whether the catalog's newest snapshot still exists in the target."""
        return await self.store.get(f"{self.catalog.snapshots[-1].folder}/{FINISHED}") is not None

    def stored_bytes(self, snapshot: Snapshot) -> int:
        """Return the length of the contiguous prefix of a snapshot that is stored."""
        return sum(self._parts(snapshot).values())

    def _parts(self, snapshot: Snapshot) -> dict[str, int]:
        """Return the sizes of a snapshot's parts, up to the first that is missing."""
        parts, offset = {}, 0
        for name, size_bytes in sorted(self._folders.get(snapshot.folder, {}).items()):
            is_next = name.startswith(f"{snapshot.folder}/{offset:016d}-")
            if is_next and size_bytes == min(PART_BYTES, snapshot.size_bytes - offset):
                parts[name] = size_bytes
                offset += size_bytes
        return parts

    # -- reading ------------------------------------------------------------------------------------------------------

    async def read_snapshot(self, snapshot: Snapshot) -> AsyncIterator[bytes]:
        """Yield the parts of a snapshot, then verify the SHA-256 that the node reported."""
        digest = hashlib.sha256()
        for name in self._parts(snapshot):
            content = await self._checked(name)
            digest.update(content)
            yield content
        if digest.hexdigest() != snapshot.sha256:
            raise DamageError(
                f"{snapshot.folder} is damaged: its parts do not have the checksum of the node's snapshot"
            )

    async def read_log(
        self, files: Sequence[LogFile], after_index: int = 0
    ) -> AsyncIterator[tuple[LogFile, list[Entry]]]:
        """Yield each file with its entries after ``after_index``, skipping the duplicates of overlapping files."""
        start = 0
        while batch := list(files[start : start + READS_MAX]):
            while len(batch) > 1 and sum(file.size_bytes for file in batch) > PART_BYTES:
                batch.pop()
            start += len(batch)
            contents = await asyncio.gather(*(self._checked(file.name) for file in batch), return_exceptions=True)
            for file, content in zip(batch, contents, strict=True):
                if isinstance(content, BaseException):
                    raise content
                yield file, [entry for entry in self._entries(file, content) if entry.index > after_index]
                after_index = max(after_index, file.last_index)

    def _entries(self, file: LogFile, content: bytes) -> list[Entry]:
        try:
            cluster_id, entries = msgspec.msgpack.decode(zstd.decompress(content), type=tuple[str, list[Entry]])
        except (zstd.ZstdError, msgspec.MsgspecError) as error:
            raise DamageError(f"{file.name} is damaged: {error}") from None
        if cluster_id != self.catalog.cluster_id:
            raise DamageError(f"{file.name} belongs to another cluster, {cluster_id}")
        if not entries or file.name != _log_name(entries, content):
            raise DamageError(f"{file.name} does not contain the range of entries in its name")
        return entries

    async def _checked(self, name: str) -> bytes:
        content = await self.store.get(name)
        if content is None:
            raise DamageError(f"{name} is missing")
        if f"-{_crc(content)}." not in name:
            raise DamageError(f"{name} is damaged: its checksum does not match")
        return content

    # -- writing ------------------------------------------------------------------------------------------------------

    async def promise(self, index: int) -> None:
        """Record in archive.json how far the log is archived, so that a loss of the last files is detected."""
        if self.catalog.recorded_index is None or index > self.catalog.recorded_index:
            await self._put_manifest(HEAD, archived_index=index)
            self.catalog.recorded_index = index

    async def write_snapshot(self, snapshot: Snapshot, offset: int, pieces: AsyncIterator[bytes]) -> None:
        """Store a snapshot's bytes from ``offset``, which is 0 or the result of ``stored_bytes``."""
        folder = snapshot.folder
        await self._put_manifest(f"{folder}/{UNFINISHED}", snapshot=snapshot)
        if offset:
            self._note_level_of_snapshot(await self._checked(next(iter(self._parts(snapshot)))))
        buffer = bytearray()
        async for piece in pieces:
            buffer += piece
            while buffer and len(buffer) >= min(PART_BYTES, snapshot.size_bytes - offset):
                part = bytes(memoryview(buffer)[:PART_BYTES])
                del buffer[:PART_BYTES]
                if not offset:
                    self._note_level_of_snapshot(part)
                await self.store.put(f"{folder}/{offset:016d}-{_crc(part)}.part", part)
                offset += len(part)
        self._folders[folder] = await self.store.sizes(folder)
        if self.stored_bytes(snapshot) != snapshot.size_bytes:
            await self._remove(folder, snapshot)
            raise StoreError(f"parts of {folder} were removed meanwhile, perhaps by a run with a newer snapshot")
        await self._put_manifest(f"{folder}/{FINISHED}", snapshot=snapshot)
        await self.store.delete([f"{folder}/{UNFINISHED}"])
        self.catalog.snapshots = sorted({*self.catalog.snapshots, snapshot})
        self.catalog.unfinished = [other for other in self.catalog.unfinished if other != snapshot]

    def _note_level_of_snapshot(self, first_part: bytes) -> None:
        if len(first_part) >= HEADER.size:
            level = HEADER.unpack_from(first_part)[1] - FORMAT_VERSION_LEVEL_1 + OLDEST_LEVEL
            self._level = max(self._level, min(level, NEWEST_LEVEL))

    async def write_log(self, entries: list[Entry]) -> None:
        """Store consecutive entries as one file."""
        for level in range(self._level + 1, NEWEST_LEVEL + 1):
            # A value that contains the command's name only makes an older version refuse the target.
            command_name = raising(level)[0]
            if any(command_name in entry.payload for entry in entries):
                self._level = level
        content = zstd.compress(msgspec.msgpack.encode((self.catalog.cluster_id, entries)), level=1)
        name, last = _log_name(entries, content), entries[-1]
        await self.store.put(name, content)
        insort(self.catalog.log, LogFile(entries[0].index, last.index, last.stamp_ms, name, len(content)))
        await self.promise(last.index)

    async def write_gap(self, gap: Gap) -> None:
        """Record a range of entries that no node could supply."""
        await self.store.put(gap.name, b"No node had these entries any more when the backup came for them.\n")
        insort(self.catalog.gaps, gap)

    async def _put_manifest(self, name: str, archived_index: int = 0, snapshot: Snapshot | None = None) -> None:
        fields = msgspec.to_builtins(Manifest(FORMAT, self._level, self.catalog.cluster_id, archived_index, snapshot))
        await self.store.put(name, encode_checked(fields))

    # -- removing -----------------------------------------------------------------------------------------------------

    async def prune(self, keep: int | None) -> list[Snapshot]:
        """Remove abandoned uploads, and all but ``keep`` snapshots with their log; return the snapshots removed."""
        catalog = await self.load()
        if not catalog.snapshots:
            return []
        for snapshot in catalog.unfinished:
            if snapshot.index < catalog.snapshots[-1].index:
                await self._remove(snapshot.folder, snapshot)
        if keep is None or len(catalog.snapshots) < keep:
            return []
        oldest = catalog.snapshots[-keep]
        removed = {snapshot.folder: snapshot for snapshot in catalog.snapshots[:-keep]}
        for folder in [folder for folder in self._folders if folder < oldest.folder]:
            await self._remove(folder, removed.get(folder))
        notes: list[LogFile | Gap] = [*catalog.log, *catalog.gaps]
        await self.store.delete([note.name for note in notes if note.last_index <= oldest.index])
        await self.load()
        return list(removed.values())

    async def drop_damaged_parts(self, snapshot: Snapshot) -> None:
        """Delete the damaged parts of an unfinished snapshot, so that a resumed upload does not build on them."""
        for name in self._parts(snapshot):
            try:
                await self._checked(name)
            except DamageError:
                await self.store.delete([name])
                del self._folders[snapshot.folder][name]

    async def _remove(self, folder: str, snapshot: Snapshot | None) -> None:
        """Remove a snapshot in an order such that an interruption leaves it unfinished rather than damaged."""
        if snapshot is not None:
            await self._put_manifest(f"{folder}/{UNFINISHED}", snapshot=snapshot)
        await self.store.delete([f"{folder}/{FINISHED}"])
        await self.store.delete([name for name in self._folders.pop(folder, ()) if name.endswith(".part")])
        await self.store.delete([f"{folder}/{UNFINISHED}"])


def encode_checked(fields: dict[str, Any]) -> bytes:
    """Return the content of a JSON file with a checksum."""
    checksum = _crc(json.dumps(fields, sort_keys=True).encode())
    return json.dumps(fields | {"crc32c": checksum}, indent=2).encode() + b"\n"


def decode_checked(content: bytes) -> dict[str, Any]:
    """Return the fields that ``encode_checked`` was given. Raises ValueError or MsgspecError."""
    fields: dict[str, Any] = msgspec.json.decode(content, type=dict)
    if fields.pop("crc32c", None) != _crc(json.dumps(fields, sort_keys=True).encode()):
        raise ValueError("its checksum does not match")
    return fields


def _crc(content: bytes) -> str:
    return f"{google_crc32c.value(content):08x}"


def _log_name(entries: list[Entry], content: bytes) -> str:
    return f"log/{entries[0].index:016d}-{entries[-1].index:016d}-{entries[-1].stamp_ms}-{_crc(content)}.zst"
