"""Planted bugs of leases and locks: who holds one, and who still believes so.

Guarantees: outside of its context nothing is changed.
Leaves to the caller: running a simulation in it (tests/simulation/test_planted_bugs.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.commands.internal import txn
from kvservice.dispatch.expiry.expired_leases import LeaseExpiry
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.leases import LeaseTable


@contextmanager
def counts_tokens_anew_after_a_snapshot() -> Iterator[None]:
    """A snapshot does not say which tokens were given, and they do not follow the time."""
    take = LeaseTable.take

    def take_and_forget(table: LeaseTable, other: LeaseTable) -> None:
        take(table, other)
        table._last_number = max([lease.number for lease in table.behind(0)], default=0)

    def count(table: LeaseTable, _stamp_ms: int) -> int:
        table._last_number += 1
        return table._last_number

    with patch.object(LeaseTable, "take", take_and_forget), patch.object(LeaseTable, "new_number", count):
        yield


@contextmanager
def lets_old_tokens_write() -> Iterator[None]:
    """A transaction is let through for a lock that somebody holds, whoever that is."""
    holds = txn.holds

    def hold(context: Context, word: bytes, key: bytes, text: bytes) -> bool:
        if word == txn.HELD:
            return context.tables.of(LeaseTable).holder(key, context.clock.has_reached) is not None
        return holds(context, word, key, text)

    with patch.object(txn, "holds", hold):
        yield


@contextmanager
def gives_a_lock_that_is_held() -> Iterator[None]:
    """Who asks for a lock gets the token of its holder."""
    lock = LeaseTable.lock

    def lock_all(table: LeaseTable, lease, name: bytes, call: bytes, stamp_ms: int) -> int | None:  # type: ignore[no-untyped-def]
        holder = table.locks.holder(name)
        return lock(table, lease, name, call, stamp_ms) if holder is None else holder.token

    with patch.object(LeaseTable, "lock", lock_all):
        yield


@contextmanager
def ends_no_lease_after_a_failover() -> Iterator[None]:
    """Only the first leader looks for leases that have passed."""
    begin = LeaseExpiry.__init__

    def begin_once(ends: LeaseExpiry, machine, status, *others) -> None:  # type: ignore[no-untyped-def]
        begin(ends, machine, status, *others)
        status.on_leader_change.remove(ends._arm)

    with patch.object(LeaseExpiry, "__init__", begin_once):
        yield
