"""A slot move repeats no write and leaves no node diverged, even with unusual commands and settings."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.shard_plans import COPY
from kvservice.keyspace.database import TooFewDatabases
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.value_types import type_of
from kvservice.node.commands.registry import TABLE
from kvservice.node.components import NO_OTHER_MEMBERS
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK
from kvservice.protocol.session import Routing
from kvservice.state_machine import parcels
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import request_ids
from kvservice.state_machine.tables.shards import Parcel
from tests.kvservice.fake_node import START_MS, texts
from tests.kvservice.shards.fake_shards import Network
from tests.kvservice.shards.test_mover import SLOT, Shards
from tests.kvservice.state_machine.log_entries import Entries
from tests.kvservice.state_machine.shard_entries import encoded, part
from tests.kvservice.state_machine.test_draft import check_accounting


def apply(machine, *commands, stamp_ms=START_MS):
    payload = encode_commands([*commands])
    machine.begin_entry(machine.index + 1, 1, stamp_ms, payload)
    machine.replay(payload)
    machine.end_entry()


def shards_that_both_have_slots():
    """A shard's first parcel carries all cached replies that have no slot, which would hide a wrongly missing slot."""
    shards = Shards()
    shards.plan({0: 1})
    shards.finish()
    return shards


@pytest.mark.parametrize("line", ["REDAN.DELETERANGE {a} {a~ 0", "SPUBLISH a message"])
def test_reply_saved_for_idempotency_key_moves_to_new_shard_with_its_slot(line):
    shards = shards_that_both_have_slots()
    source, target = shards
    source.say("SET {a}old 1")
    request = ("REDAN.ONCE", "id", *line.split())
    first = source.do(*request)
    shards.plan({0: 1, SLOT: 1})
    shards.finish()
    assert (len(source.machine.request_ids), len(target.machine.request_ids)) == (0, 1)
    target.say("SET {a}n 2")
    assert texts([target.do(*request)]) == texts([first])
    assert target.say("GET {a}n") == [b"2"]


def test_old_idempotency_keys_arriving_with_moved_slot_do_not_evict_recent_ones(monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 5)
    shards = shards_that_both_have_slots()
    source, target = shards
    shards.plan({0: 1, slot_of(b"b"): 1})
    shards.finish()
    for number in range(5):
        source.driver.now_ms = target.driver.now_ms = source.driver.now_ms + 1000
        assert source.do("REDAN.ONCE", number, "INCR", "a") == number + 1
    assert target.do("REDAN.ONCE", "recent", "INCR", "b") == 1
    shards.plan({0: 1, slot_of(b"b"): 1, SLOT: 1})
    shards.finish()
    assert [target.do("REDAN.ONCE", "recent", "INCR", "b"), target.do("REDAN.ONCE", 4, "INCR", "a")] == [1, 5]


@pytest.mark.parametrize(
    ("shard", "settings", "reason"),
    [(0, ("os", 16), "need fsync = always"), (1, ("os", 16), "need fsync = always"), (1, ("always", 4), "4 databases")],
)
def test_slot_move_waits_if_any_member_has_unsafe_fsync_or_too_few_databases(shard, settings, reason):
    shards = Shards()
    shards[shard].replica.this_node.members = NO_OTHER_MEMBERS._replace(settings=lambda: [("always", 16), settings])
    shards.plan({SLOT: 1})
    shards.start_movers()
    for _ in range(5):
        shards.round()
    assert reason in shards.movers[0].waiting_for


def test_node_stops_if_moved_slot_or_transaction_uses_database_that_it_lacks():
    shards = Shards()
    source = shards[0]
    source.say("SELECT 5", "SET a 1")
    shards.plan({SLOT: 1})
    shards.give()
    parcel = [encoded(COPY, 1, source.table.plan.encode()), part(source.table.outbox, 0)]
    transaction = [encoded("REDAN.ONCE", "id", "REDAN.EXEC", "", 2, "SELECT", 5, 3, "SET", "a", 1)]
    for commands in (parcel, transaction):
        member = Machine(TABLE, 4, Random)
        apply(member, raising(3))
        with pytest.raises(TooFewDatabases, match="--databases 6"):
            apply(member, *commands)


def test_transaction_on_missing_database_in_log_of_older_release_replays_as_it_did_then():
    member = Machine(TABLE, 4, Random)
    apply(member, raising(2))
    apply(member, encoded("REDAN.EXEC", "", 3, "SET", "a", 1, 2, "SELECT", 5, 3, "SET", "b", 1), encoded("SET", "c", 1))
    assert sorted(key for key, _value in member.databases[0].items()) == [b"a", b"c"]


def test_transaction_forwarded_to_other_shard_is_rejected_if_that_shard_lacks_the_database():
    network = Network()
    network.prepare()
    other = network.add(1, "one", "b:1", databases=32)
    network.run(1)
    client = other.peer()
    client.routing = Routing.RELAYED
    other.send(client, "MULTI", "SET a 1", "SELECT 20", "SET a 2", "EXEC")
    network.run(1)
    assert "DB index is out of range" in texts(client.taken())[-1]
    assert network.home.say("GET a") == [None]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_data_built_by_random_commands_is_unchanged_by_slot_move(seed):
    source, target = (Machine(TABLE, 3, Random) for _ in range(2))

    def content(machine):
        return {
            (db.index, key): (type_of(value).frozen(value), type_of(value).encoding(value), db.expiry_of(key))
            for db in machine.databases
            if db.key_count
            for key, value in db.items()
        }

    apply(source, raising(3))
    apply(target, raising(3))
    entries, stamp_ms = Entries(source, seed), START_MS
    for _ in range(10):
        for _ in range(60):
            stamp_ms += entries.pick([0, 1, 20, 200])
            apply(source, *entries.entry(), stamp_ms=stamp_ms)
        apply(target, stamp_ms=stamp_ms)
        before = content(source)
        for giver, taker in ((source, target), (target, source)):
            chunks, live = parcels.pack(giver.context, range(SLOTS), None, is_first=False)
            parcels.remove(giver.context, range(SLOTS), live)
            parcels.put_in(taker.context, chunks, has_slots=True)
            assert (content(giver), content(taker)) == ({}, before)
            check_accounting(taker)


def test_shard_node_with_outdated_acl_users_cannot_change_users_or_settings():
    network = Network()
    network.prepare()
    stale = network.add(1, "one", "b:1")
    network.run(1)
    assert network.home.say("ACL SETUSER admin on >secret +@all ~* &*", 0.3) == [OK]
    client = stale.peer()
    stale.send(client, "AUTH admin secret", "ACL SETUSER app on")
    network.run(1)
    assert client.taken() == [OK, OK]
    stale.driver.is_leader = False
    assert network.home.say("ACL DELUSER admin", 0.3) == [1]
    version = network.home.table.plan.version
    stale.send(client, "ACL SETUSER other on nopass +@all ~*", "CONFIG SET maxmemory 1gb")
    network.run(15)
    assert network.home.table.plan.version == version
    assert texts(client.taken()) == ["CLUSTERDOWN this node does not have the users of shard 0 yet"] * 2


def test_shard_is_not_removed_until_it_confirms_that_its_last_slot_transfer_finished():
    network = Network()
    network.prepare()
    slow, leaving = network.add(1, "one", "b:1"), network.add(2, "two", "c:1")
    network.run(1)
    network.set_goal(bytes(SLOTS), 0, 1, 2)
    network.run(2)
    slow.driver.is_leader = False
    network.set_goal(bytes(SLOTS), 0, 1)
    network.run(2)
    assert network.home.map.report_of(2).is_at_goal

    # A parcel of the goal before comes late, and is passed on. The report of that and its target's answer are lost.
    network.silent |= {"c:1"}
    leaving.driver.is_leader = False
    leaving.table.give(Parcel(0, 1, (SLOT,), 0, b"", [b""]))
    slow.driver.is_leader = True
    network.run(5)
    assert not network.home.table.plan.is_done
    network.silent.clear()
    leaving.driver.is_leader = True
    leaving.table.changed()
    network.run(10)
    assert (network.home.table.plan.shard(2).state, leaving.table.outbox) == ("retired", None)


@pytest.mark.parametrize("has_slot", [False, True])
def test_removed_lost_shard_can_be_replaced_only_if_it_owned_no_slots(has_slot):
    network = Network()
    network.prepare()
    network.add(1, "one", "b:1")
    network.run(1)
    network.set_goal(bytes(has_slot and slot == SLOT for slot in range(SLOTS)), 0, 1)
    network.run(3)
    assert network.home.table.plan.is_done
    network.nodes.pop("b:1").shards.stop()
    new = network.add(1, "new", "c:1")
    network.run(3)
    assert "shard remove 1" in new.map.problems[0]
    network.set_goal(bytes(SLOTS), 0)
    network.run(10)
    plan = network.home.table.plan
    expected = ("one", "leaving", False) if has_slot else ("new", "registered", True)
    assert (plan.shard(1).cluster_id, plan.shard(1).state, plan.is_done) == expected


def test_lost_shard_is_not_replaced_while_slot_transfer_to_it_is_pending():
    network = Network()
    network.prepare()
    lost, slow = network.add(1, "one", "b:1"), network.add(2, "two", "c:1")
    network.run(1)
    network.set_goal(bytes(2 * (slot == SLOT) for slot in range(SLOTS)), 0, 1, 2)
    network.run(3)
    assert slow.say("SET a old", 0.1) == [OK]

    # Shard 1 takes the slot and passes it on, while shard 2 has no leader to empty its outbox.
    slow.shards.mover._forget = lambda *_args: setattr(slow.driver, "is_leader", False)
    network.set_goal(bytes(slot == SLOT for slot in range(SLOTS)), 0, 1, 2)
    network.run(3)
    assert (lost.table.owns(SLOT), slow.table.outbox.target) == (True, 1)
    del slow.shards.mover._forget
    network.set_goal(bytes(SLOTS), 0)
    network.run(3)
    assert network.home.table.owns(SLOT)

    network.nodes.pop("b:1").shards.stop()
    new = network.add(1, "new", "d:1")
    taken = []
    new.table.on_move.append(taken.append)
    network.run(5)
    slow.driver.is_leader = True
    slow.shards.mover._leader_changed()
    network.run(10)
    plan = network.home.table.plan
    assert (taken, plan.shard(1).cluster_id, plan.is_done) == ([], "one", False)
    assert "shard 1 cannot be reached" in slow.shards.mover.waiting_for
