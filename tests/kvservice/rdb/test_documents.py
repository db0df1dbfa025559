"""DUMP, RESTORE and the import's log entries for documents, with payloads of Redis 8.8."""

import json
import struct
from random import Random
from typing import NamedTuple

import pytest

from kvservice.commands.generic.dump import FOOTER_BYTES, check_restored, payload_of
from kvservice.commands.internal import importing
from kvservice.documents import spelling
from kvservice.documents.limits import DEPTH_MAX, DOCUMENT_BYTES_MAX, VALUES_MAX
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import Sliced
from kvservice.protocol.reply import OK
from kvservice.rdb.cbor import json_of
from kvservice.rdb.documents import AS_CBOR, AS_TEXT
from kvservice.rdb.strings import BadPayload, encoded_length
from tests.harness.inprocess import InProcess
from tests.kvservice.migration.servers import RECORDED


class Dump(NamedTuple):
    name: str
    as_cbor: bytes
    as_text: bytes
    text: bytes


DUMPS = [
    Dump(
        it["name"], bytes.fromhex(it["payload"]), bytes.fromhex(it["composed_version_3"]), it["text"].encode("latin-1")
    )
    for it in map(json.loads, (RECORDED / "document-dumps.jsonl").read_text().splitlines())
]


def body_of(stored, head=AS_TEXT):
    return head + encoded_length(len(stored)) + stored + b"\0"


def record_of(key, body):
    return body[:1] + encoded_length(len(key)) + key + body[1:]


def import_keys(keys, records):
    return keys.table.find_any(importing.KEYS).run(keys.context, [importing.KEYS, b"0", b"100", b"100", records])


def typed_array(tag, content):
    return b"\xd8%c\x5a%b%b" % (tag, len(content).to_bytes(4), content)


@pytest.mark.parametrize("case", DUMPS, ids=lambda case: case.name)
def test_both_versions_of_a_document_are_restored_and_version_3_is_dumped(case):
    keys = InProcess()
    for payload in (case.as_cbor, case.as_text):
        assert keys.run(b"RESTORE", b"k", 0, payload, b"REPLACE") == OK
        assert keys.say("JSON.GET k") == case.text
    if len(case.text) <= 20:  # a longer one may be compressed
        assert keys.say("DUMP k") == case.as_text


def test_long_document_survives_dump_and_restore():
    keys, text = InProcess(), b'["%b"]' % (b"harbour" * 300_000)
    keys.run(b"JSON.SET", b"k", b"$", text)
    assert keys.run(b"RESTORE", b"copy", 0, keys.say("DUMP k")) == OK
    assert keys.say("JSON.GET copy") == text


@pytest.mark.parametrize("level", range(1, 6))
def test_documents_fail_below_level_6_with_the_errors_of_the_releases(level):
    keys, case = InProcess(level=level), DUMPS[0]
    newer = "Bad data format: Redan has no modules" if level >= 3 else "DUMP payload version or checksum are wrong"
    assert keys.run(b"RESTORE", b"k", 0, case.as_cbor).cause.text == newer
    assert keys.run(b"RESTORE", b"k", 0, case.as_text).cause.text == "Bad data format"
    with pytest.raises(RequestError, match=r"Bad data format$"):
        import_keys(keys, b"\0\1a\1b" + record_of(b"k", case.as_text[:-FOOTER_BYTES]))
    assert keys.say("DBSIZE") == 0


@pytest.mark.parametrize(
    "cbor",
    ["", "f6f6", "f7", "f814", "9f01ff", "4100", "61ff", "a10101", "c101", "f97e00", "d85442007c", "d85442017e",
     "d8554100", "d84001", "9bffffffffffffffff", "d8405bffffffffffffffff", "da0001000042ffff"],
)  # fmt: skip
def test_cbor_that_is_no_json_is_rejected(cbor):
    with pytest.raises(BadPayload):
        json_of(bytes.fromhex(cbor))


@pytest.mark.parametrize(("tag", "code", "largest"), [(84, "e", 0x7BFF), (85, "f", 0x7F7FFFFF)])
def test_narrow_floats_of_an_array_keep_their_bits(tag, code, largest):
    patterns = [0, 1, largest, *Random(1).sample(range(largest), 2000)]
    content = b"".join(bits.to_bytes(struct.calcsize(code), "little") for bits in patterns)
    assert struct.pack(f"<{len(patterns)}{code}", *json.loads(json_of(typed_array(tag, content)))) == content


def test_narrow_float_outside_an_array_keeps_its_value():
    assert json_of(bytes.fromhex("fa3dcccccd")) == b"0.10000000149011612"


def test_documents_past_a_limit_are_refused_and_the_others_imported():
    size = DOCUMENT_BYTES_MAX // 5
    refused = {
        b"deep": (body_of(b"\x81" * DEPTH_MAX + b"\x80", AS_CBOR), "levels deep"),
        b"deep text": (body_of(b"[" * (DEPTH_MAX + 1) + b"]" * (DEPTH_MAX + 1)), "levels deep"),
        b"many": (body_of(typed_array(64, bytes(VALUES_MAX)), AS_CBOR), "values"),
        b"escapes": (body_of(b"\x7a" + size.to_bytes(4) + bytes(size), AS_CBOR), "longer than"),
        b"compressed": (AS_TEXT + b"\xc3\x01" + encoded_length(1 << 30) + b"x\0", "longer than"),
    }
    keys = InProcess()
    records = b"".join(record_of(key, body) for key, (body, _) in refused.items())
    records += record_of(b"fits", body_of(b"\x81" * DEPTH_MAX + b"\x01", AS_CBOR))
    listed = dict(import_keys(keys, records)[1])
    for key, (body, reason) in refused.items():
        assert reason in listed[key].decode()
        assert reason in keys.run(b"RESTORE", key, 0, payload_of(body)).cause.text
    assert keys.say("KEYS *") == [b"fits"]


@pytest.mark.parametrize("cbor", [b"\x99\x10\x00" + bytes(4096), typed_array(84, bytes(8192))], ids=["plain", "typed"])
def test_conversion_of_a_long_cbor_array_pauses(cbor):
    sliced = Sliced(lambda: True)
    assert sliced.begin(lambda: json_of(cbor))
    sliced.abandon()


def test_node_that_spells_json_differently_does_not_admit_the_restore_of_a_document(monkeypatch):
    monkeypatch.setattr(spelling, "DIFFERS", True)
    with pytest.raises(RequestError, match="msgspec"):
        check_restored([b"RESTORE", b"k", b"0", DUMPS[0].as_text], len, 1000)
