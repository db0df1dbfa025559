"""Reads Redis files for an import: an RDB file, an append-only file, or the files listed in an AOF manifest.

A file's format is detected from its content. An append-only file may begin with an RDB preamble.
Guarantees: every pass sees the same bytes, even while Redis appends to a file or replaces it. Errors name the file and
the cause. As in Redis, only the last file may end inside a command or transaction, which is then left out and listed.
Reference: redis/src/aof.c, aofLoadManifestFromFile.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, Final

from kvservice.migration.buffer import READ_BYTES, Buffer
from kvservice.migration.command_reader import CommandReader, Write
from kvservice.migration.errors import MigrationError, TruncatedError
from kvservice.migration.rdb_reader import HEADER_BYTES, Part, RdbReader, Refusal, is_rdb
from kvservice.protocol.strict_parser import split_inline
from kvservice.settings.written_text import read_lines
from persistence.snapshot_format import MAGIC as SNAPSHOT_MAGIC

MANIFEST_BYTES_MAX: Final = READ_BYTES
OTHER_FORMATS: Final = {
    b"\x1f\x8b": "it is compressed with gzip; unpack it with gunzip",
    b"\x28\xb5\x2f\xfd": "it is compressed with zstd; unpack it with unzstd",
    b"\xfd7zXZ": "it is compressed with xz; unpack it with unxz",
    b"BZh": "it is compressed with bzip2; unpack it with bunzip2",
    b"PK\x03\x04": "it is a zip archive; unpack it with unzip",
    SNAPSHOT_MAGIC: "it is a snapshot of Redan; name the data directory or the backup that holds it",
}


class Files:
    """The files of one import, open until ``stack`` closes. Raises MigrationError, OSError."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self.path = path
        if path.is_dir():
            path = _manifest_in(path)
        is_manifest = path.suffix == ".manifest"
        self._files: list[tuple[BinaryIO, int]] = []
        for each in _named_in(path) if is_manifest else [path]:
            if each.exists() and not each.is_file():
                raise MigrationError(f"{each}: it is not a regular file; the import reads its input twice")
            file = stack.enter_context(each.open("rb"))
            self._files.append((file, os.fstat(file.fileno()).st_size))
        self.size_bytes = sum(size for _file, size in self._files)
        if not (self.size_bytes or is_manifest):
            raise MigrationError(f"{path}: it is empty")

    def read(self, advance: Callable[[int], None]) -> Iterator[Part | list[Write]]:
        """Yield the contents of all files, calling ``advance`` with the size of each read."""
        for file, size in self._files:
            try:
                yield from self._parts_of(file, size, advance)
            except MigrationError as error:
                raise MigrationError(f"{file.name}: {error}") from None

    def _parts_of(self, file: BinaryIO, size: int, advance: Callable[[int], None]) -> Iterator[Part | list[Write]]:
        def read(bytes_max: int) -> bytes:
            content = file.read(min(bytes_max, size - file.tell()))
            advance(len(content))
            return content

        file.seek(0)
        buffer = Buffer(read)
        start = buffer.peek(HEADER_BYTES)
        if is_rdb(buffer):
            yield from RdbReader(buffer).parts()
        elif start and not start.startswith((b"*", b"#TS:")):
            known = (text for magic, text in OTHER_FORMATS.items() if start.startswith(magic))
            raise MigrationError(next(known, "it is not an RDB file, an append-only file or a *.manifest"))
        complete_bytes = buffer.offset
        try:
            for writes in CommandReader().transactions(buffer):
                complete_bytes = buffer.offset
                if writes:
                    yield writes
        except TruncatedError:
            # An input without one complete command is more likely the wrong file.
            if file is not self._files[-1][0] or not (complete_bytes or len(self._files) > 1):
                raise
            yield Refusal(
                None,
                os.fsencode(file.name),
                f"its last {size - complete_bytes:,} bytes are an unfinished write, as after a crash or a partial copy",
            )


def _manifest_in(folder: Path) -> Path:
    names = sorted(each.name for each in folder.iterdir())
    manifests = [name for name in names if name.endswith(".manifest") and not name.startswith("temp-")]
    if len(manifests) == 1:
        return folder / manifests[0]
    choices = manifests or [name for name in names if name.endswith((".rdb", ".aof", "appendonlydir"))]
    hint = f"; name one of these in it: {', '.join(choices)}" if choices else ""
    raise MigrationError(f"{folder}: the directory has {len(manifests) or 'no'} *.manifest files{hint}")


def _named_in(manifest: Path) -> list[Path]:
    """Return the base file, then the incremental files. History files (type "h") are contained in the base."""
    by_type: dict[str, list[Path]] = {"b": [], "i": [], "h": []}
    try:
        lines = read_lines(manifest, MANIFEST_BYTES_MAX)
    except ValueError as error:
        raise MigrationError(f"{manifest}: it is not a manifest: {error}") from None
    for number, line in enumerate(map(str.strip, lines), start=1):
        if not line or line.startswith("#"):
            continue
        try:
            words = [os.fsdecode(word) for word in split_inline(line.encode()) or ()]
            fields = dict(zip(words[::2], words[1::2], strict=True))
            # with_name refuses a path, so a manifest cannot name a file outside its directory.
            by_type[fields["type"]].append(manifest.with_name(fields["file"]))
        except KeyError, ValueError:
            raise MigrationError(f"{manifest}: line {number} is not `file NAME seq NUMBER type b|i|h`") from None
    if len(by_type["b"]) > 1 or not (by_type["b"] or by_type["i"]):
        raise MigrationError(f"{manifest}: it must list at least one file, and at most one base file")
    return by_type["b"] + by_type["i"]
