"""Slots move between shards with all their data and state, even if messages are lost, duplicated or delayed."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.shard_moves import AGAIN, EARLY, FORGET, GIVE, MORE, TAKEN
from kvservice.commands.internal.shard_plans import COPY, GOAL, PREPARE, REGISTER
from kvservice.errors import OutcomeUnknownError, PlanRefused
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.key_table import PLACES
from kvservice.keyspace.pausing import PIECE, Sliced
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.value_types import type_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply
from kvservice.shards import mover
from kvservice.shards.mover import Mover, next_parcel
from kvservice.state_machine import parcels
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME_SLOT
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.scripts import Scripts
from kvservice.state_machine.tables.shards import ShardTable, pack_slots
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.state_machine.tables.watched_keys import WatchTable
from tests.harness.stored import stored_items
from tests.kvservice.fake_node import START_MS, FakeNode, texts
from tests.kvservice.state_machine.shard_entries import encoded, part
from tests.kvservice.state_machine.snapshot_copies import loaded_from
from tests.kvservice.state_machine.test_draft import check_accounting

SLOT = slot_of(b"a")
EVERY_TYPE = (
    "SET {a}text hello PX 9000", "SET {a}number 7", "SETRANGE {a}buffer 3 x", "RPUSH {a}list x y", "SADD {a}set 1 2",
    "ZADD {a}zset 1.5 m", "HSET {a}hash f v", "HSETEX {a}fields PX 8000 FIELDS 1 f v", "XADD {a}stream 1-1 f v",
    "XGROUP CREATE {a}stream g 0", "XREADGROUP GROUP g c STREAMS {a}stream >", "PFADD {a}counter x",
    "SADD {a}large " + " ".join(f"m{number}" for number in range(1300)), "PEXPIRE {a}large 7000",
    "SET {a}long " + "x" * 3000, "SELECT 5", "SET {a}elsewhere v",
)  # fmt: skip


class Shard(FakeNode):
    def __init__(self, **settings):
        super().__init__(**settings)
        node = self.driver
        self.replica.runner.wall_clock_ms = lambda: node.now_ms
        node.log_time = SimpleNamespace(seen=lambda stamp_ms: setattr(node, "now_ms", max(node.now_ms, stamp_ms)))
        self.table = self.machine.tables.of(ShardTable)
        self.do(*raising(3))

    def do(self, *command):
        """Run an internal command; return its reply."""
        replies = []
        self.replica.client.ask(0, [encoded(*command)], replies.extend)
        self.settle()
        return replies[0]

    def say(self, *lines):
        return texts(self.run(self.peer(), *lines))

    def settle(self):
        while self.soon or self.driver.queued or self.driver.reads:
            while self.soon:
                self.soon.popleft()()
            self.commit()
            self.end_round()

    def content(self):
        stamp_ms = self.machine.clock.stamp_ms
        return {
            (db.index, key): (type(value), type_of(value).frozen(value), expiry_ms)
            for db in self.machine.databases
            for key, value in stored_items(db)
            if (expiry_ms := db.stored_expiry(key)) is None or expiry_ms > stamp_ms
        }


class Shards(list):
    """Single-node shards. Calls between them are queued until the test delivers them."""

    def __init__(self, count=2, *, is_prepared=True, **settings_of_last):
        super().__init__([*(Shard() for _ in range(count - 1)), Shard(**settings_of_last)])
        self.calls, self.movers = [], []
        if is_prepared:
            self.prepare()

    def prepare(self):
        self[0].do(PREPARE, "id0", "host:0")
        for number in range(1, len(self)):
            self[0].do(REGISTER, number, f"id{number}", f"host:{number}")

    def plan(self, goals, *, is_copied=True):
        goal = bytearray(SLOTS)
        for slot, number in goals.items():
            goal[slot] = number
        self[0].do(GOAL, self[0].table.plan.goal_version, bytes(goal), *range(len(self)))
        for number in range(1, len(self)) if is_copied else ():
            self[number].do(COPY, number, self[0].table.plan.encode())

    def start_movers(self):
        self.movers = [
            Mover(
                shard.replica.machine,
                shard.replica.this_node,
                shard.replica.status,
                shard.replica.timers,
                shard.replica.client,
                lambda *call: self.calls.append(call),
            )
            for shard in self
        ]

    def round(self, deliver=None, *, timeouts=False):
        for shard in self:
            shard.settle()
        calls, self.calls[:] = [*self.calls], []
        for number, commands, answered in calls:
            (deliver or self.deliver)(number, commands, answered)
        for shard in self:
            shard.settle()
            shard.now_s += 0.1
            timers, shard.timers[:] = [*shard.timers], []
            for seconds, act in timers:
                if seconds < mover.ANSWER_SECONDS or timeouts:
                    act()
                else:
                    shard.timers.append((seconds, act))

    def deliver(self, number, commands, answered):
        self[number].replica.client.ask(0, commands, answered)

    def finish(self):
        if not self.movers:
            self.start_movers()
        for _ in range(300):
            if all(shard.table.is_at_goal for shard in self):
                return
            self.round()
        raise AssertionError([each.waiting_for for each in self.movers])

    def give(self, source=0, target=1, slots=(SLOT,)):
        shard = self[source]
        return shard.do(
            GIVE, target, shard.table.plan.goal_version, int(not self[target].table.has_slots), pack_slots(slots)
        )


def hand_over(shards, parcel, source=0):
    return [shards[parcel.target].do(*part(parcel, place, source))[0] for place in range(len(parcel.chunks))]


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(parcels, "CHUNK_BYTES", 1000)


def test_slot_move_preserves_every_data_type_ttl_and_database_in_both_directions():
    shards = Shards()
    source, target = shards
    assert not any(str(reply).startswith(("ERR", "WRONG")) for reply in source.say("SET b stays", *EVERY_TYPE))
    before = source.content()
    staying = {(0, b"b"): before[0, b"b"]}
    target.machine.databases[0].in_order(10**6)
    walk = target.machine.begin_walk()
    shards.plan({SLOT: 1})
    shards.finish()
    assert (source.content(), target.content() | staying) == (staying, before)
    assert target.machine.databases[0].order.from_first(b"", None, 99) == sorted(
        key for db, key in target.content() if db == 0
    )
    assert target.machine.databases[0].expiring_hashes.items() == [(b"{a}fields", START_MS + 8000)]
    while walk.next_slice(1000) is not None:
        pass
    assert walk.items == 0, "a snapshot that began before shows none of it"
    target.machine.snapshot = None
    shards.plan({})
    shards.finish()
    assert (source.content(), target.content()) == (before, {})
    for shard in shards:
        check_accounting(shard.machine)
        follower = Machine(TABLE, 16, Random)
        for entry in shard.driver.log:
            follower.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
            follower.replay(entry.payload)
            follower.end_entry()
        assert follower.is_equal(shard.machine)
        assert follower.has_same_keys(shard.machine, 0, PLACES)


def test_data_sent_for_moved_slot_does_not_depend_on_key_order_or_expired_keys():
    parcels_given = []
    for removes in (False, True):
        shards = Shards()
        shards[0].say(*["SET {a}1 v", "SET {a}2 v"][:: 1 if removes else -1], "SET {a}old v PX 5")
        shards[0].driver.now_ms += 5
        shards.plan({SLOT: 1})
        expire_slice(shards[0].machine.databases, START_MS + 5 * removes, 10)
        shards.give()
        assert shards[0].machine.databases[0].key_count == 0
        parcels_given.append(shards[0].table.outbox)
    assert parcels_given[0] == parcels_given[1]


def test_exception_while_encoding_moved_slot_loses_no_data_or_idempotency_keys():
    shards = Shards()
    source, target = shards
    source.say(*EVERY_TYPE)
    shards.plan({SLOT: 1})
    source.do("REDAN.ONCE", "id", "INCR", "{a}number")
    before, frames_of_slot = source.content(), parcels._frames_of_slot

    def fail_in_the_last_database(db, slot, keys, level):
        if db.index == 5:
            raise KeyError(keys[0])
        return frames_of_slot(db, slot, keys, level)

    with patch.object(parcels, "_frames_of_slot", fail_in_the_last_database), pytest.raises(KeyError):
        parcels.pack(source.machine.context, [SLOT], None, is_first=True)
    assert (source.content(), source.machine.request_ids.knows(b"id")) == (before, True)
    shards.finish()
    assert (target.content(), target.machine.request_ids.knows(b"id")) == (before, True)


def test_large_slot_is_exported_and_imported_incrementally(monkeypatch):
    monkeypatch.setattr(parcels, "CHUNK_BYTES", 1 << 20)
    shards = Shards()
    source, target = shards
    source.say("SADD a " + " ".join(f"m{number}" for number in range(4000)))
    for number in range(4200):
        source.machine.databases[0].set(b"{a}%d" % number, number)
    before = source.content()
    shards.plan({SLOT: 1})

    def pauses_in(shard, command):
        machine, slices, count = shard.machine, Sliced(lambda: True), 0
        machine.begin_entry(machine.index + 1, 1, START_MS, b"")
        is_paused = slices.begin(lambda: machine.execute(0, TABLE.spec_for(command), [command]))
        while is_paused:
            count, is_paused = count + 1, slices.resume()
        machine.end_entry()
        return count

    assert pauses_in(source, encoded(GIVE, 1, source.table.plan.goal_version, 1, pack_slots([SLOT]))) >= 8000 // PIECE
    assert pauses_in(target, part(source.table.outbox, 0)) >= 8000 // PIECE
    assert (source.content(), target.content()) == ({}, before)
    check_accounting(target.machine)
    target.machine.databases[0].table.check_invariants()


def test_slot_move_is_rejected_if_it_contradicts_slot_map_or_another_move_is_running():
    shards = Shards(3)
    shards.plan({SLOT: 1, SLOT + 1: 1})
    source = shards[0]
    refused = [source.do(GIVE, 1, source.table.plan.goal_version - 1, 0, pack_slots([SLOT]))]
    refused += [shards.give(target=2), shards.give(slots=[SLOT, 5]), shards.give(target=0, slots=[HOME_SLOT])]
    assert all(source.table.owned)
    epoch = shards.give()
    refused.append(shards.give(slots=[SLOT + 1]))
    source.do(FORGET, epoch, pack_slots([SLOT]), 0)
    refused += [shards.give(), shards[2].do(*part(source.table.outbox or _parcel_for_1(epoch), 0))]
    assert [type(reply.cause) for reply in refused] == [PlanRefused] * 7


def _parcel_for_1(epoch):
    return SimpleNamespace(target=1, epoch=epoch, slots=[SLOT], given_ms=0, checksum=b"c", chunks=[b""])


def test_late_duplicate_or_mismatched_slot_transfer_chunks_change_nothing():
    shards = Shards()
    source, target = shards
    source.say("SET a " + "x" * 2500)
    shards.plan({SLOT: 1, SLOT + 1: 1})
    shards.give()
    parcel = source.table.outbox
    words = [target.do(*part(parcel, place))[0] for place in (1, 0, 2, 0, 1, 1)]
    assert words == [AGAIN, MORE, AGAIN, MORE, MORE, MORE]
    assert target.do(*part(parcel, 2, checksum=b"of another leader"))[0] == AGAIN
    for shard in shards:
        copy = loaded_from(shard.machine).tables.of(ShardTable)
        assert (copy.outbox, copy.inboxes, copy.digest) == (shard.table.outbox, shard.table.inboxes, shard.table.digest)
    assert (target.table.has_slots, target.do(*part(parcel, 2))[0], target.table.inboxes) == (False, TAKEN, {})
    target.say("SET a newer")
    assert hand_over(shards, parcel) == [TAKEN] * 3
    assert target.say("GET a") == [b"newer"]

    assert source.do(FORGET, parcel.epoch, pack_slots([SLOT]), 0) == 1
    assert shards.give(slots=[SLOT + 1]) == parcel.epoch
    assert source.do(FORGET, parcel.epoch, pack_slots([SLOT]), 0) == 0
    assert source.do(FORGET, parcel.epoch - 1, pack_slots([SLOT + 1]), 0) == 0
    shards.plan({})
    shards.finish()
    assert hand_over(shards, parcel) == [TAKEN] * 3
    assert (target.table.has_slots, source.say("GET a")) == (False, [b"newer"])


def test_shard_does_not_take_over_slot_until_its_clock_reaches_that_of_previous_owner():
    shards = Shards()
    source, target = shards
    shards.plan({SLOT: 1})
    source.driver.now_ms += 500
    shards.give()
    parcel = source.table.outbox
    assert target.do(*part(parcel, 0)) == [EARLY, START_MS]
    assert not target.table.has_slots
    assert source.do(FORGET, parcel.epoch, pack_slots([SLOT]), START_MS + 501) == EARLY
    shards.finish()
    assert target.machine.clock.stamp_ms == START_MS + 500
    target.driver.now_ms += 200
    source.driver.now_ms += 900
    shards.plan({SLOT: 1, 7: 1})
    shards.finish()
    target.driver.now_ms += 300
    shards.plan({SLOT: 1, 7: 1, 8: 1})
    shards.finish()
    assert source.machine.clock.stamp_ms == START_MS + 1700


def test_retry_after_slot_move_returns_original_reply_even_from_before_sharding():
    shards = Shards(is_prepared=False)
    source, target = shards
    library = ("REDAN.LIBRARY.KEEP", "#!lua name=lib", "lib", "f", "", "")
    requests = [
        ("REDAN.ONCE", "old", "INCR", "a"), ("REDAN.ONCE", "new", "INCR", "a"),
        ("REDAN.ONCE.SCRIPTED", "script", "EVAL", "return redis.call('INCR', KEYS[1])", 1, "a"),
        ("REDAN.WAIT.REDAN.ONCE.WAITING.BLPOP", "n1/0/1", 0, "REDAN.ONCE.WAITING.BLPOP", "pop", "BLPOP", "{a}l", 0),
    ]  # fmt: skip
    first = [source.do(*requests[0])]
    shards.prepare()
    source.say("RPUSH {a}l x y")
    first += [source.do(*request) for request in requests[1:]]
    source.do("REDAN.ONCE", "stays", "INCR", "b")
    source.do(*library)
    version, _type = source.do("REDAN.VERSION.GIVE", "a")
    target.do("REDAN.LIBRARY.KEEP", "#!lua name=stale", "stale", "g", "", "")
    assert loaded_from(source.machine).request_ids.answers() == source.machine.request_ids.answers()
    shards.plan({SLOT: 1})
    shards.finish()
    assert [target.do(*request) for request in requests] == first == [1, 2, 3, [b"{a}l", b"x"]]
    assert [answer.request_id for answer in source.machine.request_ids.answers()] == [b"old", b"stays"]
    assert not len(source.machine.tables.of(VersionTable))
    assert target.do("REDAN.VERSION.GIVE", "a")[0] > version
    for table in (Libraries, Scripts):
        assert target.machine.tables.of(table).records() == source.machine.tables.of(table).records() != []


def test_moving_a_slot_ends_watches_blocked_pops_subscriptions_and_tracking_of_its_keys():
    shards = Shards(is_prepared=False)
    source = shards[0]
    mover_peer, popper, subscriber, tracker = (source.peer() for _ in range(4))
    source.run(mover_peer, "BLMOVE b {a}to LEFT LEFT 0")
    shards.prepare()
    source.do("REDAN.WATCH", "n1/0/a", "{a}absent")
    source.do("REDAN.WATCH", "n1/0/b", "b")
    source.run(popper, "BLPOP {a}l 0")
    source.run(subscriber, "SSUBSCRIBE {a}news")
    source.run(subscriber, "SSUBSCRIBE b")
    source.run(tracker, "HELLO 3", "CLIENT TRACKING ON", "GET {a}absent")
    source.say("CONFIG SET notify-keyspace-events KA", "SET a 1")
    events = []
    source.machine.context.publish = lambda *event: events.append(event)
    shards.plan({SLOT: 1})
    shards.give()
    assert texts(popper.taken()) == texts(mover_peer.taken()) == [f"MOVED {SLOT}"]
    watches = source.machine.tables.of(WatchTable)
    assert [watches.end(name, source.machine.databases) for name in (b"n1/0/a", b"n1/0/b")] == [False, True]
    assert subscriber.taken() == [b"*3\r\n$12\r\nsunsubscribe\r\n$7\r\n{a}news\r\n:1\r\n"]
    assert source.say("PUBSUB SHARDCHANNELS") == [[b"b"]]
    assert tracker.taken() == [b">2\r\n$10\r\ninvalidate\r\n_\r\n"]
    assert events == []


def test_pipelined_ssubscribe_to_departing_slot_is_confirmed_then_unsubscribed():
    shards = Shards()
    source = shards[0]
    subscriber = source.peer()
    assert source.run(subscriber, "SSUBSCRIBE {a}news", "SSUBSCRIBE b") == []
    shards.plan({SLOT: 1})
    shards.give()
    source.fire_timers()
    assert source.run(subscriber, "PING")[:3] == [
        [[b"ssubscribe", b"{a}news", 1]],
        [[b"ssubscribe", b"b", 2]],
        b"*3\r\n$12\r\nsunsubscribe\r\n$7\r\n{a}news\r\n:1\r\n",
    ]
    assert source.say("PUBSUB SHARDCHANNELS") == [[b"b"]]


def test_undelivered_blpop_element_is_not_restored_on_shard_that_gave_up_the_slot():
    shards = Shards()
    source = shards[0]
    source.do("REDAN.WAIT.BLPOP", "n2/1/1", 0, "BLPOP", "a", 0)
    source.say("RPUSH a x")
    shards.plan({SLOT: 1})
    shards.give()
    source.do("REDAN.UNWAIT.NODE", "n2/1/", 0)
    assert source.content() == {}


@pytest.mark.parametrize(
    ("settings", "skew_ms", "reason"),
    [
        ({"fsync": "os"}, 0, "both need fsync = always"),
        ({"databases": 4}, 0, "has 4 databases"),
        ({"maxmemory": 1}, 0, "no room"),
        ({}, 1500, "clocks"),
        ({}, -1500, "clocks"),
    ],
)
def test_slot_move_waits_for_target_with_bad_settings_no_memory_or_clock_skew(settings, skew_ms, reason):
    shards = Shards(**settings)
    shards[0].say("SET a 1")
    shards[skew_ms > 0].driver.now_ms += abs(skew_ms)
    shards.plan({SLOT: 1})
    shards.start_movers()
    for _ in range(5):
        shards.round()
    assert reason in shards.movers[0].waiting_for
    assert all(shards[0].table.owned)
    shards.plan({})
    shards.round()
    shards.round()
    assert shards.movers[0].waiting_for == ""


def test_unready_target_shard_does_not_block_slot_moves_to_other_shards():
    shards = Shards(4)
    shards.plan({})
    shards.plan({1: 1, 2: 2, 3: 3}, is_copied=False)
    for number in (2, 3):
        shards[number].do(COPY, number, shards[0].table.plan.encode())
    shards.start_movers()
    for step in range(80):
        shards.round(lambda number, *call: number == 2 or shards.deliver(number, *call), timeouts=step % 5 == 0)
    assert [shard.table.has_slots for shard in shards] == [True, False, False, True]
    assert shards.movers[0].waiting_for == "shard 1 does not have the plan yet; shard 2 does not answer"


def test_slot_transfer_respects_size_limits_unless_it_has_only_one_slot():
    shard = Shard()
    db = shard.machine.databases[0]
    everything = b"\1" * SLOTS
    assert next_parcel([db], everything, mover.SLOTS_MAX)[0] == [*range(mover.SLOTS_MAX)]
    for number in range(mover.KEYS_MAX + 1):
        db.set(b"{a}%d" % number, 1)
    db.set(b"b", bytes(mover.BYTES_MAX))
    for slot in (SLOT, slot_of(b"b")):
        assert next_parcel([db], bytes(slot - 2) + everything, 256)[0] == [slot - 2, slot - 1]
        assert next_parcel([db], bytes(slot) + everything, 256)[0] == [slot]


@pytest.mark.parametrize("seed", range(3))
def test_incr_counts_stay_exact_when_slot_move_messages_are_lost_duplicated_or_late(seed):
    rng, shards = Random(seed), Shards(3)
    keys = [f"k{number}" for number in range(6)]
    counts, old_calls = dict.fromkeys(keys, 0), []
    shards[0].say(*[f"SET {{{key}}}padding {'x' * 5000}" for key in keys])
    shards.plan({})
    shards.start_movers()

    def badly(number, commands, answered):
        old_calls.append((number, commands))
        roll = rng.random()
        if roll < 0.7:
            shards.deliver(number, commands, answered)
            return
        if roll < 0.85:
            shards.deliver(number, commands, lambda _replies: None)
        answered([ErrorReply(OutcomeUnknownError("lost"))] * len(commands))

    for step in range(150):
        if step % 30 == 0:
            shards.plan({slot_of(key.encode()): rng.randrange(3) for key in keys})
        shards.round(badly)
        if old_calls and rng.random() < 0.4:
            shards.deliver(*rng.choice(old_calls), lambda _replies: None)
        if rng.random() < 0.1:
            shard = rng.choice(shards)
            shard.settle()
            shard.lead("n1", shard.driver.term + 1, is_leader=True)
        rng.choice(shards).driver.now_ms += rng.randrange(20)
        key = rng.choice(keys)
        owners = [shard for shard in shards if shard.settle() or shard.table.owns(slot_of(key.encode()))]
        assert len(owners) <= 1
        if owners and isinstance(reply := owners[0].do("REDAN.ONCE", step, "INCR", key), int):
            counts[key] += 1
            assert reply == counts[key]
    shards.finish()
    assert sum(counts.values()) > 50
    assert sum(len(shard.machine.request_ids) for shard in shards) == sum(counts.values())
    for key in keys:
        owner = shards[shards[0].table.plan.goal[slot_of(key.encode())]]
        assert owner.say(f"INCR {key}", f"STRLEN {{{key}}}padding") == [counts[key] + 1, 5000]
    assert sum(len(shard.content()) for shard in shards) == 2 * len(keys)


def test_slot_move_begins_as_soon_as_a_long_write_has_ended():
    shards = Shards()
    shards.plan({SLOT: 1})
    machine = shards[0].machine
    machine.set_paused(True)
    shards.start_movers()
    shards[0].settle()
    assert not shards.calls
    machine.set_paused(False)
    machine.run_postponed()
    assert len(shards.calls) == 1
    shards.finish()
