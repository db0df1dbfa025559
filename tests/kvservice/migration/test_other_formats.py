"""Imports of RDB versions after that of Redis 8.8, and of what KeyDB and RediSearch add to a file.

No such server can be installed, so the files are composed from the formats.
"""

from itertools import count

import pytest

from kvservice.keyspace.slots import slot_of
from kvservice.protocol.encoding import encode_command
from kvservice.rdb.strings import encoded_bytes, encoded_length, encoded_strings
from tests.kvservice.commands.generic.test_dump import closed
from tests.kvservice.migration.search_source import search_source
from tests.kvservice.migration.servers import Following, paired
from tests.kvservice.rdb.test_hash_templates import FIELDS, FORMS, body_of, counted, packed

pytestmark = pytest.mark.slow

STRING = b"\0\x01s\x01v"
LARGE = {b"f%d" % number: b"%d" % number * 20 for number in range(5000)}
TEMPLATES = b"\xf2\x05" + counted(FIELDS) + b"\xf2\x00" + counted(LARGE)
EXPIRY = b"\xfc" + (4 * 10**12).to_bytes(8, "little")
RECORDS = {
    "packed": EXPIRY + b"\x1e\x06packed" + packed([b"5", *FIELDS.values()]),
    "array": b"\x20\x05array\x05" + encoded_strings([*FIELDS.values()]),
    "large": b"\x20\x05large\x00" + encoded_strings([*LARGE.values()]),
}
BODIES = {f"form{at}": body_of(form, FIELDS, FIELDS.values()) for at, form in enumerate(FORMS)}


def rdb(records, header=b"REDIS0015"):
    return header + records + b"\xff" + bytes(8)


def imported(node, folder, content, *options):
    (folder / "in").write_bytes(content)
    return node.redan("import", folder / "in", *options)


def fields_of(node, key):
    return {name.encode(): value.encode() for name, value in paired(node("HGETALL", key)).items()}


@pytest.mark.parametrize("header", [b"REDIS0015", b"REDIS0016", b"REDIS0099", b"VALKEY081"])
def test_file_of_a_later_version_is_imported_if_its_types_are_known(node, tmp_path, header):
    assert imported(node, tmp_path, rdb(STRING, header))[:2] == (0, "")
    assert node("GET s") == "v"


@pytest.mark.parametrize(
    ("header", "record", "cause"),
    [
        (b"REDIS0017", b"\x22\x01k\0", 'the key "k" at byte 14 has the unknown type 34 (RDB version 17)'),
        (b"REDIS0017", b"\xf1\x81" + b"\xff" * 8, "the record at byte 14 has the unknown opcode 241"),
        (b"REDIS0017", EXPIRY + b"\xf1" + STRING, "the unknown opcode 241"),
        (b"REDIS0009", RECORDS["array"], "the unknown type 32"),
        (b"VALKEY081", b"\x17\x01k\0", "the unknown type 23"),
        (b"VALKEY081", TEMPLATES, "the unknown opcode 242"),
        (b"REDIS0015", RECORDS["array"], "damaged: no valid record"),
        (b"REDIS0015", TEMPLATES + b"\x1e\x01k" + packed([b"5", b"one value"]), "damaged: no valid record"),
    ],
    ids=range(8),
)
def test_import_names_the_first_record_that_it_cannot_read(node, tmp_path, header, record, cause):
    code, _, said = imported(node, tmp_path, rdb(STRING + record, header))
    assert (code, cause in said, node("DBSIZE")) == (1, True, 0), said


def test_hashes_with_templates_are_imported_from_a_file_and_verified(node, tmp_path):
    content = rdb(TEMPLATES + b"".join(RECORDS.values()) + STRING)
    assert imported(node, tmp_path, content)[:2] == (0, "")
    assert [fields_of(node, key) for key in RECORDS] == [FIELDS, FIELDS, LARGE]
    assert (node("PEXPIRETIME packed"), node("GET s")) == (4 * 10**12, "v")
    assert imported(node, tmp_path, content, "--verify")[:2] == (0, "")


def test_followed_server_gives_templates_in_its_snapshot_and_in_payloads_without_a_checksum(node, tmp_path):
    with search_source() as source:
        source.indexes, source.snapshot = {}, rdb(TEMPLATES + RECORDS["array"])
        with Following(tmp_path, node, source.url) as following:
            following.until_it_says("in sync")
            for key, body in (BODIES | {"unknown": b"\x22\0"}).items():
                source.send(encode_command([b"RESTORE", key.encode(), b"0", body + b"\x0f" + bytes(9), b"REPLACE"]))
            following.terminate()
            following.ends_with(4, '"unknown": RESTORE: Bad data format: the unknown type 34')
    assert {key: fields_of(node, key) for key in node("KEYS *")} == dict.fromkeys(["array", *BODIES], FIELDS)


def test_scan_copies_hashes_with_templates_and_lists_a_key_of_an_unknown_type(node):
    with search_source() as source:
        source.indexes, source.forbidden = {}, {"PSYNC"}
        source.payloads = {key: closed(body, 16) for key, body in ({"unknown": b"\x22\0"} | BODIES).items()}
        ended = node.redan("import", source.url, "--no-follow")
    assert ended[:2] == (4, 'db0 "unknown": it has the unknown type 34 (RDB version 16)\n')
    assert {key: fields_of(node, key) for key in node("KEYS *")} == dict.fromkeys(BODIES, FIELDS)


@pytest.mark.parametrize("options", [[], ["--verify"]])
def test_each_key_of_keydb_whose_members_expire_is_listed_once(node, tmp_path, options):
    expiry = b"\xfa%b\xfa%b" % tuple(
        map(encoded_strings, ([b"keydb-subexpire-key", b"a"], [b"keydb-subexpire-when", b"4000000000000"]))
    )
    small, large = b"\x04\x05small\x01\x01a\x011", b"\x02\x05large" + counted([*LARGE.values(), b"a"])
    content = rdb(STRING + small + expiry * 2 + b"\xfe\x01" + large + expiry + STRING, b"REDIS0009")
    if options:
        imported(node, tmp_path, content)
    code, listed, _ = imported(node, tmp_path, content, *options)
    assert (code, [line.partition(":")[0] for line in listed.splitlines()]) == (4, ['db0 "small"', 'db1 "large"'])


def search_state(flags, lists):
    """Return the state of RediSearch with one index, whose only field is called like a key type."""
    items = [1, 1, b"i", flags, 1, b"JSON", 0, 1, 0, 0, 1.0, b"HASH", 1, b"p:", 0, 0, 1, b"score", 0, 1.0, 0, 0, *lists]
    encoders = {
        int: lambda number: b"\2" + encoded_length(number),
        bytes: lambda text: b"\5" + encoded_bytes(text + b"\0"),
        float: lambda _number: b"\4" + bytes(8),
    }
    return bytes.fromhex("f7 817edfe29dd7b1d018") + b"".join(encoders[type(item)](item) for item in items) + b"\0"


@pytest.mark.parametrize(
    ("flags", "lists", "named"),
    [
        (0x53, [0, 0], []),
        (0x8, [2, b"a", b"the", 0, 0], []),
        (0x400, [0, 0], ["PHONETIC"]),
        (0x200, [60, 0], ["TEMPORARY"]),
        (0x108, [1, b"a", 1, b"boy", 1, b"~group", 0, 2, b"one", b"two"], ["synonyms", '"one"', '"two"']),
        (0, [0, 0, 7], ["cannot be read, if there are any"]),
    ],
)
def test_parts_of_an_index_that_ft_info_does_not_show_are_listed(node, flags, lists, named):
    with search_source() as source:
        source.snapshot = rdb(search_state(flags, lists), b"REDIS0014")
        code, listed, _ = node.redan("import", source.url, "--no-follow")
    assert code == (4 if named else 0)
    assert all(text in line for text, line in zip(named, listed.splitlines(), strict=True))


def test_import_lists_the_slots_of_a_missing_file_and_each_shared_index_once(node, tmp_path):
    paths = []
    for slots in (range(5000), range(11_000, 16_384)):
        keys = [key for number in range(600) if slot_of(key := b"%d" % number) in slots]
        paths.append(tmp_path / str(slots[0]))
        records = b"".join(b"\0" + encoded_strings([key, b"v"]) for key in keys)
        paths[-1].write_bytes(rdb(search_state(0, [0, 0]) + records, b"REDIS0014"))
    code, listed, _ = node.redan("import", *paths)
    assert (code, [line[:8] for line in listed.splitlines()]) == (4, ['"slots 4', '"i": an '])


def test_scan_of_a_source_that_is_written_to_says_that_keys_may_be_missing(node, monkeypatch):
    with search_source() as source:
        source.indexes, source.forbidden = {}, {"PSYNC"}
        reply_to, changes = source._reply_to, count()

        def with_changes(*words):
            field = b"rdb_changes_since_last_save:%d\r\n" % next(changes)
            return reply_to(*words) + field if words[0] == "INFO" else reply_to(*words)

        monkeypatch.setattr(source, "_reply_to", with_changes)
        code, listed, _ = node.redan("import", source.url, "--no-follow")
    assert (code, "may be outdated or missing" in listed) == (4, True)
