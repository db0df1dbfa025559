"""Code that looks at a command's arguments before it runs must read them as the command does."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from kvservice.commands.generic.keys import destination_database
from kvservice.dispatch.limits.growth import StoredSizes
from kvservice.errors import NotWithShards, RequestError
from kvservice.keyspace.database import Clock, Database
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.state_machine.tables.databases import DatabaseCount
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.declared_keys import (
    SPECS,
    calls_of,
    key_positions,
    respelled,
    spellings_of,
    stores_before,
)
from tests.kvservice.fake_node import FakeNode, resp, texts

SET = [b"SET", b"k", b"v"]
SCRIPTED_SET = [b"EVAL", b"return redis.call('SET', 'k', 'v')", b"0"]
SELECT_AND_SET = b"local reply = redis.pcall('SELECT', ARGV[1]) redis.call('SET', 'k', 'v') return reply"


def outcome(*commands):
    """Return the reply to a SELECT, and the databases that have a key afterwards."""
    node = FakeNode(maxmemory=1 << 30, maxmemory_policy="allkeys-lru")
    client = node.peer()
    node.connections.submit(client, [*commands], None)
    *replies, _pong = node.run(client, "PING")
    reply = replies[-1][0] if commands[0] == [b"MULTI"] else replies[0]
    return texts([reply]), [db.index for db in node.machine.databases if db.key_count]


@pytest.mark.parametrize("text", [b"1", b"16", b"9" * 11, b"", *spellings_of(b"1")], ids=lambda text: repr(text[:12]))
def test_select_accepts_same_arguments_inside_and_outside_transactions_and_scripts(text: bytes) -> None:
    select = [b"SELECT", text]
    expected = outcome(select, SET)
    assert expected[1] == [1 if text == b"1" else 0]
    assert outcome([b"MULTI"], select, SET, [b"EXEC"]) == expected
    assert outcome([b"MULTI"], select, SCRIPTED_SET, [b"EXEC"]) == expected
    assert outcome([b"EVAL", SELECT_AND_SET, b"0", text]) == expected


def test_select_in_transaction_succeeds_even_if_later_command_empties_out_of_range_database() -> None:
    node = FakeNode()
    # A database beyond the cluster's count can be selected only while it has keys.
    node.machine.tables.of(DatabaseCount).value = 2
    node.machine.databases[5].set(b"k", b"v")
    assert node.run(node.peer(), "MULTI", "SELECT 5", "GETDEL k", "EXEC")[-1] == [OK, b"v"]


def test_logged_select_with_leading_zero_replays_as_it_originally_ran() -> None:
    machine = FakeNode().machine
    machine.replay(resp("REDAN.EXEC ? 2 SELECT 01 3 SET k v").replace(b"$1\r\n?", b"$0\r\n"))
    assert machine.databases[1].get(b"k") == b"v"


@pytest.mark.parametrize(("line", "db"), [("COPY a b DB 1 DB 2", 2), ("COPY 1 2 REPLACE", None), ("move a 19", 19)])
def test_destination_database_of_copy_and_move_is_parsed(line: str, db: int | None) -> None:
    assert destination_database(InProcess().context, line.encode().split()) == db


def parsers_of(spec):
    """Return the functions of a declaration that read a call's arguments before it runs."""
    found = [spec.find_keys, spec.slot_keys, spec.find_level, spec.key_access_of]
    found += [spec.blocking.timeout_ms, spec.blocking.may_wait] if spec.blocking else []
    found += [lambda call: spec.check_growth(call, lambda _key: 0, 1 << 40)] if spec.check_growth else []
    found += [lambda call: spec.sizes_after(call, StoredSizes(Database(0, Clock())))] if spec.sizes_after else []
    return [*filter(None, found)]


@pytest.mark.parametrize("spec", [*filter(parsers_of, SPECS)], ids=lambda spec: spec.name)
def test_key_lookup_and_argument_parsers_accept_every_number_format_that_the_command_accepts(spec) -> None:
    node = InProcess()
    for write in stores_before(spec, Random(spec.name)):
        node.run(*write)
    for call in calls_of(spec)[:4]:
        for other in respelled(call):
            is_accepted = not isinstance(node.run(*other), ErrorReply)
            for parse in parsers_of(spec):
                with suppress(NotWithShards if is_accepted else RequestError):
                    parse(other)
            assert not is_accepted or key_positions(other) == key_positions(call), other
