"""What the leader puts into the log because somebody listens to keys: those that have expired, and those not found.

Otherwise each node removes expired keys by itself, at its own time (process/housekeeping). Who listens shall hear of a
key once, and soon, at the same place in the log on every node (state_machine/tables/notifications).

Guarantees: a million keys that expire together hold up nobody: they go some at a time, an entry for each slice.
Leaves to the caller: asking ten times a second.
"""

from __future__ import annotations

from time import perf_counter_ns
from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.notifications import EXPIRE, UNWATCH, is_unwatched
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

KEYS_MAX: Final = 500
"""In one entry: applying it takes about 2 ms."""
LOOK_NS: Final = 1_000_000
"""So long is searched in one turn of the event loop."""


class ActiveExpiry:
    """Expired keys of one node, while it leads."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._is_asked = False
        """Whether an entry with keys is on its way."""
        self._missed: list[tuple[int, bytes]] = []
        service.machine.notifications.on_miss = self._note_miss

    def look(self) -> None:
        """Put keys whose deadline has passed into the log."""
        service = self._service
        if self._is_asked or not service.node.is_leader or service.refusal is not None:
            return
        now_ms = service.runner.wall_clock_ms()
        if is_unwatched(service.machine.notifications.table, now_ms):
            self._is_asked = True
            service.ask(0, [[UNWATCH]], self._answered)
            return
        until_ns = perf_counter_ns() + LOOK_NS
        databases = [database for database in service.machine.databases if database.expiry_count]
        while databases:
            for database in databases:
                if keys := database.expiry.passed(now_ms, KEYS_MAX):
                    self._is_asked = True
                    service.ask(database.index, [[EXPIRE, *keys]], self._answered)
                    return
            # Their deadlines may still lie where the index has those of a quarter of an hour together.
            databases = [each for each in databases if (each.expiry.next_expiry_ms() or now_ms + 1) <= now_ms]
            if perf_counter_ns() > until_ns:
                service.after(0, self.look)
                return

    def _answered(self, replies: list[Reply]) -> None:
        self._is_asked = False
        if not isinstance(replies[0], ErrorReply):
            self._service.after(0, self.look)

    def _note_miss(self, db: int, key: bytes) -> None:
        """Take a key that a command did not find. Reads run on one node, but subscribers of all nodes shall hear."""
        service = self._service
        if service.machine.context.applying and not service.node.is_leader:
            return
        if not self._missed:
            service.after(0, self._tell_missed)
        self._missed.append((db, key))

    def _tell_missed(self) -> None:
        missed, self._missed = self._missed, []
        messages = self._service.machine.notifications.messages
        commands: list[Args] = [
            [b"PUBLISH", channel, message] for db, key in missed for channel, message in messages(db, b"keymiss", key)
        ]
        if commands:
            self._service.ask(0, commands, lambda _replies: None)
