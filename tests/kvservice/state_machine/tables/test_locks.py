"""A lock has one holder and increasing fencing tokens, and every node passes it to waiters in the same order."""

from __future__ import annotations

import pytest

from kvservice.errors import LeaseFull, LeaseNotFound, Overloaded
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import locks
from kvservice.state_machine.tables.blocked_clients import WAITS
from kvservice.state_machine.tables.leases import LeaseTable
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.state_machine.tables.test_cluster_settings import copy_of
from tests.kvservice.state_machine.tables.test_leases import TTL_MS, Owner, replayed


@pytest.fixture
def owners() -> list[Owner]:
    node = FakeNode()
    return [Owner(node) for _ in range(4)]


def ask(owner: Owner, *args: bytes) -> list[Reply]:
    """Run one command whose arguments may be empty."""
    owner.node.connections.submit(owner.peer, [[*args]], None)
    owner.node.turn()
    owner.node.commit()
    return owner.peer.taken()


def locked(owner: Owner, name: str = "l", call: str = "") -> list[Reply]:
    return ask(owner, b"REDAN.LOCK", name.encode(), b"%d" % owner.number, call.encode())


def token_of(owner: Owner, name: str = "l") -> int:
    [token] = locked(owner, name)
    assert isinstance(token, int)
    return token


def heard(machine: Machine) -> list[tuple[bytes, Reply]]:
    """Return a list that collects each waiting call that ends, together with its reply."""
    ended: list[tuple[bytes, Reply]] = []
    machine.tables.of(LeaseTable).locks.on_end = lambda call, reply: ended.append((call, reply))
    return ended


def test_locking_again_gives_holder_same_fencing_token_and_others_none(owners: list[Owner]) -> None:
    first, second, *_ = owners
    token = token_of(first)
    assert token > 0
    assert (token_of(first), token_of(second), token_of(second, "other") > token) == (token, 0, True)
    assert first.run("REDAN.LOCK.GET l", "REDAN.LOCK.GET nobody") == [[first.number, token, 0], [0, 0, 0]]
    assert first.run("REDAN.LEASE.GET # 1") == [[TTL_MS, TTL_MS, [], [b"l"]]]


def test_lock_passes_to_waiters_in_order_with_increasing_tokens(owners: list[Owner]) -> None:
    ended = heard(owners[0].node.machine)
    tokens = [token_of(owners[0])]
    assert [locked(owner, call=name) for owner, name in zip(owners[1:], "abc", strict=True)] == [[WAITS]] * 3
    assert owners[0].run("REDAN.LOCK.GET l") == [[owners[0].number, tokens[0], 3]]
    for owner in owners:
        assert owner.run("REDAN.UNLOCK l #") == [1]
    assert [call for call, _ in ended] == [b"a", b"b", b"c"]
    tokens += [token for _, token in ended if isinstance(token, int)]
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 4
    assert owners[0].run("REDAN.LOCK.GET l", "REDAN.UNLOCK l #") == [[0, 0, 0], 0]


def test_lock_passes_on_when_holder_lease_expires_and_skips_expired_waiters(owners: list[Owner]) -> None:
    holder, late, last, _ = owners
    ended = heard(holder.node.machine)
    token_of(holder)
    token_of(late, "another")
    locked(late, call="late")
    locked(last, call="last")
    locked(last, "another", call="second")
    holder.node.driver.now_ms += TTL_MS - 1
    last.run("REDAN.LEASE.KEEP #")
    holder.node.driver.now_ms += 1
    assert last.run(f"REDAN.LEASE.PASSED {holder.number}") == [OK]
    [(late_call, reason), *got] = ended
    assert (late_call, reason) == (b"late", ErrorReply(LeaseNotFound()))
    assert [call for call, _ in got] == [b"last", b"second"]
    assert last.run("REDAN.LEASE.GET # 1")[0][3] == [b"l", b"another"]  # type: ignore[index,call-overload]
    assert len(holder.node.machine.tables.of(LeaseTable)) == 2


def test_lock_with_expired_lease_is_free(owners: list[Owner]) -> None:
    holder, other, *_ = owners
    token = token_of(holder)
    holder.node.driver.now_ms += TTL_MS - 1
    other.run("REDAN.LEASE.KEEP #")
    holder.node.driver.now_ms += 1
    assert other.run("REDAN.LOCK.GET l") == [[0, 0, 0]]
    assert holder.run("REDAN.UNLOCK l #") == [0]
    assert token_of(other) > token


def test_lease_keeps_its_place_in_lock_queue_until_all_its_lock_requests_are_cancelled(owners: list[Owner]) -> None:
    holder, twice, other, _ = owners
    ended = heard(holder.node.machine)
    token_of(holder)
    for owner, call in ((twice, "a"), (other, "b"), (twice, "c"), (twice, "c")):
        assert locked(owner, call=call) == [WAITS]
    assert holder.run("REDAN.LOCK.GET l")[0][2] == 2  # type: ignore[index,call-overload]
    assert twice.run("REDAN.LOCK.LEAVE l # a", "REDAN.LOCK.LEAVE l # unknown") == [0, 0]
    holder.run("REDAN.UNLOCK l #")
    other.run("REDAN.UNLOCK l #")
    assert [call for call, _ in ended] == [b"a", b"b", b"c"]
    assert twice.run("REDAN.LOCK.LEAVE l # c") == [ended[-1][1]], "a lock that came too late stays with its lease"


def test_unlock_cancels_all_waiting_requests_of_same_lease_for_that_lock(owners: list[Owner]) -> None:
    holder, other, *_ = owners
    ended = heard(holder.node.machine)
    token = token_of(holder)
    token_of(holder, "another")
    for name, call in (("l", "a"), ("l", "b"), ("another", "c")):
        locked(other, name, call)
    assert other.run("REDAN.UNLOCK l #") == [0]
    assert ended == [(b"a", 0), (b"b", 0)]
    assert holder.run("REDAN.LOCK.GET l", "REDAN.LOCK.GET another")[0] == [holder.number, token, 0]


def test_replica_restored_from_snapshot_hands_over_locks_identically(owners: list[Owner]) -> None:
    machine = owners[0].node.machine
    for name in ("l", "m"):
        token_of(owners[0], name)
        for owner in owners[1:]:
            locked(owner, name, f"{name}{owner.number}")
    copy, index = copy_of(machine), machine.index
    assert copy.is_equal(machine)
    ours, theirs = heard(machine), heard(copy)
    owners[0].run("REDAN.UNLOCK m #", "REDAN.LEASE.REVOKE #")
    owners[2].run("REDAN.LEASE.REVOKE #")
    owners[1].run("REDAN.LEASE.REVOKE #")
    replayed(owners[0].node, copy, index)
    assert copy.is_equal(machine)
    assert ours == theirs
    assert len(ours) == 6
    owners[3].run("REDAN.LEASE.REVOKE #")
    fresh = LeaseTable()
    for record in machine.tables.of(LeaseTable).records():
        fresh.load(record)
    assert fresh.digest == machine.tables.of(LeaseTable).digest
    assert machine.tables.of(LeaseTable).locks.bytes_used == 0


def test_exceeding_limit_on_locks_their_waiters_or_their_memory_returns_specific_error(
    owners: list[Owner], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "LOCKS_MAX", 2)
    monkeypatch.setattr(locks, "WAITS_MAX", 1)
    first, second, third, _ = owners
    token_of(first, "a")
    token_of(first, "b")
    assert locked(first, "c") == [ErrorReply(LeaseFull("the lease has 2 locks, and more are not allowed"))]
    assert locked(second, "a", "x") == [WAITS]
    assert locked(third, "a", "y") == [ErrorReply(Overloaded("too many calls of the cluster wait for locks"))]
    monkeypatch.setattr(locks, "LOCKS_BYTES_MAX", 2 * locks.LOCK_BYTES)
    assert locked(third, "d") == [ErrorReply(Overloaded("too many locks of the cluster are held"))]


def test_flushall_does_not_end_leases_or_locks(owners: list[Owner]) -> None:
    token = token_of(owners[0])
    owners[0].attach("k")
    owners[0].run("FLUSHALL")
    assert token_of(owners[0]) == token
    assert owners[0].run("REDAN.LEASE.REVOKE #") == [0]


def test_transaction_comparing_lock_token_runs_only_for_current_holder(owners: list[Owner]) -> None:
    first, second, *_ = owners

    def write(token: int) -> Reply:
        text = b"%d" % token
        [reply] = ask(first, b"REDAN.TXN", b"1", b"#", b"l", text, b"1", b"3", b"SET", b"k", text)
        return reply

    old = token_of(first)
    assert write(old) == [1, [OK]]
    locked(second, call="a")
    first.run("REDAN.UNLOCK l #")
    new = token_of(second)
    assert (write(old), write(new), write(new + 1)) == ([0, []], [1, [OK]], [0, []])
    second.node.driver.now_ms += TTL_MS
    assert write(new) == [0, []], "the lease has passed"
    assert first.run("GET k") == [b"%d" % new]
