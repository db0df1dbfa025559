"""WATCH at the node that is asked: names for what its callers watch, and forgetting what nobody needs any more.

What EXEC does not end is forgotten by an entry of its own, behind the caller's back: a name is never used again, so it
does not matter when. What a node left behind is forgotten at its next start, or by the leader if it stays away.

Guarantees: what could not be forgotten is tried again. Nothing is asked while nobody watches.
Leaves to the caller: calling ``tidy`` about ten times a second.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.transactions import UNWATCH, UNWATCH_ALL, WATCH, WATCH_MORE
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.state_machine.tables.watched_keys import SEPARATOR, WatchTable
from replication.feature_level import CORRECTED_LEVEL

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

TIDY_SECONDS: Final = 1.0
AWAY_SECONDS: Final = 10.0
"""A member that the leader misses for so long has lost its callers' patience as well: their EXEC answers null."""


class ClientWatches:
    """The watches of one node's callers."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._table = service.machine.context.tables.of(WatchTable)
        self.begin_life(service.config.name, 0)
        self._last = 0
        self._unneeded: list[bytes] = []
        """Names that are still to be forgotten."""
        self._is_asking = False
        self._tidied_s = 0.0
        self._missed_since_s: dict[bytes, float] = {}
        """Nodes that have watches and are not there."""

    def begin_life(self, node: str, number: int) -> None:
        """Learn the node's name and the number of this start of it, which no other start has."""
        self._node = node.encode() + SEPARATOR
        self.life = b"%b%d%b" % (self._node, number, SEPARATOR)
        """What the names begin with that this start of the node gives."""
        self._service.forwarder.origin = self.life

    def new_name(self) -> bytes:
        """Return a name that was never used, for something that the cluster knows of a caller."""
        self._last += 1
        return self.life + b"%d" % self._last

    def command(self, session: Session, keys: Args) -> Args:
        """Return the command that lets a caller watch keys."""
        is_more = bool(session.watch) and self._service.machine.level >= CORRECTED_LEVEL
        if not session.watch:
            session.watch = self.new_name()
            session.keys_watched = 0
        session.keys_watched += len(keys)
        return [WATCH_MORE if is_more else WATCH, session.watch, *keys]

    def take(self, session: Session) -> bytes:
        """Return the name of what a caller watches, for the EXEC that ends it; empty if it is nothing."""
        watch, session.watch = session.watch, b""
        session.keys_watched = 0
        return watch

    def end(self, session: Session) -> None:
        """Let a caller watch nothing any more."""
        self.forget(self.take(session))

    def forget(self, watch: bytes) -> None:
        """Let the log forget a watch that no EXEC will end; nothing if the name is empty."""
        if watch:
            self._unneeded.append(watch)
            self._forget()

    def _forget(self) -> None:
        if self._is_asking or not self._unneeded:
            return
        self._is_asking = True
        names, self._unneeded = self._unneeded, []

        def answered(replies: list[Reply]) -> None:
            self._is_asking = False
            if replies == [OK]:
                self._forget()
            else:
                # ``tidy`` tries again.
                self._unneeded += names

        self._service.ask(0, [[UNWATCH, *names]], answered)

    def tidy(self) -> None:
        """Forget what nodes have left behind."""
        now_s = self._service.forwarder.now()
        if now_s - self._tidied_s < TIDY_SECONDS or self._service.refusal is not None:
            return
        self._tidied_s = now_s
        self.forget_unneeded()
        if len(self._table) and self._service.node.is_leader:
            self._forget_missing(self._table.nodes() - {self._node}, now_s)

    def forget_unneeded(self) -> None:
        """Forget what this node's callers have left behind, in this life or an earlier one."""
        self._forget()
        if len(self._table) and self._table.has_others(self._node, self.life):
            self._ask([UNWATCH_ALL, self._node, self.life])

    def _forget_missing(self, nodes: set[bytes], now_s: float) -> None:
        group = self._service.this_node.group
        heard = {member.name.encode() + SEPARATOR for member in group.members() if group.sighting(member.name).is_heard}
        missed = {node: self._missed_since_s.get(node, now_s) for node in nodes - heard}
        for node, since_s in missed.items():
            if now_s - since_s >= AWAY_SECONDS:
                self._ask([UNWATCH_ALL, node, b""])
        self._missed_since_s = missed

    def _ask(self, command: Args) -> None:
        self._service.ask(0, [command], lambda _replies: None)
