"""Leases: keys that live as long as one, keys that have left it, and the same table on every node."""

from __future__ import annotations

import pytest

from kvservice.errors import LeaseFull, LeaseNotFound, Overloaded
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import leases
from tests.kvservice.fake_node import FakeNode, Peer
from tests.kvservice.state_machine.tables.test_cluster_settings import copy_of

TTL_MS = 10_000


class Owner:
    """A caller inside the node, who may name the commands of nodes, and a lease of his."""

    def __init__(self, node: FakeNode, ttl_ms: int = TTL_MS) -> None:
        self.node = node
        self.peer: Peer = node.peer()
        self.peer.is_trusted = True
        [number] = self.run(f"REDAN.LEASE.GRANT {ttl_ms}")
        assert isinstance(number, int)
        self.number = number

    def run(self, *lines: str) -> list[Reply]:
        """Run commands, in which # is the lease."""
        return self.node.run(self.peer, *(line.replace("#", str(getattr(self, "number", 0))) for line in lines))

    def attach(self, key: str, text: str = "v") -> None:
        assert self.run(f"REDAN.LEASE.SET # {key} {text}") == [OK]

    def attached(self) -> list[Reply]:
        """Return the keys of the lease, each behind its database."""
        [answer] = self.run("REDAN.LEASE.GET # 1")
        assert isinstance(answer, list)
        keys = answer[2]
        assert isinstance(keys, list)
        return keys


@pytest.fixture
def owner() -> Owner:
    return Owner(FakeNode())


def not_found(replies: list[Reply]) -> bool:
    return all(isinstance(reply, ErrorReply) and isinstance(reply.cause, LeaseNotFound) for reply in replies)


def replayed(node: FakeNode, copy: Machine, index: int) -> Machine:
    """Let a copy apply what the log has behind an entry."""
    for entry in node.driver.log[index:]:
        copy.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        copy.replay(entry.payload)
        copy.end_entry()
    return copy


def test_leased_keys_live_while_lease_is_renewed_and_expire_with_it(owner: Owner) -> None:
    owner.attach("a")
    owner.run("SELECT 3")
    owner.attach("b")
    for _ in range(5):
        owner.node.driver.now_ms += TTL_MS - 1
        assert owner.run("REDAN.LEASE.KEEP #") == [TTL_MS]
    assert owner.attached() == [[0, b"a"], [3, b"b"]]
    assert owner.run("PTTL b") == [TTL_MS]
    owner.node.driver.now_ms += TTL_MS
    assert owner.run("SET other 1", "EXISTS b", "SELECT 0", "EXISTS a") == [OK, 0, OK, 0]
    assert not_found(owner.run("REDAN.LEASE.KEEP #", "REDAN.LEASE.GET # 0", "REDAN.LEASE.SET # a v"))


def test_revoking_lease_deletes_only_keys_still_attached_to_it(owner: Owner) -> None:
    for key in "abc":
        owner.attach(key)
    owner.run("PERSIST b")
    assert owner.run("REDAN.LEASE.REVOKE #", "EXISTS a b c") == [2, 1]
    assert not_found(owner.run("REDAN.LEASE.REVOKE #"))


@pytest.mark.parametrize(
    ("line", "key", "left_ms"),
    [
        ("SET k new", "k", -1),
        ("SET k new PX 700", "k", 700),
        ("PERSIST k", "k", -1),
        ("PEXPIRE k 800", "k", 800),
        ("GETEX k PX 900", "k", 900),
        ("DEL k", "k", -2),
        ("RENAME k j", "j", TTL_MS),
        ("MOVE k 1", "k", -2),
        ("SWAPDB 0 1", "k", -2),
        ("FLUSHALL", "k", -2),
    ],
)
def test_overwriting_moving_or_changing_ttl_detaches_key_from_lease(
    owner: Owner, line: str, key: str, left_ms: int
) -> None:
    owner.attach("k")
    owner.attach("stays")
    owner.run(line)
    assert owner.run(f"PTTL {key}") == [left_ms]
    assert [0, b"k"] not in owner.attached()
    owner.node.driver.now_ms += 500
    owner.run("REDAN.LEASE.KEEP #")
    # Renewing moves it no more, and ending the lease does not remove it.
    assert owner.run(f"PTTL {key}") == [left_ms - 500 if left_ms > 0 else left_ms]
    before = owner.run("DBSIZE")[0]
    [removed] = owner.run("REDAN.LEASE.REVOKE #")
    assert isinstance(before, int)
    assert isinstance(removed, int)
    assert owner.run("DBSIZE") == [before - removed]
    assert owner.run(f"EXISTS {key}") == [int(left_ms != -2)]


@pytest.mark.parametrize("line", ["APPEND k x", "SET k new KEEPTTL", "SETRANGE k 0 x"])
def test_write_that_keeps_ttl_leaves_key_attached_to_lease(owner: Owner, line: str) -> None:
    owner.attach("k")
    owner.run(line)
    owner.node.driver.now_ms += 5_000
    owner.run("REDAN.LEASE.KEEP #")
    assert owner.run("PTTL k") == [TTL_MS]


def test_key_belongs_to_lease_it_was_most_recently_set_with(owner: Owner) -> None:
    # Both leases are of one millisecond, and so have one deadline.
    other = Owner(owner.node)
    owner.attach("k")
    other.attach("k")
    assert (owner.attached(), other.attached()) == ([], [[0, b"k"]])
    owner.node.driver.now_ms += 5_000
    owner.run("REDAN.LEASE.KEEP #")
    assert owner.run("PTTL k") == [TTL_MS - 5_000]
    assert owner.run("REDAN.LEASE.REVOKE #", "EXISTS k") == [0, 1]


def test_failed_conditional_set_leaves_key_attached_to_its_lease(owner: Owner) -> None:
    other = Owner(owner.node, 2 * TTL_MS)
    owner.attach("k", "old")
    assert other.run("REDAN.LEASE.SET # k v NX", "REDAN.LEASE.SET # j v XX") == [None, None]
    assert other.run("REDAN.LEASE.SET # k v NX GET") == [b"old"]
    assert owner.attached() == [[0, b"k"]]
    assert other.run("REDAN.LEASE.SET # k v XX GET", "REDAN.LEASE.SET # j v NX") == [b"old", OK]
    assert (owner.attached(), other.attached()) == ([], [[0, b"k"], [0, b"j"]])


def test_lease_renewal_triggers_no_keyspace_events_and_no_watch_abort(owner: Owner) -> None:
    owner.attach("k")
    heard: list[bytes] = []
    owner.run("CONFIG SET notify-keyspace-events KEA")
    owner.node.run(owner.node.peer(), "PSUBSCRIBE *")
    owner.node.machine.context.publish = lambda _kind, channel, _message: heard.append(channel)
    watching = owner.node.peer()
    owner.node.run(watching, "WATCH k")
    changes = owner.node.machine.key_changes
    owner.node.driver.now_ms += 5_000
    owner.run("REDAN.LEASE.KEEP #")
    assert owner.node.machine.key_changes == changes
    assert heard == []
    assert owner.node.run(watching, "MULTI", "PTTL k", "EXEC")[-1] == [TTL_MS]
    owner.run("REDAN.LEASE.REVOKE #")
    assert heard == [b"__keyspace@0__:k", b"__keyevent@0__:del"]


def test_snapshot_has_lease_expiry_times_as_of_its_start(owner: Owner) -> None:
    owner.attach("k")
    machine = owner.node.machine
    walk, deadline_ms = machine.begin_walk(), machine.databases[0].expiry_of(b"k")
    owner.node.driver.now_ms += 5_000
    owner.run("REDAN.LEASE.KEEP #")
    fresh = FakeNode().machine
    loader = fresh.loader()
    while (chunk := walk.next_slice(1_000)) is not None:
        loader.load(chunk)
    assert fresh.databases[0].table.time_of(b"k") == deadline_ms
    assert [*fresh.tables.of(leases.LeaseTable).behind(0)] == [leases.Lease(owner.number, TTL_MS, deadline_ms or 0)]


def test_replica_restored_from_snapshot_handles_leases_identically(owner: Owner) -> None:
    other = Owner(owner.node, 2 * TTL_MS)
    for key in "abcd":
        owner.attach(key)
    other.attach("b")
    owner.run("DEL c")
    copy, index = copy_of(owner.node.machine), owner.node.machine.index
    assert copy.is_equal(owner.node.machine)
    owner.node.driver.now_ms += 5_000
    owner.run("REDAN.LEASE.KEEP #", "SET c new")
    other.run("REDAN.LEASE.REVOKE #")
    Owner(owner.node)
    replayed(owner.node, copy, index)
    assert copy.is_equal(owner.node.machine)
    assert copy_of(copy).is_equal(owner.node.machine)
    assert next(copy.tables.of(leases.LeaseTable).behind(0)).number == owner.number


def test_checksum_of_leases_is_unchanged_after_saving_and_loading_them(owner: Owner) -> None:
    for key in "abc":
        owner.attach(key)
    owner.node.driver.now_ms += 5_000
    owner.run("DEL b", "REDAN.LEASE.KEEP #")
    Owner(owner.node).run("REDAN.LEASE.REVOKE #")
    table = owner.node.machine.tables.of(leases.LeaseTable)
    fresh = leases.LeaseTable()
    for record in table.records():
        fresh.load(record)
    assert (fresh.digest, fresh.bytes_used) == (table.digest, table.bytes_used)


def test_lease_ids_increase_and_are_listed_in_order(owner: Owner) -> None:
    numbers = [owner.number] + [Owner(owner.node).number for _ in range(5)]
    assert numbers == sorted(set(numbers))
    assert numbers[0] >= owner.node.driver.now_ms
    assert owner.run("REDAN.LEASE.LIST 0 4", f"REDAN.LEASE.LIST {numbers[3]} 4") == [numbers[:4], numbers[4:]]
    owner.run("REDAN.LEASE.REVOKE #")
    assert Owner(owner.node).number > numbers[-1]


def test_exceeding_limit_on_leases_their_keys_or_their_memory_returns_specific_error(
    owner: Owner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "KEYS_MAX", 2)
    monkeypatch.setattr(leases, "LEASES_MAX", 2)
    owner.attach("a")
    owner.attach("b")
    refused = owner.run("REDAN.LEASE.SET # c v", "EXISTS c")
    assert refused == [ErrorReply(LeaseFull("the lease has 2 keys, and more are not allowed")), 0]
    owner.run("DEL a")
    owner.attach("c")
    monkeypatch.setattr(leases, "BYTES_MAX", owner.node.machine.tables.of(leases.LeaseTable).bytes_used)
    other = Owner(owner.node)
    [refusal] = other.run("REDAN.LEASE.SET # d v")
    assert refusal == ErrorReply(Overloaded("too many keys of the cluster are attached to leases"))
    [refusal] = owner.run("REDAN.LEASE.GRANT 1000")
    assert refusal == ErrorReply(Overloaded("there are 2 leases, and more are not allowed"))


def test_malformed_lease_record_in_snapshot_is_rejected() -> None:
    table = leases.LeaseTable()
    for record in ([1, [0, b"k"]], [1, 2], b"x", [1, 2, b"x"]):
        with pytest.raises(ValueError, match="no lease"):
            table.load(record)
