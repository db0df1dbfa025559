"""The storage interface for backup files, its directory implementation, and the choice of store for a target.

Guarantees: a file is either complete and durable, or absent. Files in a directory are readable only by their owner.
Leaves to the caller: names and checksums (backup/archive), and keeping files small enough to fit in memory.
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import aiofiles
import aiofiles.os

from kvservice.backup.errors import StoreError, UsageError
from kvservice.settings.written_text import bare
from persistence.volume import belongs_to_volume

INCOMING: Final = ".incoming"
"""Files are written here and then renamed."""
ABANDONED_SECONDS: Final = 3600
"""A file in INCOMING that is older belongs to a run that was killed."""


class Store(Protocol):
    """A store of files whose names may contain slashes. Every method raises StoreError."""

    target: str
    """The store's location for messages, without secrets."""

    async def is_empty(self) -> bool:
        """Return whether the store is empty."""

    async def sizes(self, folder: str) -> dict[str, int]:
        """Return the size of every file below a folder, by full name."""

    async def get(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is no such file."""

    async def put(self, name: str, content: bytes) -> None:
        """Create or replace a file."""

    async def delete(self, names: Sequence[str]) -> None:
        """Remove those of the files that exist."""


def open_store(target: str, environment: Mapping[str, str]) -> Store:
    """Return the store that a directory or s3://BUCKET/PREFIX names, without touching it. Raises UsageError."""
    target = bare(target)
    if target.lower().startswith("s3://"):
        from kvservice.backup.s3 import BucketStore

        return BucketStore(target, environment)
    target = re.sub("^file://(?=/)", "", target)
    if not target or re.match(r"(?i)s3:|[a-z][a-z0-9+.-]*://", target):
        raise UsageError("the target is a directory or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL names the S3 server")
    return DirectoryStore(Path(os.path.abspath(os.path.expanduser(target))))


class DirectoryStore:
    """A Store in a directory, which is created on the first write."""

    def __init__(self, root: Path) -> None:
        self.target = str(root)
        self._root = root

    async def is_empty(self) -> bool:
        """Return whether the directory is empty, apart from what belongs to its volume."""
        with self._mapping_errors(), suppress(FileNotFoundError):
            return all(map(belongs_to_volume, await aiofiles.os.listdir(self._root)))
        return True

    async def sizes(self, folder: str) -> dict[str, int]:
        """Return the size of every file below a folder, by full name."""
        with self._mapping_errors():
            return await asyncio.to_thread(self._sizes, folder)

    async def get(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is no such file."""
        with self._mapping_errors(), suppress(FileNotFoundError):
            async with aiofiles.open(self._root / name, "rb") as file:
                return await file.read()
        return None

    async def put(self, name: str, content: bytes) -> None:
        """Create or replace a file."""
        path, temporary = self._root / name, self._root / INCOMING / os.urandom(8).hex()
        with self._mapping_errors():
            await asyncio.to_thread(self._prepare, path.parent)
            try:
                async with aiofiles.open(temporary, "wb", opener=open_private) as file:
                    await file.write(content)
                    await file.flush()
                    await asyncio.to_thread(os.fsync, file.fileno())
                await aiofiles.os.replace(temporary, path)
            except BaseException:
                with suppress(OSError):
                    await aiofiles.os.remove(temporary)
                raise
            await asyncio.to_thread(_sync_folder, path.parent)

    async def delete(self, names: Sequence[str]) -> None:
        """Remove those of the files that exist, and the folders that are empty then."""
        for name in names:
            with self._mapping_errors(), suppress(FileNotFoundError):
                await aiofiles.os.remove(self._root / name)
        for folder in {(self._root / name).parent for name in names}:
            with suppress(OSError):
                await aiofiles.os.rmdir(folder)

    def _sizes(self, folder: str) -> dict[str, int]:
        found: dict[str, int] = {}
        with suppress(FileNotFoundError), os.scandir(self._root / folder) as files:
            for file in files:
                if belongs_to_volume(file.name):
                    continue
                name = f"{folder}/{file.name}"
                # Another run may prune meanwhile.
                with suppress(FileNotFoundError):
                    found |= self._sizes(name) if file.is_dir() else {name: file.stat().st_size}
        return found

    def _prepare(self, folder: Path) -> None:
        """Make the folders for a new file, and remove abandoned files."""
        _make_folder(self._root / INCOMING)
        _make_folder(folder)
        for file in (self._root / INCOMING).iterdir():
            with suppress(FileNotFoundError):
                if not belongs_to_volume(file.name) and file.stat().st_mtime < time.time() - ABANDONED_SECONDS:
                    file.unlink()

    @contextmanager
    def _mapping_errors(self) -> Iterator[None]:
        try:
            yield
        except NotADirectoryError:
            raise StoreError(f"{self.target} is not a directory") from None
        except OSError as error:
            raise StoreError(f"{error.filename or self.target}: {error.strerror}") from error


open_private: Final = partial(os.open, mode=0o600)


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(0o700, exist_ok=True)
        _sync_folder(folder.parent)


def _sync_folder(folder: Path) -> None:
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
