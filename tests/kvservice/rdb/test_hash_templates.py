"""RESTORE of the hashes of Redis 8.10 and of later RDB versions. The payloads are composed from the format."""

import random
import tracemalloc

import pytest

from kvservice.commands.generic.dump import BAD_CHECKSUM, BAD_FORMAT, level_of, restored
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.protocol.reply import OK
from kvservice.rdb import footprint
from kvservice.rdb.listpack import listpack_of
from kvservice.rdb.strings import encoded_bytes, encoded_length, encoded_strings
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.generic.test_dump import closed, refused

FIELDS = {b"7": b"-1", b"age": b"42", b"name": b"ann" * 10}
FORMS = [(rdb_type, has_packed_names) for rdb_type in (29, 31) for has_packed_names in (True, False)]
each_form = pytest.mark.parametrize("form", FORMS, ids=str)


def packed(texts):
    return encoded_bytes(listpack_of([*texts]))


def counted(texts):
    return encoded_length(len(texts)) + encoded_strings([*texts])


def body_of(form, names, values):
    rdb_type, has_packed_names = form
    head = b"%c%b" % (rdb_type, b"\0" + packed(names) if has_packed_names else b"\1" + counted(names))
    return head + (packed([b"5", *values]) if rdb_type == 29 else encoded_strings([*values]))


@each_form
@pytest.mark.parametrize("fields", [FIELDS, {b"f%d" % number: b"%d" % number for number in range(1200)}], ids=len)
def test_hash_with_a_template_is_restored_as_a_plain_hash(form, fields):
    ours = InProcess()
    assert ours.run(b"RESTORE", b"h", b"0", closed(body_of(form, fields, fields.values()), 15)) == OK
    assert ours.say("HGETALL h") == fields
    assert ours.say("OBJECT ENCODING h") == (b"listpack" if fields is FIELDS else b"hashtable")


@each_form
def test_hash_with_a_template_needs_level_8_and_rdb_version_15(form):
    body = body_of(form, FIELDS, FIELDS.values())
    assert level_of([b"RESTORE", b"h", b"0", closed(body, 15)]) == 8
    assert refused(InProcess(level=7), closed(body, 15)) == f"ERR {BAD_CHECKSUM}"
    assert refused(InProcess(), closed(body, 14)) == f"ERR {BAD_FORMAT}"


def test_damaged_payload_is_not_taken_for_one_that_needs_an_upgrade():
    assert level_of([b"RESTORE", b"h", b"0", b"\0this is no payload"]) == 1


@each_form
@pytest.mark.parametrize(("names", "values"), [([], []), ([b"a", b"a"], [b"1", b"2"]), ([b"a", b"b"], [b"1"])])
def test_template_that_is_empty_or_repeats_a_name_or_lacks_a_value_is_rejected(form, names, values):
    assert refused(InProcess(), closed(body_of(form, names, values), 15)) == f"ERR {BAD_FORMAT}"


@each_form
def test_corrupted_hash_with_a_template_is_restored_or_reports_bad_format(form):
    ours, rng, body = InProcess(), random.Random(1), body_of(form, FIELDS, FIELDS.values())
    for _ in range(500):
        at = rng.randrange(1, len(body))
        payload = closed(body[:at] + rng.randbytes(rng.randrange(3)) + body[at + 1 :], 15)
        assert footprint.bytes_of_template_hash(payload[:-10]) >= 0
        reply = ours.run(b"RESTORE", b"h", b"0", payload, b"REPLACE")
        assert reply == OK or reply.text.endswith(BAD_FORMAT.encode())


@pytest.mark.parametrize(
    ("version", "number", "named"), [(16, 34, "type 34"), (15, 30, "type 30"), (81, 23, "type 23"), (17, 241, "opcode")]
)
def test_restore_names_the_unknown_type_of_a_later_version(version, number, named):
    assert f"the unknown {named}" in refused(InProcess(), closed(b"%c\x01x" % number, version))


@each_form
@pytest.mark.parametrize(("name_bytes", "value_bytes"), [(0, 0), (3000, 0), (0, 3000)])
def test_estimate_covers_the_memory_that_a_hash_with_a_template_takes(form, name_bytes, value_bytes):
    names = [b"f%d%b" % (number, b"x" * name_bytes) for number in range(2000)]
    body = body_of(form, names, [b"v" * value_bytes] * len(names))
    payload = closed(body, 15)
    tracemalloc.start()
    try:
        restored(payload, EncodingLimits({}))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes - len(payload) <= footprint.bytes_of_template_hash(body) <= 8 * peak_bytes
