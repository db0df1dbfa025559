"""Hash fields expire through the log promptly and in bounded steps, and every observer of the key sees it."""

from __future__ import annotations

import pytest

from kvservice.commands.hashes.expired_fields import UNNAMED_MAX
from kvservice.commands.internal.txn import VERSION
from kvservice.dispatch.expiry.expired_fields import (
    FACTOR_MAX,
    FIELDS_MAX,
    HUGE_BYTES,
    HUGE_FIELDS_MAX,
    KEYS_MAX,
    PAUSE_MS,
)
from kvservice.dispatch.internal_client import NAMES_BYTES_MAX
from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.structures import ExpiringHash
from replication.errors import NotLeading
from tests.kvservice.commands.hashes.test_field_expiry import ask, many, new_machine, write
from tests.kvservice.dispatch.expiry.test_expired_keys import hearing
from tests.kvservice.dispatch.expiry.test_expired_leases import pass_time
from tests.kvservice.dispatch.slicing.long_work import assert_a_follower_agrees, finish, next_slices, pausing_node
from tests.kvservice.dispatch.slicing.test_speculator import at_once, run_ahead
from tests.kvservice.fake_node import START_MS, FakeNode, texts
from tests.kvservice.state_machine.test_draft import check_accounting


@pytest.fixture
def node():
    made = FakeNode()
    made.machine.tables.of(FeatureLevel).raise_to(3)
    return made


def run(node, *lines):
    return texts(node.run(node.peer(), *lines))


def info(node):
    return run(node, "INFO stats keyspace")[0].text.decode()


def stored_fields(node):
    return sum(len(value) for db in node.machine.databases if db.key_count for _key, value in db.items())


def test_hash_field_is_removed_at_its_deadline_with_one_keyspace_event(node):
    run(node, "HSETEX h PX 30 FIELDS 2 a 1 b 2", "HSETEX h PX 70 FIELDS 1 c 3", "CONFIG SET notify-keyspace-events KA")
    heard = hearing(node.machine)
    pass_time(node, START_MS + 29)
    assert heard == []
    pass_time(node, START_MS + 30)
    assert heard == [(b"__keyspace@0__:h", b"hexpired")]
    assert "subexpiry=1" in info(node)
    pass_time(node, START_MS + 70)
    assert [event for _channel, event in heard] == [b"hexpired", b"hexpired", b"del"]
    entries = len(node.driver.log)
    pass_time(node, START_MS + 10_000)
    node.replica.field_expiry.tick()
    assert (len(node.driver.log), node.timers) == (entries, [])
    assert "expired_subkeys:3" in info(node)
    run(node, "CONFIG RESETSTAT")
    assert "expired_subkeys:0" in info(node)


def test_hash_fields_expiring_close_together_share_log_entries(node):
    run(node, *[f"HSETEX h PX {ms} FIELDS 1 f{ms} v" for ms in range(1, 101)])
    entries = len(node.driver.log)
    pass_time(node, START_MS + 100 + PAUSE_MS)
    assert stored_fields(node) == 0
    assert len(node.driver.log) - entries <= 100 // PAUSE_MS + 1


def test_read_of_expired_hash_field_commits_log_entry_so_that_field_cannot_reappear(node):
    node.stats.is_expiring_actively = False
    run(node, "HSETEX h PX 30 FIELDS 1 a 1", "HSET h b 2")
    node.driver.now_ms += 30
    entries = len(node.driver.log)
    assert (run(node, "HGET h b"), len(node.driver.log)) == ([b"2"], entries)
    assert (run(node, "HGET h a"), len(node.driver.log)) == ([None], entries + 1)
    # Because of that entry, a later leader whose clock is behind does not bring the field back.
    node.driver.now_ms -= 30
    assert run(node, "HGET h a", "HLEN h", "HGETALL h") == [None, 1, {b"b": b"2"}]
    assert stored_fields(node) == 2


@pytest.mark.parametrize(("hashes", "fields"), [(1, 2400), (400, 1), (60, 40)])
def test_hash_field_expiry_removes_bounded_number_of_fields_per_log_entry(node, hashes, fields):
    run(node, *[f"HSETEX h{number} PX 5 {many(fields)}" for number in range(hashes)])
    node.driver.now_ms += 5
    db = node.machine.databases[0]
    assert run(node, "HSET h0 f0 new", "HLEN h0") == [1, 1]
    assert node.machine.context.expired_fields <= UNNAMED_MAX + 1
    for _ in range(20):
        fields_before, keys_before = stored_fields(node), db.key_count
        node.fire_timers()
        node.replica.field_expiry.tick()
        node.turn()
        assert len(node.driver.queued) <= 1
        node.commit()
        assert fields_before - stored_fields(node) <= FIELDS_MAX
        assert keys_before - db.key_count <= KEYS_MAX
    assert stored_fields(node) == 1, "a backlog is worked off without pauses"


def test_fewer_expired_fields_are_removed_per_log_entry_from_huge_hash_than_from_small_one(node):
    run(node, f"HSETEX h PX 5 {many(300)}", "HSET h large " + "x" * HUGE_BYTES)
    node.driver.now_ms += 5
    node.fire_timers()
    node.turn()
    node.commit()
    assert stored_fields(node) == 301 - HUGE_FIELDS_MAX


def test_field_expiry_of_large_hash_does_not_delay_other_hashes_or_databases(node):
    run(node, f"HSETEX large PX 5 {many(2000)}", "HSETEX small PX 6 FIELDS 1 a 1")
    run(node, "SELECT 3", "HSETEX elsewhere PX 6 FIELDS 1 a 1")
    node.driver.now_ms += 6
    for _ in range(2):
        node.fire_timers()
        node.turn()
        node.commit()
    assert [node.machine.databases[index].key_count for index in (0, 3)] == [1, 0]


def test_only_leader_proposes_hash_field_expiry(node):
    run(node, "HSETEX h PX 5 FIELDS 1 a 1")
    node.driver.now_ms += 5
    node.fire_timers()
    node.turn()
    node.lead("n2", 2)
    node.refuse(NotLeading("n2"))
    node.replica.field_expiry.tick()
    assert not node.driver.queued
    node.lead("n1", 3, is_leader=True)
    node.replica.field_expiry.tick()
    node.turn()
    node.commit()
    assert stored_fields(node) == 0


@pytest.mark.parametrize("is_removed", [True, False])
@pytest.mark.parametrize(("passed_ms", "expected"), [(29, ["OK"]), (30, None)])
def test_expired_hash_field_aborts_watching_transaction(node, is_removed, passed_ms, expected):
    node.stats.is_expiring_actively = is_removed
    peer = node.peer()
    node.run(peer, "HSETEX h PX 30 FIELDS 1 a 1", "HSET h b 2", "WATCH h")
    pass_time(node, START_MS + passed_ms)
    reply = node.run(peer, "MULTI", "SET k v", "EXEC")[-1]
    assert (texts(reply) if isinstance(reply, list) else None) == expected


def test_transaction_conditional_on_key_version_fails_as_soon_as_a_hash_field_expires():
    machine = new_machine()
    write(machine, "HSETEX h PX 30 FIELDS 1 a 1")
    write(machine, "HSET h b 2")

    def holds(version, stamp_ms):
        return write(machine, f"REDAN.TXN 1 {VERSION.decode()} h {version} 1 3 SET k v", stamp_ms)[0]

    version, _type = write(machine, "REDAN.VERSION.GIVE h")
    assert holds(version, START_MS + 29)
    assert not holds(version, START_MS + 30)
    assert ask(machine, "REDAN.VERSION", "h") == [None, b"hash"]
    later, _type = write(machine, "REDAN.VERSION.GIVE h")
    assert later > version
    assert holds(later, START_MS + 30)


def test_watchers_see_expiry_of_hash_field_at_log_entry_that_removes_the_field():
    machine = new_machine()
    for line in ("REDAN.WATCHED", "HSETEX h PX 30 FIELDS 1 a 1"):
        write(machine, line)
    write(machine, "REDAN.HEXPIRED 9 h", START_MS + 29)
    write(machine, "REDAN.HEXPIRED 9 h", START_MS + 30)
    history = machine.notifications.history
    changes = [(each.position[0], each.name, each.now is None) for each in history.since(history.first, 9)]
    assert changes == [(3, b"hset", False), (3, b"hexpire", False), (5, b"hexpired", True), (5, b"del", True)]


def test_evicted_hash_is_no_longer_tracked_for_expiry_of_its_fields():
    node = FakeNode(maxmemory_policy="allkeys-random")
    run(node, *[f"HSETEX h{number} EX 1000 FIELDS 1 a {'v' * 4000}" for number in range(50)])
    db = node.machine.databases[0]
    assert run(node, "MEMORY USAGE h1")[0] > db.get(b"h1").fields.cost + db.get(b"h1").deadlines.cost
    node.limit.refresh()
    run(node, f"CONFIG SET maxmemory {node.machine.memory.used_bytes - 20_000}")
    run(node, "HSETEX new EX 1000 FIELDS 1 a 1")
    assert len(db.expiring_hashes) == db.key_count < 50
    check_accounting(node.machine)


def test_expired_hash_field_sends_tracking_invalidation(node):
    peer = node.peer()
    node.run(peer, "HELLO 3", "HSETEX h PX 30 FIELDS 1 a 1", "HSET h b 2")
    node.run(peer, "CLIENT TRACKING ON NOLOOP", "HGET h a")
    pass_time(node, START_MS + 30)
    assert b"invalidate" in repr([getattr(push, "data", push) for push in peer.taken()]).encode()


def test_script_does_not_see_expired_hash_field_and_its_expiry_is_counted_once(node):
    node.stats.is_expiring_actively = False
    run(node, "HSETEX h PX 30 FIELDS 1 a 1")
    node.driver.now_ms += 30
    script = (
        "return{redis.call('HLEN','h'),redis.call('HINCRBY','h','a',5),redis.call('HPEXPIRE','h',9,'FIELDS',1,'a')}"
    )
    assert run(node, f"EVAL {script} 1 h") == [[0, 5, [1]]]
    assert node.machine.context.expired_fields == 1
    assert node.machine.databases[0].expiring_hashes.items() == [(b"h", START_MS + 39)]


@pytest.mark.slow
@pytest.mark.parametrize("does_expire", [False, True])
@pytest.mark.parametrize("line", ["HSET h {pairs}", "HDEL h {names}", "HPERSIST h FIELDS 6000 {names}"])
def test_precomputed_write_to_large_hash_is_redone_only_if_a_field_expires_meanwhile(line, does_expire):
    node = pausing_node()
    node.stats.is_expiring_actively = False
    node.send(node.peer(), f"HSETEX h PX 50 {many(6000)}", "HSET h lasting v")
    finish(node)
    peer, names = node.peer(), [f"f{number}" for number in range(6000)]
    node.send(peer, line.format(names=" ".join(names), pairs=" w ".join(names) + " w"))
    assert at_once(node, "SET other 1", "HLEN h") == ["OK", 6001]
    next_slices(node)
    node.driver.now_ms += 50 * does_expire
    run_ahead(node, peer)
    assert (finish(node)[1] > 15) == does_expire
    expected = {"HSET": [0, 6000], "HDEL": [6000, 0], "HPER": [[1] * 6000, [-2] * 6000]}[line[:4]][does_expire]
    assert peer.taken() == [expected]
    while free_slice(node.machine.databases, 1000):
        pass
    assert type(node.machine.databases[0].get(b"h")) is not ExpiringHash
    assert_a_follower_agrees(node)
    check_accounting(node.machine)
    assert not len(node.machine.databases[0].expiring_hashes)


@pytest.mark.slow
@pytest.mark.parametrize("factor_max", [1, FACTOR_MAX])
def test_hash_field_expiry_keeps_up_with_heavy_write_load(node, factor_max):
    node.replica.field_expiry._factor = WorkFactor(factor_max, KEYS_MAX)
    peer, backlogs = node.peer(), []
    for number in range(40):
        node.send(peer, *[f"HSETEX h{number}:{each} PX 1 FIELDS 1 f v" for each in range(4 * KEYS_MAX)])
        node.driver.now_ms += PAUSE_MS
        node.now_s += PAUSE_MS / 1000
        node.fire_timers()
        node.turn()
        node.commit()
        backlogs.append(node.machine.databases[0].key_count)
    assert len(peer.replies) >= 38 * 4 * KEYS_MAX
    assert max(backlogs[20:]) <= max(backlogs[:20]) < 40 * KEYS_MAX


@pytest.mark.slow
def test_log_entry_that_expires_hash_fields_stays_within_size_limit_with_very_long_keys(node):
    node.replica.field_expiry._factor.for_backlog = lambda _backlog, _writes: FACTOR_MAX
    run(node, *[f"HSETEX {number:060000} PX 5 FIELDS 1 f v" for number in range(300)])
    before = len(node.payloads())
    pass_time(node, START_MS + 5 + 4 * PAUSE_MS)
    assert stored_fields(node) == 0
    assert max(map(len, node.payloads()[before:])) <= NAMES_BYTES_MAX


def test_hrandfield_among_many_expired_fields_does_not_block_other_clients():
    node = pausing_node()
    node.stats.is_expiring_actively = False
    node.send(node.peer(), "HSET h lasting v", f"HSETEX h PX 50 {many(6000)}")
    finish(node)
    node.driver.now_ms += 50
    at_once(node, "SET time passes")
    peer = node.peer()
    node.send(peer, "HRANDFIELD h")
    assert (at_once(node, "HDEL h lasting") + at_once(node, "HLEN h"), peer.replies) == ([1, 0], [])
    finish(node)
    assert peer.taken() == [b"lasting"]
