"""Decides which incarnations (runs of a node's process) are dead, so that their waits and subscriptions can be removed.

Guarantees: a node knows at once that its own earlier incarnations are dead. About other nodes only the leader decides.
Only a silence that every call has seen counts.
Leaves to the caller: asking regularly, also about nobody; removing what the dead incarnations have left behind.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, cast

from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.state_machine.tables.watched_keys import SEPARATOR
from replication.node import Node

GONE_SECONDS: Final = 0.3
"""A member is considered dead after it has been silent for an election timeout plus this long."""


class DeadNodes:
    """Tracks how long each incarnation has been unreachable."""

    def __init__(self, status: ReplicaStatus, ids: UniqueIds, timers: Timers) -> None:
        self._status = status
        self._ids = ids
        self._timers = timers
        self._missing_since_s: dict[bytes, float] = {}

    def among(self, incarnations: Iterable[bytes], gone_s: float = GONE_SECONDS) -> list[tuple[bytes, int]]:
        """Return the dead incarnations, each with the index of the last entry that it can have applied.

        Another member is dead once it has been silent for an election timeout plus ``gone_s``.
        """
        # A member that this call does not find silent may respond meanwhile, also to another leader.
        missing_since_s, self._missing_since_s = self._missing_since_s, {}
        if self._status.refusal is not None:
            return []
        own, now_s = self._ids.incarnation, self._timers.now()
        dead: list[tuple[bytes, int]] = []
        for incarnation in incarnations:
            name, _, _ = incarnation.partition(SEPARATOR)
            if incarnation != own and own.startswith(name + SEPARATOR):
                # A node that has lost entries learns only at the end of its quarantine how far it can have come.
                if not self._status.node.is_quarantined:
                    dead.append((incarnation, self._applied_before_restart()))
            elif incarnation != own and self._status.node.is_leader:
                last_index = self._status.node.applied_bound_if_silent(name.decode())
                if last_index is None:
                    continue
                since_s = missing_since_s.get(incarnation, now_s)
                if now_s - since_s >= gone_s:
                    dead.append((incarnation, last_index))
                else:
                    self._missing_since_s[incarnation] = since_s
        return dead

    def is_gone_for_good(self, incarnation: bytes) -> bool:
        """Return whether an incarnation that ``among`` has returned cannot turn out to be alive."""
        name = incarnation.partition(SEPARATOR)[0]
        is_own = self._ids.node == name + SEPARATOR
        return is_own or name.decode() not in cast("Node", self._status.node).configuration.members

    def _applied_before_restart(self) -> int:
        """Return the index of the last entry that this node can have applied before its restart.

        What later entries popped for its clients is pushed back. When in doubt, the index is too high, because a client
        may have received its element.
        """
        last_index = self._status.last_index_at_start
        hard_state = self._status.hard_state_at_start
        if hard_state.quarantined:
            # The node has lost entries, so its disk does not show how far it had come.
            return self._status.node.last_index
        if self._ids.incarnation.startswith(hard_state.vote.encode() + SEPARATOR):
            # It voted for itself and may have led. A leader applies what a majority has, even before its own disk does.
            log = cast("Node", self._status.node).raft.log
            return max(last_index, log.last_of_term_at_most(log.last_index, hard_state.term)[0])
        return last_index
