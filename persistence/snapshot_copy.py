"""Parses a snapshot from a byte stream, and copies it with a different configuration. No file is touched here.

Guarantees: a chunk is returned, or gets a new checksum, only after its old checksum has matched. At most one chunk is
buffered. Nothing is decompressed.
Leaves to the caller: checking ``is_finished`` after the last byte.
"""

from persistence.snapshot_format import (
    CHUNK_HEADER_BYTES,
    FORMAT_VERSION,
    HEADER,
    HEADER_BYTES,
    KIND_FOOTER,
    ChunkHeader,
    SnapshotMeta,
    chunk_crc,
    decode_chunk_header,
    encode_chunk,
    encode_header,
)


class SnapshotParser:
    """Takes a snapshot in pieces of any length, and gives out its chunks."""

    def __init__(self) -> None:
        self.meta: SnapshotMeta | None = None
        """Known once the header has arrived."""
        self._buffer = bytearray()
        self._has_footer = False
        self._crc = 0

    @property
    def is_finished(self) -> bool:
        """Whether the bytes so far end with the footer."""
        return self._has_footer and not self._buffer

    def feed(self, content: bytes) -> list[tuple[ChunkHeader, bytes]]:
        """Return the chunks that are complete now, as stored. Raises ValueError for damage and for a newer format."""
        self._buffer += content
        self.meta = self.meta or self._header()
        chunks = []
        while self.meta and not self._has_footer and (chunk := self._chunk()):
            chunks.append(chunk)
        return chunks

    def _header(self) -> SnapshotMeta | None:
        if len(self._buffer) < HEADER_BYTES:
            return None
        _magic, version, length, index, term, stamp_ms = HEADER.unpack_from(self._buffer)
        if not (found := self._take(HEADER_BYTES + length)):
            return None
        meta = SnapshotMeta(index, term, stamp_ms, found[HEADER_BYTES:], version)
        expected, self._crc = encode_header(meta)
        if found != expected:
            raise ValueError("the checksum of the snapshot header does not match")
        if version > FORMAT_VERSION:
            raise ValueError(f"it has format {version}, this program reads {FORMAT_VERSION}; use a newer version")
        return meta

    def _chunk(self) -> tuple[ChunkHeader, bytes] | None:
        if len(self._buffer) < CHUNK_HEADER_BYTES:
            return None
        header = decode_chunk_header(bytes(self._buffer[:CHUNK_HEADER_BYTES]))
        if not (found := self._take(CHUNK_HEADER_BYTES + header.stored_length)):
            return None
        stored = found[CHUNK_HEADER_BYTES:]
        self._crc = chunk_crc(header.kind, header.raw_length, stored, self._crc)
        if self._crc != header.crc:
            raise ValueError("the checksum of a chunk does not match")
        self._has_footer = header.kind == KIND_FOOTER
        return header, stored

    def _take(self, count: int) -> bytes:
        """Remove and return so many bytes; none until all of them are there."""
        if len(self._buffer) < count:
            return b""
        taken = bytes(self._buffer[:count])
        del self._buffer[:count]
        return taken


class SnapshotCopy:
    """Copies a snapshot with another configuration. Checksums form a chain from the header on, so all change."""

    def __init__(self, configuration: bytes) -> None:
        self.parser = SnapshotParser()
        self._configuration = configuration
        self._crc: int | None = None

    def feed(self, content: bytes) -> bytes:
        """Return as much of the copy as is known now. Raises ValueError as the parser does."""
        chunks, copied = self.parser.feed(content), []
        if self.parser.meta is None:
            return b""
        if self._crc is None:
            encoded, self._crc = encode_header(self.parser.meta._replace(configuration=self._configuration))
            copied.append(encoded)
        for header, stored in chunks:
            encoded, self._crc = encode_chunk(header.kind, header.raw_length, stored, self._crc)
            copied += encoded, stored
        return b"".join(copied)
