"""The connection's side of Redis WATCH: names each session's set of watched keys, and removes the sets that are unused.

A set is in the memory of the leader, and ends with its term (commands/internal/transactions). Stored data may have
replicated sets, which take an entry to remove.

A set that no EXEC consumes is removed in the background. Names are never reused, so it does not matter when that
happens. The sets that a node leaves behind are removed after its next start, or by the leader if the node stays away.

Guarantees: a removal that fails is retried. No command is sent while no key is watched.
Leaves to the caller: calling ``tidy`` about ten times a second.
Reference: docs/internals/features.md, "Watches".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.transactions import (
    LEADER_UNWATCH,
    LEADER_WATCH,
    LEADER_WATCH_MORE,
    ON_LEADER,
    UNWATCH_ALL,
)
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.leader.dead_nodes import DeadNodes
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.session import REMOTE, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.watched_keys import WatchTable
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
    ) -> None:
        self._status = status
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._replicated = machine.context.tables.of(WatchTable)
        self._here = machine.leader_watches
        self.forget_elsewhere: Callable[[bytes], bool] = unconnected(lambda _watch: False)
        """Removes a set that another shard has, and returns whether it was one (shards/relay)."""
        self._unused: list[bytes] = []
        """The names of the sets that the leader has yet to remove. One command for them is in flight at a time."""
        self._is_removing = False
        self._in_use: dict[Session, tuple[bytes, bool]] = {}
        """The set on the leader that a session's last such command has named, and whether that was its EXEC."""
        self._led_term = 0
        """The term in which this node leads, or 0."""
        self._tidied_s = 0.0
        self._dead_nodes = DeadNodes(status, ids, timers)
        status.on_leader_change.append(self._leader_changed)

    def _leader_changed(self) -> None:
        node = self._status.node
        led_term = node.term if node.is_leader else 0
        if led_term != self._led_term:
            # A set may have been extended on another leader.
            self._led_term = led_term
            self._here.forget_others(b"", b"")

    def new_name(self) -> bytes:
        """Return the name of a new set."""
        return self._ids.new_name() + ON_LEADER

    def command(self, session: Session, keys: Args) -> Args:
        """Return the internal command that adds keys to a session's set."""
        is_first = not session.watch
        if is_first:
            session.watch = self.new_name()
            session.keys_watched = 0
        session.keys_watched += len(keys)
        return [LEADER_WATCH if is_first else LEADER_WATCH_MORE, session.watch, *keys]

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
        if not watch or self.forget_elsewhere(watch):
            return
        self._forget_on_leader(watch)
        self._send_unused()

    def _forget_on_leader(self, watch: bytes) -> None:
        if watch in self._here:
            self._here.forget((watch,))
        elif not self._status.node.is_leader:
            self._unused.append(watch)

    def _send_unused(self) -> None:
        if self._is_removing or not self._unused:
            return
        self._is_removing = True
        names, self._unused = self._unused, []

        def answered(replies: list[Reply]) -> None:
            self._is_removing = False
            if replies == [OK]:
                self._send_unused()
            else:
                # ``tidy`` tries again.
                self._unused += names

        self._internal.ask(0, [[LEADER_UNWATCH, *names]], answered)

    def note_use(self, session: Session, spec: CommandSpec, watch: bytes) -> None:
        """Note a dispatched command about a set on the leader. The session's earlier calls are answered. Hot path.

        An EXEC that fails or runs scripts leaves its set behind, and so does a WATCH whose client goes meanwhile.
        """
        is_exec = spec.inside is not None
        if session.kind is REMOTE or not (is_exec or (session.pending and spec.counts_as is not None)):
            return
        before = self._in_use.get(session)
        if before is not None and before[1]:
            self._forget_on_leader(before[0])
        self._in_use[session] = watch, is_exec

    def tidy(self) -> None:
        """Remove the unused sets of this node and, on the leader, those of unreachable nodes."""
        if self._status.refusal is not None:
            return
        for session in [each for each in self._in_use if not each.pending]:
            watch, is_exec = self._in_use.pop(session)
            if is_exec or session.is_closed:
                self._forget_on_leader(watch)
        self._send_unused()
        now_s = self._timers.now()
        if now_s - self._tidied_s < TIDY_SECONDS:
            return
        self._tidied_s = now_s
        if len(self._replicated) and self._replicated.has_others(self._ids.node, self._ids.incarnation):
            self._ask([UNWATCH_ALL, self._ids.node, self._ids.incarnation])
        others = (self._replicated.nodes() | self._here.nodes()) - {self._ids.node}
        for node, _index in self._dead_nodes.among(sorted(others), AWAY_SECONDS):
            self._here.forget_others(node, b"")
            if self._replicated.has_others(node, b""):
                self._ask([UNWATCH_ALL, node, b""])

    def _ask(self, command: Args) -> None:
        self._internal.ask(0, [command], lambda _replies: None)
