"""RDB files: every key that redis-server saved is found, with the body that its DUMP has, and damage is noticed."""

from __future__ import annotations

import random
import tracemalloc
from io import BytesIO
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from kvservice.commands.generic.dump import FOOTER_BYTES
from kvservice.migration.buffer import Buffer
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import Keys, Library, RdbReader, Refusal
from kvservice.rdb import file as rdb_file
from kvservice.rdb.file import keys_in
from kvservice.rdb.strings import BadPayload, encoded_length
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of
from tests.kvservice.commands.generated_collections import generated

SOURCE = b"#!lua name=shop\nredis.register_function('price', function() return 1 end)"
STREAM = """
XADD stream 1-1 a 1 b 2
XADD stream 2-1 a 3
XADD stream 3-1 c text
XDEL stream 2-1
XGROUP CREATE stream readers 0
XGROUP CREATE stream idle $
XREADGROUP GROUP readers ann COUNT 1 STREAMS stream >
XREADGROUP GROUP readers bob STREAMS stream >
XADD gone 1-1 a 1
XDEL gone 1-1
""".strip().splitlines()


class Key(NamedTuple):
    """A key of a file."""

    database: int
    name: bytes
    deadline_ms: int | None
    body: bytes


def read_file(content: bytes, read_bytes: int = 1 << 20) -> list[Any]:
    """Return the parts of a file, with batches taken apart."""
    file = BytesIO(content)
    found: list[Any] = []
    for part in RdbReader(Buffer(lambda _size: file.read(read_bytes))).parts():
        if isinstance(part, Keys):
            keys = keys_in(part.records, part.key_count, -1, 0)[1]
            found += [Key(part.database, name, deadline_ms, body) for deadline_ms, name, body in keys]
        else:
            found.append(part)
    return found


def saved(oracle: Oracle) -> bytes:
    """Return the file that redis-server writes of what it has."""
    assert oracle.send([[b"SAVE"]]) == [b"+OK\r\n"]
    return (Path(oracle.folder.name) / "dump.rdb").read_bytes()


def test_rdb_reader_finds_every_key_saved_by_redis_with_its_dump_payload(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvservice.migration.rdb_reader.PIECE_BYTES", 1 << 30)
    rng = random.Random(1)
    with Oracle() as oracle:
        oracle.send([[b"FUNCTION", b"LOAD", SOURCE], *(line.encode().split() for line in STREAM)])
        expected: dict[tuple[int, bytes], int | None] = {(0, b"stream"): None, (0, b"gone"): None}
        for number in range(60):
            database, name = rng.choice([0, 3, 15]), b"k%d" % number
            commands = rng.choice([generated(rng), [[b"SET", b"k", rng.randbytes(rng.randrange(50))]]])
            oracle.send([[b"SELECT", b"%d" % database], *commands, [b"RENAME", b"k", name]])
            due_ms = rng.choice([None, 4_000_000_000_000 + number])
            if due_ms is not None:
                oracle.send([[b"PEXPIREAT", name, b"%d" % due_ms]])
            expected[database, name] = due_ms
        library, *keys = read_file(saved(oracle))
        assert library == Library(SOURCE)
        found = {}
        for key in keys:
            assert isinstance(key, Key)
            found[key.database, key.name] = key.deadline_ms
            payload = bulk_of(oracle.send([[b"SELECT", b"%d" % key.database], [b"DUMP", key.name]])[1])
            assert key.body == payload[:-FOOTER_BYTES]
        assert found == expected


def test_rdb_reader_rejects_corrupted_or_truncated_file() -> None:
    with Oracle() as oracle:
        small = [b"RPUSH a 1 x", b"SADD b x", b"HSET c x y", b"ZADD d 1.5 x", b"SET e 12 EX 100000"]
        oracle.send([line.split() for line in small] + [line.encode().split() for line in STREAM])
        content = saved(oracle)
    assert len(read_file(content)) == 7
    assert read_file(content, read_bytes=1) == read_file(content)
    for at in range(len(content)):
        for damaged in (content[:at], content[:at] + bytes((content[at] ^ 0x11,)) + content[at + 1 :]):
            with pytest.raises(MigrationError):
                list(RdbReader(Buffer(BytesIO(damaged).read)).parts())


def test_rdb_reader_accepts_file_without_checksum_but_rejects_header_without_version() -> None:
    body = b"REDIS0010\xfe\x01\xfd" + (1000).to_bytes(4, "little") + b"\xf9\x07\x00\x01k\xc0\x05\xff"
    assert list(read_file(body + bytes(8))) == [Key(1, b"k", 1_000_000, b"\x00\xc0\x05")]
    for wrong in (b"REDIS0000", b"REDISxxxx"):
        with pytest.raises(MigrationError):
            list(read_file(wrong + body[9:] + bytes(8)))


@pytest.mark.parametrize(
    ("start", "cause"),
    [
        (b"REDIS0009\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x02\x01\x00", "ReJSON-RL"),
        (b"REDIS0014\xf4\x01\x01\x00\x1c\x01k\x01\x00\x00\x03\x01x", "ARSET"),
    ],
)
def test_rdb_reader_skips_and_reports_unsupported_type(start: bytes, cause: str) -> None:
    refusal, key = read_file(start + b"\x00\x01a\x01b\xff" + bytes(8))
    assert (type(refusal), refusal.key, cause in refusal.reason, key.name) == (Refusal, b"k", True, b"a")


def test_rdb_reader_memory_stays_small_for_large_collection() -> None:
    elements = (encoded_length(10_000) + bytes(10_000)) * 4000
    file = BytesIO(b"REDIS0009\x01\x01k" + encoded_length(4000) + elements + b"\xff" + bytes(8))
    tracemalloc.start()
    try:
        assert sum(len(piece.record) for piece in RdbReader(Buffer(file.read)).parts()) > len(elements)
        assert tracemalloc.get_traced_memory()[1] < len(elements) / 5
    finally:
        tracemalloc.stop()


def test_rdb_reader_splits_compressed_list_by_uncompressed_size() -> None:
    with Oracle() as oracle:
        oracle.send([[b"RPUSH", b"list", *[b"x" * 100] * 10_000]])
        content = saved(oracle)
    assert len(content) < 50_000
    assert len(read_file(content)) >= 8


@pytest.mark.slow
def test_compiled_and_python_rdb_key_scanners_agree_on_corrupted_input(monkeypatch: pytest.MonkeyPatch) -> None:
    def outcome(records: bytes) -> object:
        try:
            return keys_in(records, 7, 3, 50)
        except BadPayload:
            return None

    with Oracle("--maxmemory-policy", "allkeys-lru", "--hash-max-listpack-entries", "0") as oracle:
        small = f"RPUSH a 1 x;SADD b x;HSET c x y;ZADD d 1 {'z' * 70};SET e 12 EX 1000;MSET long 1 f {'v' * 40}"
        oracle.send([line.encode().split() for line in small.split(";")])
        records = b"".join(keys.records for keys in RdbReader(Buffer(BytesIO(saved(oracle)).read)).parts())
    changed = [records[:at] + bytes((byte,)) + records[at + 1 :] for at in range(len(records)) for byte in range(256)]
    found = list(map(outcome, changed))
    assert any(found)
    # The general path reads every record at which the compiled loop stops.
    monkeypatch.setattr(rdb_file.compiled, "read_keys", lambda _records, at, *_others: at)
    assert list(map(outcome, changed)) == found
