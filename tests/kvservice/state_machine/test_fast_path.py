"""Replayed SETs, MSET and the methods of Database give the same replies, state, counters and snapshots."""

from __future__ import annotations

import random
from binascii import crc_hqx

import pytest

from kvservice.commands.strings.strings import set_pairs
from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.listeners import Interest
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.values import compact
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.state_machine.context import Context
from kvservice.state_machine.machine import Machine
from tests.harness.sizes import sized

NUMBERS = [0, 7, -1, 10**18, -(10**18), 2**63 - 1, -(2**63), 2**63, -(2**63) - 1, 2**64, 10**19, 10**20]
TEXTS = [b"", b"-", b"-0", b"007", b"+5", b" 5", b"5 ", b"1.0", b"\r\n", *[b"%d" % number for number in NUMBERS]]


class Saver:
    """Records what a snapshot would keep: each key as it was before its first change."""

    def __init__(self, db: Database) -> None:
        self.db = db
        self.kept: dict[tuple[int, bytes], object] = {}

    def save_before(self, slot: int, key: bytes) -> None:
        self.kept.setdefault((slot, key), (self.db.stored(key), self.db.stored_expiry(key)))


def some_key(rng: random.Random) -> bytes:
    return rng.choice(
        [
            b"k%d" % rng.randrange(3000),
            b"{t}%d" % rng.randrange(9000),
            b"{t}%d" % rng.randrange(9000),
            b"{}a%d" % rng.randrange(9),
            b"a{b}c",
            b"a{b",
            b"a}b{c}",
            b"",
            b"\r\n$3\r\n",
        ]
    )


def some_text(rng: random.Random) -> bytes:
    return rng.choice([rng.choice(TEXTS), b"x" * rng.randrange(90), b"%d" % rng.getrandbits(62)])


def set_each(db: Database, commands: list[list[bytes]]) -> None:
    for _name, key, text in commands:
        db.set(key, compact(text))


def mset(db: Database, commands: list[list[bytes]]) -> None:
    set_pairs(Context(db.clock, [db], random.Random), [b"MSET", *[text for args in commands for text in args[1:]]])


def accounts(db: Database) -> tuple[object, ...]:
    return db.key_count, db.bytes_used, db.expiry_count


def content(db: Database) -> dict[bytes, object]:
    return {key: (type(db.table[key]), db.table[key], db.stored_expiry(key)) for key in db.table}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(1, 3)))
@pytest.mark.parametrize("way", ["replay", "mset"])
def test_set_commands_leave_same_data_and_counters_as_the_database(seed: int, way: str) -> None:
    rng = random.Random(seed)
    machine = Machine(TABLE, 1, random.Random)
    machine.begin_entry(1, 1, 1000, b"")
    ours, general = machine.databases[0], Database(0, machine.clock)
    for turn in range(500):
        commands = [[b"SET", some_key(rng), some_text(rng)] for _ in range(rng.randrange(1, 150))]
        if turn % 20 == 0:
            for db in (ours, general):
                for _name, key, _text in commands[:5]:
                    if db.get(key) is not None:
                        db.set_expiry(key, 2000)
                db.delete(commands[-1][1])
                db.put(b"k1", bytearray(b"grown"))
        ours.saver, general.saver = (Saver(ours), Saver(general)) if turn % 3 == 0 else (None, None)
        if way == "replay":
            machine.replay(encode_commands(commands))
        else:
            mset(ours, commands)
        set_each(general, commands)
        assert accounts(ours) == accounts(general)
        if turn % 3 == 0:
            assert ours.saver.kept == general.saver.kept
    assert content(ours) == content(general)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(1, 3)))
def test_sets_of_keys_with_ttls_leave_same_data_counters_and_ttls_as_the_database(seed: int) -> None:
    rng = random.Random(seed)
    clock = Clock()
    clock.now_ms = clock.stamp_ms = 1000
    ours, general = Database(0, clock), Database(0, clock)
    for turn in range(12):
        clock.now_ms = clock.stamp_ms = 1000 + turn
        commands = [[b"SET", some_key(rng), some_text(rng)] for _ in range(1000)]
        due = {key: clock.now_ms + rng.choice([20, 10**6, 10**9]) for _name, key, _text in commands[::3]}
        ours.saver, general.saver = (Saver(ours), Saver(general)) if turn % 3 == 0 else (None, None)
        for db in (ours, general):
            set_each(db, commands)
            for key, deadline_ms in due.items():
                db.set_expiry(key, deadline_ms)
            db.put(b"k1", bytearray(b"grown"))
        keys = [some_key(rng) for _ in range(rng.choice([3, 3000]))]
        if turn % 2:
            assert [*map(ours.delete, keys)] == [*map(general.delete, keys)]
        else:
            mset(ours, [[b"SET", key, b"x"] for key in keys])
            set_each(general, [[b"SET", key, b"x"] for key in keys])
        assert accounts(ours) == accounts(general)
        assert ours.changes == general.changes
        if turn % 3 == 0:
            assert ours.saver.kept == general.saver.kept
    assert content(ours) == content(general)
    assert sorted(ours.table.due(10**12, 10**6)) == sorted(general.table.due(10**12, 10**6))


class Watch:
    """A watcher that records the keys for which it is notified."""

    def __init__(self) -> None:
        self.interest = Interest(({b"{t}watched": None},), (PrefixIndex(),))
        self.interest.prefixes[0].update({b"{t}under:": None, b"{u": None, b"{t}a much longer prefix": None})
        self.told: set[bytes] = set()

    def save_before(self, slot: int, _key: bytes) -> None:
        pass

    def changed(self, _index: int, key: bytes) -> None:
        self.told.add(key)


def test_writes_notify_watcher_only_for_watched_keys_and_prefixes() -> None:
    db = Database(0, Clock())
    db.set(b"{t}first", b"v")
    db.saver = db.watches = watch = Watch()
    keys = [b"{t}watched", b"{t}watched too", b"{t}under:1", b"{t}under", b"{t}other"]
    mset(db, [[b"SET", key, b"v"] for key in keys])
    assert watch.told == {b"{t}watched", b"{t}under:1"}
    watch.told.clear()
    assert all(map(db.delete, keys))
    assert watch.told == {b"{t}watched", b"{t}under:1"}


def test_slot_is_the_crc16_of_the_hash_tag_or_else_of_the_key() -> None:
    rng = random.Random(2)
    for _ in range(2000):
        key = bytes(rng.choices(b"ab{}\0\xff", k=rng.randrange(12)))
        tag, closing, _rest = key.partition(b"{")[2].partition(b"}")
        assert slot_of(key) == crc_hqx(tag if tag and closing else key, 0) % 16384
