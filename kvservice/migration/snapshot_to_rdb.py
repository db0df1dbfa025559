"""A program that converts the snapshot on its standard input to an RDB file, for SYNC (process/rdb_sender).

Leaves to the caller: a standard output that can seek, because the header is known only at the end.
"""

from __future__ import annotations

import sys
from typing import IO, Final

from kvservice.migration.rdb_writer import Format, RdbWriter, converted
from persistence.snapshot_copy import SnapshotParser

PIECE_BYTES: Final = 1024 * 1024


def convert(snapshot: IO[bytes], rdb: IO[bytes]) -> None:
    """Write the keys and libraries of a snapshot. Raise ValueError if it is damaged."""
    parser = SnapshotParser()
    chunks = parser.feed(snapshot.read(PIECE_BYTES))
    if parser.meta is None:
        raise ValueError("the snapshot has no header")
    # This format loses nothing, which matters because the client cannot be given a list of losses.
    writer = RdbWriter(parser.meta.stamp_ms, Format.REDIS, rdb.write, lambda _refusal: None)
    rdb.write(writer.start())
    rdb.writelines(converted(chunks, writer))
    while piece := snapshot.read(PIECE_BYTES):
        rdb.writelines(converted(parser.feed(piece), writer))
    if not parser.is_finished:
        raise ValueError("the snapshot is incomplete")
    rdb.write(writer.finish())
    rdb.seek(0)
    rdb.write(writer.header)


if __name__ == "__main__":
    convert(sys.stdin.buffer, sys.stdout.buffer)
