"""DUMP and RESTORE of lists, sets, hashes, sorted sets and streams: Redis and we restore each other."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.commands.generic.dump import (
    BAD_CHECKSUM,
    BAD_FORMAT,
    FOOTER_BYTES,
    begin_dump,
    dumped,
    level_of,
    payload_of,
    restored,
)
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.protocol.reply import ErrorReply, Reply, Status
from kvservice.rdb.listpack import listpack_of
from kvservice.rdb.strings import encoded_string, encoded_strings
from kvservice.state_machine.behaviour_levels import RESTORE_TAKES_COLLECTIONS
from kvservice.state_machine.tables.registry import StateTables
from kvservice.structures import Collection, Hash, List, Set, SortedSet, Stream
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of, parts_of
from tests.kvservice.commands.generated_collections import NUMBERS, generated
from tests.kvservice.commands.payloads import RECORDED, Recorded

USUAL = EncodingLimits({})
SIZES = [0, 1, 20, 21, 63, 64, 126, 127, 128, 4095, 4096, 8180, 16_377, 16_378, 16_379, 16_380, 16_381, 20_000]
PLAIN_NODES = "list with a plain large node"
"""Redis writes such nodes for elements of a gigabyte, or where DEBUG asks for them."""
WITH_DELETIONS = "stream with deletions"
"""Redis writes deleted entries too, with a mark."""


@pytest.fixture
def permissive() -> Iterator[Oracle]:
    with Oracle("--enable-debug-command", "yes") as oracle:
        yield oracle


def named(case: Recorded) -> str:
    return f"{case.name} {case.version}".replace(" ", "-")


def of_version(version: str) -> list[Recorded]:
    return [case for case in RECORDED if case.version == version]


@pytest.mark.parametrize("case", of_version("7.2.6"), ids=named)
def test_restored_collection_has_same_encoding_as_in_redis_7_2(case: Recorded, ours: InProcess) -> None:
    for each in (case, next(each for each in of_version("7.0.15") if each.name == case.name)):
        if (each.name, each.version) != (PLAIN_NODES, "7.0.15"):
            assert ours.run(b"RESTORE", b"k", b"0", each.payload, b"REPLACE") == Status(b"OK")
            assert ours.say("OBJECT ENCODING k") == case.encoding_after_restore


@pytest.mark.parametrize("case", of_version("7.0.15"), ids=named)
def test_collection_dump_payloads_are_byte_identical_to_redis_7_0(case: Recorded) -> None:
    if case.same_every_time and case.name not in (PLAIN_NODES, WITH_DELETIONS):
        changed = [words[2:] for words in case.commands if words[:2] == [b"CONFIG", b"SET"]]
        limits = EncodingLimits({name.decode(): text.decode() for name, text in reversed(changed)})
        assert dumped(restored(case.payload, limits), limits) == case.payload


def test_list_dump_matches_redis_for_elements_of_every_size(oracle: Oracle) -> None:
    elements = [b"%d" % number for number in NUMBERS] + [b"007", b"-0", b"+1"]
    elements += [random.Random(size).randbytes(size) for size in SIZES]
    for count in (1, 3, len(elements)):
        for at in range(0, len(elements), count):
            some = elements[at : at + count]
            *_, reply = oracle.send([[b"DEL", b"k"], [b"RPUSH", b"k", *some], [b"DUMP", b"k"]])
            assert dumped(list_of(some), USUAL) == bulk_of(reply)


def list_of(elements: list[bytes]) -> List:
    made = List()
    made.extend(elements)
    return made


@pytest.mark.parametrize("node_size", [-9, -5, -4, -3, -2, -1, 0, 1, 7, 1000])
def test_list_dump_splits_into_same_quicklist_nodes_as_redis(node_size: int, oracle: Oracle) -> None:
    rng = random.Random(node_size)
    sizes = rng.choices([1, 3, 50, 5000], [300, 100, 10, 1], k=9000)
    elements = [rng.choice([b"%d" % rng.getrandbits(20), rng.randbytes(size)]) for size in sizes]
    limits = EncodingLimits({"list-max-listpack-size": str(node_size)})
    try:
        oracle.send([[b"CONFIG", b"SET", b"list-max-listpack-size", b"%d" % node_size], [b"DEL", b"k"]])
        *_, reply = oracle.send([[b"RPUSH", b"k", *elements], [b"DUMP", b"k"]])
    finally:
        oracle.send([[b"CONFIG", b"SET", b"list-max-listpack-size", b"-2"]])
    assert dumped(list_of(elements), limits) == bulk_of(reply)


# -- generated collections, both ways ----------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(60))
def test_redis_and_redan_restore_each_others_collection_dumps(seed: int, ours: InProcess, permissive: Oracle) -> None:
    commands = generated(random.Random(seed))
    *_, payload = permissive.send([[b"FLUSHALL"], *commands, [b"DUMP", b"k"]])
    assert ours.run(b"RESTORE", b"k", b"0", bulk_of(payload)) == Status(b"OK")
    copy = ours.say("DUMP k")
    assert isinstance(copy, bytes)
    digest = [b"DEBUG", b"DIGEST-VALUE", b"k", b"copy", b"again"]
    restored_there, _, digests = permissive.send(
        [[b"RESTORE", b"copy", b"0", copy], [b"RESTORE", b"again", b"0", bulk_of(payload)], digest]
    )
    assert restored_there == b"+OK\r\n"
    original, ours_there, theirs_there = parts_of(digests)
    if b"-0" not in commands[0]:  # it is 0 in a small sorted set, and only there
        assert original == ours_there
    assert ours_there == theirs_there
    encodings = permissive.send([[b"OBJECT", b"ENCODING", b"copy"], [b"OBJECT", b"ENCODING", b"again"]])
    assert encodings[0] == encodings[1]


# -- what is refused ---------------------------------------------------------------------------------------------------


def refusal(ours: InProcess, payload: bytes) -> Reply:
    reply = ours.run(b"RESTORE", b"k", b"0", payload)
    assert ours.say("EXISTS k") == 0
    return reply.text.decode() if isinstance(reply, ErrorReply) else reply


@pytest.mark.parametrize(
    "body",
    [
        b"\x02\x02\x01a\x01a",
        b"\x14" + encoded_string(listpack_of([b"a", b"b", b"a"])),
        b"\x04\x02" + encoded_strings([b"a", b"1", b"a", b"2"]),
        b"\x10" + encoded_string(listpack_of([b"a", b"1", b"a", b"2"])),
        b"\x05\x02" + (b"\x01a" + bytes(8)) * 2,
        b"\x11" + encoded_string(listpack_of([b"a", b"1", b"a", b"2"])),
        b"\x01\x00",
        b"\x02\x00",
        b"\x04\x00",
        b"\x05\x00",
    ],
)
def test_restore_command_rejects_duplicate_members_and_empty_collections(body: bytes, ours: InProcess) -> None:
    assert refusal(ours, payload_of(body)) == f"ERR {BAD_FORMAT}"


def test_redis_5_stream_payload_is_restored_as_in_redis(ours: InProcess, oracle: Oracle) -> None:
    """Redis 5 stored no counters, so those of the stream and its groups are computed from the entries."""
    listpack = listpack_of([*b"2 0 1 n 0 2 0 0 1 4 2 5 0 2 4".split()])
    entries = b"\x01" + encoded_string((7 << 64).to_bytes(16, "big")) + encoded_string(listpack) + b"\x02\x0c\x00"
    consumer = b"\x03ann" + (9).to_bytes(8, "little") + b"\x01" + (7 << 64).to_bytes(16, "big")
    pending = b"\x01" + (7 << 64).to_bytes(16, "big") + (8).to_bytes(8, "little") + b"\x03"
    groups = [b"\x01a\x07\x00" + pending + b"\x01" + consumer, b"\x01b\x0c\x00\x00\x00", b"\x01c\x09\x00\x00\x00"]
    payload = payload_of(b"\x0f" + entries + b"\x03" + b"".join(groups))
    commands = [
        [b"FLUSHALL"],
        [b"RESTORE", b"k", b"0", payload],
        [b"XRANGE", b"k", b"-", b"+"],
        [b"XINFO", b"STREAM", b"k"],
        [b"XINFO", b"GROUPS", b"k"],
        [b"XPENDING", b"k", b"a"],
        [b"DUMP", b"k"],
    ]
    assert ours.send(commands) == oracle.send(commands)


def test_restore_command_handles_corrupt_stream_payloads_without_internal_error(ours: InProcess) -> None:
    """Each byte of a stream with groups is changed or cut off. RESTORE must succeed or report bad data."""
    bodies = [case.payload[:-FOOTER_BYTES] for case in RECORDED if case.name.startswith("stream with")]
    for body in bodies:
        for at in range(1, len(body)):
            assert refusal(ours, payload_of(body[:at])) == f"ERR {BAD_FORMAT}"
            for change in (1, 0x80, 0xFF):
                damaged = payload_of(body[:at] + bytes((body[at] ^ change,)) + body[at + 1 :])
                reply = ours.run(b"RESTORE", b"k", b"0", damaged, b"REPLACE")
                if reply == Status(b"OK"):
                    assert isinstance(ours.say("DUMP k"), bytes)
                else:
                    assert reply == ErrorReply(RequestError(BAD_FORMAT))
                ours.say("DEL k")


def test_restore_command_rejects_collections_in_cluster_too_old_to_support_them(ours: InProcess) -> None:
    payload = payload_of(b"\x01\x01\x01a")
    assert level_of([b"RESTORE", b"k", b"0", payload]) == RESTORE_TAKES_COLLECTIONS
    ours.context.tables = StateTables()
    assert refusal(ours, payload) == f"ERR {BAD_FORMAT}"
    assert refusal(ours, payload[:-1] + b"?") == f"ERR {BAD_CHECKSUM}"


# -- large ones --------------------------------------------------------------------------------------------------------


def filled(value: Collection, items: list[Any]) -> Collection:
    value.extend(items)
    value.encoding = 2 if isinstance(value, Set) else 1
    return value


NAMES = [b"%dx" % number for number in range(2 * LONG_FROM)]


def long_stream() -> Stream:
    stream = Stream()
    for number, name in enumerate(NAMES):
        stream.add(number + 1, [name, name])
    return stream


LARGE: list[tuple[Collection, Callable[[Any], object]]] = [
    (filled(List(), NAMES), lambda value: value.remove(1)),
    (filled(Set(), NAMES), lambda value: value.remove(NAMES[1])),
    (filled(Hash(), [(name, name) for name in NAMES]), lambda value: value.put(NAMES[1], b"")),
    (filled(SortedSet(), [(name, float(len(name))) for name in NAMES]), lambda value: value.remove(NAMES[1])),
    (long_stream(), lambda value: value.remove(2)),
]


@pytest.mark.parametrize(("value", "change"), LARGE, ids=lambda each: type(each).__name__)
def test_dump_of_large_collection_built_in_steps_ignores_concurrent_changes(
    value: Collection, change: Callable[[Any], object], ours: InProcess
) -> None:
    ours.context.db.set(b"k", value)
    whole = ours.say("DUMP k")
    walk = begin_dump(ours.context, [b"DUMP", b"k"])
    assert walk is not None
    assert not walk.step(500)
    change(value)
    while not walk.step(500):
        pass
    assert walk.reply() == whole != ours.say("DUMP k")
    assert ours.context.hits == 3


def test_dump_of_small_value_is_built_in_one_step(ours: InProcess) -> None:
    ours.context.db.set(b"list", filled(List(), NAMES[:9]))
    ours.say("SET string x")
    assert [begin_dump(ours.context, [b"DUMP", key]) for key in (b"list", b"string", b"none")] == [None] * 3
