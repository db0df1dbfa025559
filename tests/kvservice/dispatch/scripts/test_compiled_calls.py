"""``redis.call`` does the same with and without its shortcut for plain commands, and what a follower does in replay."""

from __future__ import annotations

import re
import sys
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.scripts import commands as called
from kvservice.errors import RequestError
from kvservice.keyspace import key_table
from kvservice.keyspace.slots import NO_SLOT, slot_of
from kvservice.keyspace.value_types import content_of
from kvservice.node.acl.checks import denial
from kvservice.node.acl.prefixes import prefixes_of
from kvservice.node.acl.rules import User
from kvservice.node.commands.registry import TABLE
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import encode_resp3
from kvservice.protocol.session import Session
from kvservice.settings.config import Config
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.commands.strategies import EVERY_COMMAND, stores, whole_pool_of
from tests.kvservice.commands.test_common_commands import some_command
from tests.kvservice.state_machine.log_entries import words
from tests.kvservice.state_machine.test_draft import (
    apply_entry,
    check_accounting,
    check_active_expiry,
    chunks,
    exact_state,
    new_machine,
)
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, Observed

RARE = [
    *map(words, ["SELECT 1", "SELECT 0", "SELECT 0", "FLUSHDB", "SWAPDB 0 1", "GET", "HSET h", "NONE", "PUBLISH c m"]),
    *map(words, ["DEL large {hash}0 {set}0 {list}0", "MSET {string}0 1 large 2", "RPUSH large a", "PEXPIRE large 50"]),
    [b"RPUSH", b"large", *[b"x" * 100] * 300],
    [b"GET", b"k" * 70_000],
    *map(words, ["TIME", "DBSIZE", "PUBLISH other m", "SPUBLISH c m", "HPEXPIRE {hash}0 90 FIELDS 2 n0 n1"]),
]
RULES = [
    b"+@all ~{hash}* ~{zset}* ~{list}0 &c", b"+@all -@write -time -publish ~* &*", b"+@all %R~{s* (+@list ~*) &*",
    b"+@all ~{hash}* (+@all ~{zset}* &o*)",
]  # fmt: skip
USERS = [None, *(User.read(TABLE, rules) for rules in RULES)]
SLOTS = [NO_SLOT, slot_of(b"hash"), slot_of(b"zset")]


def session_of(number):
    """Return a session of one of ``USERS``, whose position is its id."""
    session, user = Session(number, "", "", 0.0), USERS[number]
    if user is not None:
        session.forbids = lambda spec, args, **_options: denial(user, TABLE, spec, args) and RequestError("denied")
    return session


class Node:
    """A machine that runs the calls of scripts, and a follower that replays their entries."""

    def __init__(self, *, has_shortcut):
        self.observed = Observed(new_machine())
        self.machine, self.stats = self.observed.machine, Stats(Config())
        self.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        self.draft = Draft(self.machine, self.machine.new_context())
        self.is_plain = called.is_plain_in_script if has_shortcut else lambda _spec, _level: False
        self.follower = Observed(new_machine())
        self.follower.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        host = SimpleNamespace(
            config=Config(),
            disk_refusal=None,
            observer_for=lambda _session: None,
            prefixes_for=lambda session: prefixes_of(USERS[session.id]),
            string_bytes_max=Config().value_bytes_max,
            refusal_of_growth=lambda *_sizes: None,
            run_node_command=lambda *_command: None,
        )
        self.commands = called.ScriptCommands(self.draft, TABLE, self.stats, host)

    def run(self, stamp_ms, scripts):
        """Run each script in a slice of its own and apply their entry; return all that was seen on the way."""
        draft, commands, seen = self.draft, self.commands, []
        before = exact_state(self.machine)
        with patch.object(called, "is_plain_in_script", self.is_plain):
            draft.begin(stamp_ms, follows_watches=False)
            commands.begin_batch(0, is_short_of_memory=False)
            for is_read_only, user, slot, calls in scripts:
                with draft.open():
                    draft.context.db = self.machine.databases[0]
                    commands.begin_script(session_of(user), Work(read_only=is_read_only), slot)
                    seen += [self.call(args) for args in calls]
                commands.update_statistics()
                seen.append(self.state())
            assert exact_state(self.machine) == before
            entry = draft.finish()
            seen.append((replace(entry, journal=entry.journal is None), draft.misses))
            seen.append(apply_entry(self.observed, stamp_ms, entry.payload, lambda: entry.apply(self.machine)))
        replayed = apply_entry(
            self.follower, stamp_ms, entry.payload, lambda: self.follower.machine.replay(entry.payload)
        )
        assert replayed == seen[-1]
        return [*seen, self.state()]

    def call(self, args):
        commands, saved = self.commands, self.draft.journal
        reply = encode_resp3([commands.call(list(args), 2)])
        images = [
            {key: (content_of(each.value), each.expiry_ms, each.is_copied) for key, each in images.items()}
            for images in saved._images.values()
        ]
        sizes = self.draft.size_bytes, saved.saved_bytes, commands.added_bytes
        return args, reply, commands.has_written, commands.last_error, sizes, images

    def state(self):
        counts = {spec.name: (each.calls, each.rejected, each.failed) for spec, each in self.stats.public_commands()}
        databases = [
            (db.key_count, db.expiry_count, db.bytes_used, db.changes, len(db.dropped)) for db in self.machine.databases
        ]
        return counts, databases, self.machine.context.hits, self.machine.context.misses


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_redis_call_from_lua_has_same_effect_with_and_without_shortcut_and_in_replay(seed, monkeypatch):
    """Seed 1 has a deep tree of keys, 2 the sorted index, 3 keyspace events, 4 restrictions, and 5 a snapshot."""
    if seed == 1:
        monkeypatch.setattr(key_table, "BUCKET_KEYS_MAX", 2)
        monkeypatch.setattr(key_table, "CHILDREN_MAX", 4)
    rng, nodes = Random(seed), [Node(has_shortcut=True), Node(has_shortcut=False)]
    names = rng.sample(EVERY_COMMAND, 40)
    for node in nodes:
        events = b"AKEm" if seed == 3 else b""
        for each in (node.observed, node.follower):
            each.apply(START_MS, [[b"REDAN.SETTINGS", b"notify-keyspace-events", events]])
        if seed == 2:
            node.machine.databases[0].in_order(10**6)
        if seed == 5:
            node.machine.begin_walk()

    def some_call():
        if (kind := rng.random()) < 0.7:
            return some_command(rng, 5)
        return rng.choice(RARE if kind < 0.8 else stores() if kind < 0.85 else whole_pool_of(rng.choice(names)))

    def some_script():
        user, slot = (rng.randrange(len(USERS)), rng.choice([None, rng.choice(SLOTS)])) if seed == 4 else (0, None)
        return rng.random() < 0.1, user, slot, [some_call() for _ in range(4)]

    for stamp_ms in range(START_MS, START_MS + 4000, 20):
        scripts = [some_script() for _ in range(rng.randint(1, 4))]
        for compiled, plain in zip(*[node.run(stamp_ms, scripts) for node in nodes], strict=True):
            assert compiled == plain, scripts
    assert all(nodes[0].stats.of(TABLE.find(name)).calls for name in (b"HSET", b"LPUSH", b"SADD", b"ZADD", b"XADD"))
    for node in nodes:
        check_accounting(node.machine)
        check_active_expiry(node.machine)


def script_of(*lines):
    return False, 0, None, [*map(words, lines)]


def test_running_snapshot_is_unaffected_by_script_that_modifies_collection():
    node = Node(has_shortcut=True)
    node.run(START_MS, [script_of("RPUSH first old", "RPUSH second old")])
    walk = node.machine.begin_walk()
    node.run(START_MS, [script_of("RPUSH first later", "RPUSH second later")])
    saved = chunks(walk)
    assert b"old" in saved
    assert b"later" not in saved


@pytest.mark.slow
def test_shortcut_of_redis_call_lets_nothing_through_that_acl_or_slot_would_refuse():
    rng, nodes = Random(0), [Node(has_shortcut=True), Node(has_shortcut=False)]
    calls = [*(rng.choice(whole_pool_of(name)) for name in EVERY_COMMAND), *RARE, words("DEL {hash}0 {zset}0")]
    for args in calls:
        # The first call of a command never takes the shortcut.
        scripts = [(False, user, None, [args]) for user in range(len(USERS))]
        scripts += [(False, 0, slot, [args]) for slot in SLOTS]
        compiled, plain = [node.run(START_MS, scripts) for node in nodes]
        assert compiled == plain, args


def test_shortcut_of_redis_call_rejects_write_as_soon_as_node_is_out_of_memory():
    node = Node(has_shortcut=True)
    node.run(START_MS, [script_of("INCR n", "INCR n")])
    node.draft.begin(START_MS, follows_watches=False)
    node.commands.begin_batch(0, is_short_of_memory=True)
    node.commands.begin_script(Session(1, "", "", 0.0), Work())
    with node.draft.open():
        assert encode_resp3([node.commands.call(words("INCR n"), 2)]).startswith(b"-OOM")


@pytest.mark.parametrize(
    ("user", "slot"), [(0, None), (1, None), (4, None), (0, slot_of(b"zset")), (1, slot_of(b"zset"))]
)
def test_common_script_commands_are_checked_and_journaled_without_the_interpreter(user, slot):
    lines = [
        "ZREMRANGEBYSCORE {zset}z 0 9", "ZCARD {zset}z", "ZADD {zset}z 1 a", "PEXPIRE {zset}z 99", "LPUSH {zset}l a",
        "SET {zset}s token PX 99", "GET {zset}s", "HSET {zset}h f v", "HGET {zset}h f", "RPOPLPUSH {zset}l {zset}m",
        "DEL {zset}s {zset}h", "EXISTS {zset}h",
    ]  # fmt: skip
    node, calls, functions = Node(has_shortcut=True), [*map(words, lines)], []
    node.run(START_MS, [(False, user, slot, calls * 2)])
    node.draft.begin(START_MS, follows_watches=False)
    with node.draft.open():
        # The first write of a draft sets up its journal.
        node.commands.call(words("INCR {zset}n"), 2)
        sys.setprofile(lambda frame, event, _argument: event == "call" and functions.append(frame.f_code.co_filename))
        try:
            for args in calls:
                node.commands.call(args, 2)
        finally:
            sys.setprofile(None)
    assert [name for name in functions if re.search(r"/(dispatch|acl)/|slot_check|journal|draft\.py", name)] == []
    assert node.commands.last_error is None
