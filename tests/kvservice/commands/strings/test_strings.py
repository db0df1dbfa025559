"""Properties of every string, counter and bit command. Replies are tested in test_scripts and test_differential."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import HealthCheck, given, settings

from kvservice.commands.strings import bitfield, bits, conditions, counters, increx, lcs, strings
from kvservice.errors import WrongType
from kvservice.keyspace.database import Database, TimestampNeeded
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from kvservice.protocol.reply import ErrorReply, Reply
from tests.harness.inprocess import InProcess
from tests.harness.sizes import examples
from tests.harness.stored import stored_items, stored_times
from tests.kvservice.commands.newer import compare_and_set_calls
from tests.kvservice.commands.newer_calls import NEWER
from tests.kvservice.commands.strategies import ARGUMENTS, BITS, STRINGS, conversations

FAMILIES = (strings, counters, lcs, bits, bitfield, conditions, increx)
ROWS = {spec.name: spec for family in FAMILIES for spec in family.command.specs.values()}

CALLS = {
    "get": "GET k", "set": "SET k 1", "setnx": "SETNX k 1", "setex": "SETEX k 9 1", "psetex": "PSETEX k 9 1",
    "getset": "GETSET k 1", "getdel": "GETDEL k", "getex": "GETEX k PERSIST", "mget": "MGET k", "mset": "MSET k 1",
    "msetnx": "MSETNX k 1", "append": "APPEND k 1", "strlen": "STRLEN k", "getrange": "GETRANGE k 0 1",
    "substr": "SUBSTR k 0 1", "setrange": "SETRANGE k 0 x", "incr": "INCR k", "decr": "DECR k", "incrby": "INCRBY k 1",
    "decrby": "DECRBY k 1", "incrbyfloat": "INCRBYFLOAT k 1", "lcs": "LCS k k", "setbit": "SETBIT k 0 1",
    "getbit": "GETBIT k 0", "bitcount": "BITCOUNT k 0 -1", "bitpos": "BITPOS k 1 0", "bitop": "BITOP AND to k",
    "bitfield": "BITFIELD k SET u8 0 1", "bitfield_ro": "BITFIELD_RO k GET u8 0", "msetex": "MSETEX 1 k 1",
    "delex": "DELEX k IFEQ 1", "delifeq": "DELIFEQ k 1", "digest": "DIGEST k", "increx": "INCREX k",
}  # fmt: skip
IGNORE_THE_TYPE = {"set", "setnx", "setex", "psetex", "mget", "mset", "msetnx", "msetex"}
REFUSALS = {
    "lcs": "The specified keys must contain string values",
    "delex": "Key should be of string type if conditions are specified",
}
QUICK = settings(max_examples=examples(100), suppress_health_check=list(HealthCheck))


def image(ours: InProcess) -> str:
    """Return all that is stored, as text that can be compared later."""
    databases = ours.databases[:2]
    values = [
        sorted((key, type(value).__name__, type_of(value).frozen(value)) for key, value in stored_items(db))
        for db in databases
    ]
    return repr((values, [(sorted(stored_times(db).items()), db.key_count, db.bytes_used) for db in databases]))


def test_every_string_and_bit_command_has_a_test_case() -> None:
    assert set(CALLS) == set(ROWS) == {**STRINGS, **BITS}.keys() | (NEWER.keys() & ROWS.keys())


@pytest.mark.parametrize("name", sorted(CALLS.keys() - IGNORE_THE_TYPE))
def test_string_command_rejects_wrong_type_and_leaves_key_unchanged(ours: InProcess, name: str) -> None:
    ours.say("HSET k field value")
    value = ours.context.db.get(b"k")
    reply = ours.say(CALLS[name])
    assert isinstance(reply, ErrorReply)
    assert reply.cause.text == REFUSALS.get(name, WrongType.default_text)
    assert ours.context.db.get(b"k") is value
    assert ours.context.db.key_count == 1


def test_set_setex_and_mset_overwrite_value_of_another_type(ours: InProcess) -> None:
    for name in ("set", "setex", "psetex", "mset", "msetex"):
        ours.say("HSET k field value")
        ours.say(CALLS[name])
        assert ours.say("GET k") == b"1"


def test_mget_returns_nil_for_key_of_another_type(ours: InProcess) -> None:
    ours.say("HSET k field value")
    assert ours.say("MGET k k") == [None, None]


@QUICK
@pytest.mark.slow
@given(conversations(ARGUMENTS, 5, 15))
def test_failed_command_leaves_keyspace_unchanged(conversation: list[list[bytes]]) -> None:
    ours = InProcess()
    for command in conversation:
        before = image(ours)
        if isinstance(ours.run(*command), ErrorReply):
            assert image(ours) == before, command


@pytest.mark.slow
@QUICK
@given(conversations(ARGUMENTS))
def test_same_commands_produce_same_replies_and_state(conversation: list[list[bytes]]) -> None:
    first, second = InProcess(), InProcess()
    assert first.send(conversation) == second.send(conversation)
    assert image(first) == image(second)


@pytest.mark.slow
@QUICK
@given(conversations(ARGUMENTS))
def test_used_memory_matches_recount_after_random_commands(conversation: list[list[bytes]]) -> None:
    ours = InProcess()
    ours.send(conversation)
    for db in ours.databases:
        assert db.bytes_used == recounted(db)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["set", "delex", "delifeq", "msetex", "increx"])
def test_conditional_write_keeps_memory_accounting_exact_and_changes_nothing_on_failure(
    ours: InProcess, name: str
) -> None:
    rng = Random(name)
    for _ in range(40):
        ours.run(*compare_and_set_calls.STORE(rng))
        before, command = image(ours), [name.encode(), *NEWER[name](rng)]
        reply = ours.run(*command)
        if isinstance(reply, ErrorReply) or reply == 0:
            assert image(ours) == before, command
    assert ours.context.db.bytes_used == recounted(ours.context.db)


def recounted(db: Database) -> int:
    """Return what the bytes_used of a database should be."""
    keys_and_values = sum(key_cost(key) + cost_of(value) for key, value in stored_items(db))
    return keys_and_values + EXPIRY_BYTES * len(stored_times(db))


@pytest.mark.slow
@QUICK
@given(conversations({**STRINGS, **BITS}))
def test_string_replies_contain_no_mutable_buffers(conversation: list[list[bytes]]) -> None:
    ours = InProcess()
    for command in conversation:
        assert is_immutable(ours.run(*command)), command


def is_immutable(reply: Reply) -> bool:
    if isinstance(reply, list):
        return all(map(is_immutable, reply))
    if isinstance(reply, dict):
        return all(map(is_immutable, reply.values()))
    return not isinstance(reply, bytearray)


def test_relative_ttl_counts_from_timestamp_of_log_entry(ours: InProcess) -> None:
    for command in ("SET k v EX 1", "SET k v PX 1000", "SETEX k 1 v", "PSETEX k 1000 v"):
        ours.say(command)
        ours.pass_ms(999)
        assert ours.say("GET k") == b"v"
        ours.pass_ms(1)
        assert ours.say("GET k") is None


@pytest.mark.parametrize("command", ["APPEND k x", "INCR k", "INCRBYFLOAT k 1", "SETRANGE k 0 x", "SETBIT k 1 1"])
def test_modifying_expired_string_creates_new_key_without_ttl(ours: InProcess, command: str) -> None:
    ours.say("SET k 41 PX 10")
    ours.pass_ms(10)
    ours.say(command)
    assert ours.say("PTTL k") == -1
    assert ours.say("GET k") in (b"x", b"1", b"@")


@pytest.mark.parametrize("name", sorted(name for name, spec in ROWS.items() if not spec.is_write))
def test_read_of_string_expired_by_local_clock_waits_until_log_entry_confirms_expiry(
    ours: InProcess, name: str
) -> None:
    ours.say("SET k v PX 10")
    ours.context.applying = False
    ours.clock.now_ms += 10
    with pytest.raises(TimestampNeeded):
        ours.say(CALLS[name])


@pytest.mark.parametrize("command", ["APPEND k 12345678", "SETRANGE k 3 12345678", "SETRANGE new 11 x"])
def test_append_and_setrange_reject_string_above_maximum_size(
    ours: InProcess, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr("kvservice.commands.base.arguments.STRING_BYTES_MAX", 10)
    ours.say("SET k abc")
    reply = ours.say(command)
    assert isinstance(reply, ErrorReply)
    assert reply.text == b"ERR string exceeds maximum allowed size (proto-max-bulk-len)"
    assert ours.say("GET k") == b"abc"
    assert ours.say("SETRANGE k 3 1234567") == 10


def test_string_reads_count_keyspace_hits_and_misses_but_writes_do_not(ours: InProcess) -> None:
    ours.say("SET k v")
    for command in ("GET k", "GET no", "MGET k no k", "STRLEN k", "GETRANGE no 0 1", "GETBIT k 0", "LCS k no"):
        ours.say(command)
    assert (ours.context.hits, ours.context.misses) == (6, 4)
    ours.say("INCR n")
    ours.say("APPEND k x")
    assert (ours.context.hits, ours.context.misses) == (6, 4)
