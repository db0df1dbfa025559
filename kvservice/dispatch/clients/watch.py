"""The connection's side of Redis WATCH: names each session's set of watched keys, and removes the sets that are unused.

The watched keys are replicated state (state_machine/tables/watched_keys). A set that no EXEC consumes is removed by an
entry of its own, in the background. Names are never reused, so it does not matter when that happens. The sets that a
node leaves behind are removed at its next start, or by the leader if the node stays away.

Guarantees: a removal that fails is retried. No command is sent while no key is watched.
Leaves to the caller: calling ``tidy`` about ten times a second.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.transactions import UNWATCH, UNWATCH_ALL, WATCH, WATCH_MORE
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.watched_keys import SEPARATOR, WatchTable
from replication.wiring import unconnected

TIDY_SECONDS: Final = 1.0
AWAY_SECONDS: Final = 10.0
"""The leader removes the watches of a member that has been unreachable for this long. Their EXEC then returns null."""


class ClientWatches:
    """The WATCH state of this node's sessions."""

    def __init__(
        self,
        machine: Machine,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        internal: InternalClient,
        this_node: ThisNode,
    ) -> None:
        self._machine = machine
        self._status = status
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._this_node = this_node
        self._table = machine.context.tables.of(WatchTable)
        self.forget_elsewhere: Callable[[bytes], bool] = unconnected(lambda _watch: False)
        """Removes a set that another shard has, and returns whether it was one (shards/relay)."""
        self._unneeded: list[bytes] = []
        """Names of the sets that are still to be removed."""
        self._is_in_flight = False
        self._tidied_s = 0.0
        self._missed_since_s: dict[bytes, float] = {}
        """For each unreachable node that has watches, when that was first noticed."""

    def command(self, session: Session, keys: Args) -> Args:
        """Return the internal command that adds keys to a session's set."""
        is_more = bool(session.watch)
        if not session.watch:
            session.watch = self._ids.new_name()
            session.keys_watched = 0
        session.keys_watched += len(keys)
        return [WATCH_MORE if is_more else WATCH, session.watch, *keys]

    def take(self, session: Session) -> bytes:
        """Detach a session's set and return its name, for EXEC. The name is empty if no key is watched."""
        watch, session.watch = session.watch, b""
        session.keys_watched = 0
        return watch

    def end(self, session: Session) -> None:
        """Stop watching all keys of a session."""
        self.forget(self.take(session))

    def forget(self, watch: bytes) -> None:
        """Remove a set that no EXEC will consume. An empty name is ignored."""
        if watch and not self.forget_elsewhere(watch):
            self._unneeded.append(watch)
            self._forget()

    def _forget(self) -> None:
        if self._is_in_flight or not self._unneeded:
            return
        self._is_in_flight = True
        names, self._unneeded = self._unneeded, []

        def answered(replies: list[Reply]) -> None:
            self._is_in_flight = False
            if replies == [OK]:
                self._forget()
            else:
                # ``tidy`` tries again.
                self._unneeded += names

        self._internal.ask(0, [[UNWATCH, *names]], answered)

    def tidy(self) -> None:
        """Once a second, remove the unused sets of this node and, on the leader, those of unreachable nodes."""
        now_s = self._timers.now()
        if now_s - self._tidied_s < TIDY_SECONDS or self._status.refusal is not None:
            return
        self._tidied_s = now_s
        self.forget_unneeded()
        if len(self._table) and self._status.node.is_leader:
            self._forget_missing(self._table.nodes() - {self._ids.node}, now_s)

    def forget_unneeded(self) -> None:
        """Remove this node's unused sets, including those from earlier runs of its process."""
        self._forget()
        if len(self._table) and self._table.has_others(self._ids.node, self._ids.incarnation):
            self._ask([UNWATCH_ALL, self._ids.node, self._ids.incarnation])

    def _forget_missing(self, nodes: set[bytes], now_s: float) -> None:
        group = self._this_node.group
        alive = {
            member.name.encode() + SEPARATOR for member in group.members() if group.sighting(member.name).is_active
        }
        missed = {node: self._missed_since_s.get(node, now_s) for node in nodes - alive}
        for node, since_s in missed.items():
            if now_s - since_s >= AWAY_SECONDS:
                self._ask([UNWATCH_ALL, node, b""])
        self._missed_since_s = missed

    def _ask(self, command: Args) -> None:
        self._internal.ask(0, [command], lambda _replies: None)
