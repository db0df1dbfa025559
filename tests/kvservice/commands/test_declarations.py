"""Every command does what its declaration says. Admission, ACL checks, routing and the journal rely on that."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.generic import sort
from kvservice.errors import CrossSlot
from kvservice.keyspace.value_types import content_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.behaviour_levels import SORT_SKIPS_DESTINATION
from kvservice.state_machine.released_keys import keys_at_level_2
from kvservice.state_machine.slot_check import OF_ALL_KEYS, slot_of_command
from tests.harness.inprocess import InProcess
from tests.harness.sizes import sized
from tests.kvservice.commands.declared_keys import (
    SPECS,
    calls_of,
    key_positions,
    option_words,
    renamed,
    stores_before,
    varies_in_one_build,
)
from tests.simulation.planted_in_shards import rewritten

CALLS = sized(3, 8)
WITHOUT_DECLARED_KEYS = {*OF_ALL_KEYS, "swapdb", "ft.dropindex"}


def content(node: InProcess) -> dict:
    return {
        (db.index, key): (repr(content_of(value)), db.expiry_of(key))
        for db in node.databases[:3]
        for key, value in db.items()
    }


def filled(node: InProcess, writes) -> InProcess:
    node.flush()
    for write in writes:
        node.run(*write)
    return node


def scenarios(spec):
    """Yield setup writes and a call, first as generated and then with keys named like the command's options."""
    rng, words = Random(spec.name), sorted(set(option_words(spec.arguments)))
    for call in calls_of(spec)[:CALLS]:
        yield stores_before(spec, rng), call
    # A key finder is most likely to go wrong when a call has many keys and options follow them.
    for call in sorted(calls_of(spec)[: 8 * CALLS], key=lambda call: -len(key_positions(call)))[:2]:
        writes, keys = stores_before(spec, rng), sorted({call[at] for at in key_positions(call)})
        for word in words if keys else ():
            for key in keys[:3]:
                named = renamed(call, lambda other, key=key, word=word: word if other == key else other)
                for longer in (named, [*named, *call[spec.arity_min :]]):
                    yield [*writes, [b"COPY", key, word, b"REPLACE"]], longer


def check_declared_keys(spec) -> None:
    whole, bare = InProcess(), InProcess()
    for writes, call in scenarios(spec):
        keys = [call[at] for at in key_positions(call)]
        before = content(filled(whole, writes))
        filled(bare, writes)
        for _db, key in before:
            if key not in keys:
                bare.run(b"DEL", key)
        reply = whole.run(*call)
        after = content(whole)
        changed = {place for place in before.keys() | after.keys() if before.get(place) != after.get(place)}
        allowed = {(db, key) for key in keys for db in (range(3) if spec.crosses_databases else [0])}
        assert changed <= allowed, f"{call} changes keys that it does not declare"
        assert spec.is_write or not changed, f"{call} changes keys"
        if not spec.has_key_patterns and not varies_in_one_build(spec) and spec.name != "spop":
            assert encode_resp2([bare.run(*call)]) == encode_resp2([reply]), (
                f"{call} reads keys that it does not declare"
            )
        if not isinstance(reply, ErrorReply):
            unique = [b"key%d" % at if at in key_positions(call) else word for at, word in enumerate(call)]
            assert key_positions(unique) == key_positions(call), f"the keys of {call} depend on their names"


@pytest.mark.parametrize(
    "spec", [spec for spec in SPECS if spec.name not in WITHOUT_DECLARED_KEYS], ids=lambda s: s.name
)
def test_command_accesses_only_keys_and_database_that_it_declares(spec) -> None:
    check_declared_keys(spec)


def test_check_that_commands_declare_their_keys_detects_key_mistaken_for_sort_option() -> None:
    bug = rewritten(sort.keys_of, "type(args[at]) is ReleasedStore", 'word == b"STORE"')
    with bug, pytest.raises(AssertionError, match=r"does not declare|depend on their names"):
        check_declared_keys(TABLE.by_name[b"SORT"])


def with_another_history(node: InProcess, writes) -> InProcess:
    """Give a node the same keys, but make all of its unreplicated state different."""
    filled(node, [[b"SET", b"{a}%d" % number, b"expired", b"PXAT", node.clock.now_ms + 1] for number in range(50)])
    node.databases[0].track_use(node.clock.now_ms - 9000)
    node.pass_ms(1)
    for write in writes:
        node.run(*write)
    for key, value in reversed([*node.databases[0].items()]):
        node.databases[0].replace(key, value, node.databases[0].expiry_of(key))
    node.context.hits += 7
    node.context.begin_entry(1)
    node.context.read_random_source.randrange(0, 100)
    return node


@pytest.mark.parametrize("spec", [spec for spec in SPECS if not varies_in_one_build(spec)], ids=lambda spec: spec.name)
def test_command_is_deterministic_across_nodes_unless_declared_otherwise(spec) -> None:
    one, other, rng = InProcess(), InProcess(), Random(spec.name)
    for node in (one, other):
        node.context._random_source_for = Random
    for call in calls_of(spec)[:CALLS]:
        writes = stores_before(spec, rng)
        with_another_history(other, writes)
        one.pass_ms(1)
        filled(one, writes).context.begin_entry(1)
        assert encode_resp2([one.run(*call)]) == encode_resp2([other.run(*call)]), call
        assert content(one) == content(other), call


def test_sort_finds_its_key_arguments_as_older_release_did_in_cluster_with_older_nodes() -> None:
    call = b"SORT {by}l STORE by STORE far".split()
    spec = TABLE.spec_for(call)
    assert (spec.keys_of(call), keys_at_level_2(spec.keys_of, call)) == ([b"{by}l", b"far"], [b"{by}l", b"by"])
    assert slot_of_command(spec, call, SORT_SKIPS_DESTINATION - 1) == slot_of_command(spec, call[:2])
    with pytest.raises(CrossSlot):
        slot_of_command(spec, call)
