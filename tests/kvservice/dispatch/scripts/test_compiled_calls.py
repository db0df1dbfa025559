"""The compiled paths of ``redis.call`` and of the undo journal, beside the Python ones."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.scripts import commands as called
from kvservice.keyspace import database
from kvservice.keyspace.value_types import content_of
from kvservice.node.commands.registry import TABLE
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import encode_resp3
from kvservice.protocol.session import Session
from kvservice.settings.config import Config
from kvservice.state_machine import journal
from kvservice.state_machine.draft import Draft
from tests.kvservice.commands.strategies import EVERY_COMMAND, stores, whole_pool_of
from tests.kvservice.commands.test_fast_cases import some_command
from tests.kvservice.state_machine.log_entries import words
from tests.kvservice.state_machine.test_draft import apply_entry, check_accounting, check_expiry_index, new_machine
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, Observed

pytestmark = pytest.mark.skipif(called._compiled is None, reason="the compiled modules are not built or not wanted")

RARE = [
    *map(words, ["SELECT 1", "SELECT 0", "SELECT 0", "FLUSHDB", "SWAPDB 0 1", "GET", "HSET h", "NONE", "PUBLISH c m"]),
    *map(words, ["DEL large {hash}0 {set}0 {list}0", "MSET {string}0 1 large 2", "RPUSH large a", "PEXPIRE large 50"]),
    [b"RPUSH", b"large", *[b"x" * 100] * 300],
    [b"GET", b"k" * 70_000],
]


class Node:
    """A machine that runs the calls of scripts, on the compiled paths or on the Python ones."""

    def __init__(self, *, is_compiled):
        self.observed = Observed(new_machine())
        self.machine, self.stats = self.observed.machine, Stats(Config())
        self.draft = Draft(self.machine, self.machine.new_context())
        self.exchanger = journal._compiled if is_compiled else None
        host = SimpleNamespace(
            config=Config(),
            observer_for=lambda _session: None,
            string_bytes_max=Config().value_bytes_max,
            refusal_of_growth=lambda *_sizes: None,
            run_node_command=lambda *_command: None,
        )
        with patch.object(called, "_compiled", called._compiled if is_compiled else None):
            self.commands = called.ScriptCommands(self.draft, TABLE, self.stats, host)

    def run(self, stamp_ms, scripts):
        """Run each script in a slice of its own and apply their entry; return all that was seen on the way."""
        draft, commands, seen = self.draft, self.commands, []
        with patch.object(journal, "_compiled", self.exchanger):
            draft.begin(stamp_ms, follows_watches=False)
            commands.begin_batch(0, is_short_of_memory=False)
            for is_read_only, calls in scripts:
                with draft.open():
                    draft.context.db = self.machine.databases[0]
                    commands.begin_script(Session(1, "", "", 0.0), Work(read_only=is_read_only))
                    seen += [self.call(args) for args in calls]
                commands.update_statistics()
                seen.append(self.state())
            entry = draft.finish()
            seen.append((entry._replace(journal=entry.journal is None), draft.misses))
            seen.append(apply_entry(self.observed, stamp_ms, entry.payload, lambda: entry.apply(self.machine)))
        return [*seen, self.state()]

    def call(self, args):
        commands, saved = self.commands, self.draft.journal
        reply = encode_resp3([commands.call(list(args), 2)])
        images = [
            {key: (value is None or content_of(value), expiry_ms) for key, (value, expiry_ms) in images.items()}
            for images in saved._images.values()
        ]
        sizes = self.draft.size_bytes, saved.saved_bytes, commands.added_bytes
        return args, reply, commands.has_written, commands.last_error, sizes, images, {*saved._copied}, {*saved._slots}

    def state(self):
        counts = {spec.name: (each.calls, each.rejected, each.failed) for spec, each in self.stats.public_commands()}
        databases = [
            (db.key_count, db.expiry_count, db.bytes_used, db.changes, len(db.dropped), sorted(db.large_slots))
            for db in self.machine.databases
        ]
        return counts, databases, self.machine.context.hits, self.machine.context.misses


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_calls_have_the_same_effect_on_both_paths(seed, monkeypatch):
    """Seed 1 has indexes of large slots, seed 2 the sorted index, and seed 3 keyspace events."""
    rng, nodes = Random(seed), [Node(is_compiled=True), Node(is_compiled=False)]
    names = rng.sample(EVERY_COMMAND, 40)
    if seed == 1:
        monkeypatch.setattr(database, "SMALL_SLOT_KEYS", 1)
        monkeypatch.setattr(database, "LARGE_SLOT_KEYS", 2)
    for node in nodes:
        events = b"AKEm" if seed == 3 else b""
        node.observed.apply(START_MS, [[b"REDAN.SETTINGS", b"notify-keyspace-events", events]])
        if seed == 2:
            node.machine.databases[0].in_order(10**6)

    def some_call():
        if (kind := rng.random()) < 0.7:
            return some_command(rng, 5)
        return rng.choice(RARE if kind < 0.8 else stores() if kind < 0.85 else whole_pool_of(rng.choice(names)))

    for stamp_ms in range(START_MS, START_MS + 4000, 20):
        scripts = [(rng.random() < 0.1, [some_call() for _ in range(4)]) for _ in range(rng.randint(1, 4))]
        for compiled, plain in zip(*[node.run(stamp_ms, scripts) for node in nodes], strict=True):
            assert compiled == plain, scripts
    for node in nodes:
        check_accounting(node.machine)
        check_expiry_index(node.machine)
