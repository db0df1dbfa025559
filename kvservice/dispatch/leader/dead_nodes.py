"""Which starts of nodes are over, of those that the replicated state still has something of.

Guarantees: an earlier start of this node is known at once; of other nodes the leader decides, after ``GONE_SECONDS``.
Leaves to the caller: asking several times a second; letting the log forget what they left behind.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from kvservice.state_machine.tables.watched_keys import SEPARATOR
from replication.core.messages import HardState

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service
    from replication.node import Node

GONE_SECONDS: Final = 0.3
"""A member that the leader has heard nothing of for an election timeout, and then for so long, is taken to be gone."""


class EarlierStart(NamedTuple):
    """What a node found on its disk when it started."""

    last_index: int
    hard_state: HardState


class DeadNodes:
    """Remembers since when nodes are missed."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._missing_since_s: dict[bytes, float] = {}

    def among(self, lives: Iterable[bytes]) -> list[tuple[bytes, int]]:
        """Return the starts that are over, each with the last entry that it can have seen."""
        service = self._service
        if service.refusal is not None:
            return []
        own = service.watching.life
        gone: list[tuple[bytes, int]] = []
        for life in lives:
            name, _, _ = life.partition(SEPARATOR)
            if life != own and own.startswith(name + SEPARATOR):
                gone.append((life, self._seen_by_earlier_start()))
            elif life != own and service.node.is_leader:
                told = service.node.told_if_missed(name.decode())
                if self._is_over(life, told):
                    gone.append((life, told or 0))
        return gone

    def _seen_by_earlier_start(self) -> int:
        """Return the last entry that this node can have applied before its restart.

        What its clients got behind that entry is given back. In doubt nothing is: they may have been answered.
        """
        service = self._service
        last_index, hard_state = service.earlier_start
        if hard_state.quarantined:
            return service.node.last_index
        if service.watching.life.startswith(hard_state.vote.encode() + SEPARATOR):
            # A leader applies an entry that its followers have, even if its own disk has not got it yet.
            log = cast("Node", service.node).raft.log
            return max(last_index, log.last_of_term_at_most(log.last_index, hard_state.term)[0])
        return last_index

    def _is_over(self, life: bytes, told: int | None) -> bool:
        """Tell whether a node, ``told`` that so much is committed or None if it is heard of, is missed long enough."""
        now_s = self._service.forwarder.now()
        if told is None:
            self._missing_since_s.pop(life, None)
        elif now_s - self._missing_since_s.setdefault(life, now_s) >= GONE_SECONDS:
            del self._missing_since_s[life]
            return True
        return False
