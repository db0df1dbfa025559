"""Hashes whose fields expire: every RDB type of them in RESTORE and in the import commands, and their DUMP."""

from __future__ import annotations

import random

import pytest

from kvservice.commands.generic.dump import BAD_CHECKSUM, BAD_FORMAT, crc64
from kvservice.commands.hashes.expired_fields import without_expired
from kvservice.commands.internal.held_deadlines import FIELD_HOLD_MS
from kvservice.commands.internal.importing import (
    FIRST,
    HOLD,
    KEYS,
    LAST,
    PIECE,
    RELEASE,
    RELEASED_KEYS_MAX,
    import_keys,
    import_piece,
    release,
)
from kvservice.errors import RequestError
from kvservice.keyspace.slots import SLOTS
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.rdb.expiring_hashes import VALKEY_HASH
from kvservice.rdb.strings import encoded_length, encoded_strings
from kvservice.structures.expiring_hash import DEADLINE_MAX_MS
from tests.harness.inprocess import START_MS, InProcess

DUE = 9_999_999_999_000
EARLIEST, LATER = (time.to_bytes(8, "little") for time in (DUE, DUE + 5))
LISTPACK = b",,\0\0\0\t\0\x81a\x02\x01\x01\xf4%b\t\x81b\x02\x02\x01\xf4%b\t\x81c\x02\x03\x01\0\x01\xff" % (
    EARLIEST,
    LATER,
)
BODIES = {
    "22": (
        12,
        b"\x16\x03%b\x01a\xc0\x01%b\x01b\xc0\x02\0\x01c\xc0\x03" % (encoded_length(DUE), encoded_length(DUE + 5)),
    ),
    "23": (12, b"\x17" + LISTPACK),
    "24": (14, b"\x18%b\x03\x01\x01a\xc0\x01\x06\x01b\xc0\x02\0\x01c\xc0\x03" % EARLIEST),
    "25": (14, b"\x19" + EARLIEST + LISTPACK),
    "Valkey": (80, b"\x16\x03\x01a\xc0\x01%b\x01b\xc0\x02%b\x01c\xc0\x03%b" % (EARLIEST, LATER, b"\xff" * 8)),
}
"""The hash a=1, b=2, c=3, in which a and b expire, with the version of its payload."""
each_type = pytest.mark.parametrize(("version", "body"), BODIES.values(), ids=list(BODIES))


def payload(version: int, body: bytes) -> bytes:
    content = body + version.to_bytes(2, "little")
    return content + crc64(content).to_bytes(8, "little")


def record(version: int, body: bytes) -> bytes:
    return bytes((VALKEY_HASH if version == 80 else body[0],)) + b"\x01h" + body[1:]


def record_of(fields: dict[bytes, int]) -> bytes:
    parts = [encoded_length(due) + encoded_strings([name, b"v"]) for name, due in fields.items()]
    return b"".join([b"\x16\x01h", encoded_length(len(fields)), *parts])


def imported(ours: InProcess, name: bytes, flags: int, records: bytes) -> Reply:
    run = import_keys if name == KEYS else import_piece
    try:
        return run(ours.context, [name, b"%d" % flags, b"100", b"100", records])
    except RequestError as error:
        return ErrorReply(error)


def deadlines(ours: InProcess) -> Reply:
    return ours.say("HPEXPIRETIME h FIELDS 3 a b c")


@each_type
def test_every_rdb_type_of_hash_with_field_ttls_is_restored_imported_and_dumped(version: int, body: bytes) -> None:
    restoring, importing = InProcess(), InProcess()
    assert restoring.run(b"RESTORE", b"h", 0, payload(version, body)) == OK
    assert imported(importing, KEYS, 0, record(version, body)) == [0, []]
    for ours in (restoring, importing):
        assert ours.say("HMGET h a b c") == [b"1", b"2", b"3"]
        assert deadlines(ours) == [DUE, DUE + 5, -1]
        assert ours.say("OBJECT ENCODING h") == b"listpackex"
        dump = ours.say("DUMP h")
        assert (dump[:9], dump[-10]) == (b"\x19" + EARLIEST, 12)
        assert ours.run(b"RESTORE", b"h", 0, dump, b"REPLACE") == OK
        assert deadlines(ours) == [DUE, DUE + 5, -1]


@each_type
def test_restoring_hash_with_field_ttls_is_rejected_in_cluster_with_older_nodes(version: int, body: bytes) -> None:
    ours = InProcess(level=2)
    replies = [
        ours.run(b"RESTORE", b"h", 0, payload(version, body)),
        ours.run(b"RESTORE", b"h", 0, payload(11, body)),
        imported(ours, KEYS, 0, b"\0\x01s\x01v" + record(version, body)),
        imported(ours, PIECE, FIRST | LAST, record(version, body)),
    ]
    assert [reply.text.decode() for reply in replies] == [f"ERR {BAD_CHECKSUM}", *[f"ERR {BAD_FORMAT}"] * 3]
    assert ours.say("DBSIZE") == 0


@each_type
def test_restore_of_corrupted_hash_with_field_ttls_succeeds_or_reports_bad_format(version: int, body: bytes) -> None:
    ours, rng = InProcess(), random.Random(1)
    for _ in range(500):
        at = rng.randrange(1, len(body))
        damaged = body[:at] + rng.choice([b"", rng.randbytes(1) + body[at + 1 :], b"\xff" + body[at + 1 :]])
        reply = ours.run(b"RESTORE", b"h", 0, payload(version, damaged), b"REPLACE")
        assert reply == OK or reply.text == f"ERR {BAD_FORMAT}".encode()
        assert not isinstance(ours.say("DUMP h"), ErrorReply)


@pytest.mark.parametrize(
    ("version", "body"),
    [
        (80, BODIES["25"][1]),
        (14, bytes((VALKEY_HASH,)) + BODIES["Valkey"][1][1:]),
        (12, b"\x16\x02" + b"\0\x01a\x01v" * 2),
    ],
)
def test_restore_rejects_hash_with_mismatched_rdb_version_or_duplicate_field(version: int, body: bytes) -> None:
    assert InProcess().run(b"RESTORE", b"h", 0, payload(version, body)).text == f"ERR {BAD_FORMAT}".encode()


def test_dump_of_hash_keeps_field_ttls_and_uses_older_rdb_version_if_there_are_none() -> None:
    ours = InProcess()
    fields = {b"%d" % number: number % 3 and DUE - number for number in range(1200)} | {b"far": 1 << 60}
    assert imported(ours, KEYS, 0, record_of(fields)) == [0, []]
    assert ours.run(b"RESTORE", b"copy", 0, ours.say("DUMP h")) == OK
    found = ours.run(b"HPEXPIRETIME", b"copy", b"FIELDS", len(fields), *fields)
    assert found == [min(due, DEADLINE_MAX_MS) or -1 for due in fields.values()]
    ours.say("HSETEX small EX 100 FIELDS 1 a 1")
    ours.say("HPERSIST small FIELDS 1 a")
    assert ours.say("DUMP small")[-10] == 10


def test_imported_hash_is_not_stored_if_all_its_fields_have_expired() -> None:
    ours = InProcess()
    assert imported(ours, KEYS, 0, record_of({b"a": 5, b"b": START_MS})) == [1, []]
    assert ours.say("DBSIZE") == 0


def test_hash_imported_in_pieces_keeps_later_fields_if_earlier_ones_expire() -> None:
    ours = InProcess()
    like_held = FIELD_HOLD_MS + 5
    assert imported(ours, PIECE, FIRST, record_of({b"a": 5, b"b": 5})) == [0, []]
    without_expired(ours.context, b"h", ours.context.db.opened(b"h"))
    assert imported(ours, PIECE, LAST, record_of({b"c": DUE, b"d": like_held})) == [0, []]
    assert deadlines(ours) == [-2, -2, DUE]
    assert ours.say("HPEXPIRETIME h FIELDS 1 d")[0] >= like_held


def test_hash_field_ttls_are_paused_during_import_and_reactivated_in_small_batches() -> None:
    ours = InProcess()
    fields = {b"a": 5, b"b": DUE, b"c": 0} | {b"%d" % number: DUE + 1 for number in range(RELEASED_KEYS_MAX)}
    assert imported(ours, KEYS, HOLD, record_of(fields)) == [0, []]
    assert ours.say("HGET h a") == b"v"
    slots = [0]
    while slots[-1] < SLOTS:
        slots.append(release(ours.context, [RELEASE, b"%d" % slots[-1]]))
    assert slots[-1] == SLOTS
    assert any(slot % 1024 for slot in slots[:-1]), "one step stopped at the slot of the hash"
    assert ours.run(b"HPEXPIRETIME", b"h", b"FIELDS", len(fields), *fields) == [
        -2,
        DUE,
        -1,
        *[DUE + 1] * (len(fields) - 3),
    ]
