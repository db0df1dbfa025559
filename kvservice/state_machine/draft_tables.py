"""The tables as a draft sees them (state_machine/draft).

Guarantees: the tables of the state do not change. One is copied when a write first asks for it.
"""

from __future__ import annotations

from copy import copy

from kvservice.protocol.reply import Reply
from kvservice.state_machine.tables.registry import StateTable, StateTables
from kvservice.state_machine.tables.request_ids import RequestIdTable


class DraftRequestIds(RequestIdTable):
    """The replies that a draft adds, on top of those of the state."""

    def __init__(self, base: RequestIdTable) -> None:
        super().__init__()
        self._base = base

    def knows(self, request_id: bytes) -> bool:
        """Return whether the draft or the state remembers a request."""
        return super().knows(request_id) or self._base.knows(request_id)

    def first_reply(self, logged_id: bytes, arguments: bytes) -> tuple[Reply] | None:
        """Return the first reply from either of them."""
        return super().first_reply(logged_id, arguments) or self._base.first_reply(logged_id, arguments)

    @property
    def holds_replies(self) -> bool:
        """Whether the state does."""
        return self._base.holds_replies

    @property
    def held_bytes_max(self) -> int:
        """That of the state."""
        return self._base.held_bytes_max

    def check_room(self, stamp_ms: int) -> None:
        """Ask the state. What a draft adds is bounded by its own size."""
        self._base.check_room(stamp_ms)

    def _make_room(self) -> None:
        """Forget nothing, because a retry may be in the same draft. The draft's own size is bounded."""


class DraftTables(StateTables):
    """The tables of the state, and copies of those that a write has asked for."""

    def __init__(self, base: StateTables) -> None:
        self._base = base._tables
        self._tables = dict(self._base)
        self.feature_level = base.feature_level
        self.is_writing = self._has_copies = False

    def of[Table](self, table_class: type[Table]) -> Table:
        """Return the table of a class; a copy once it was asked for while ``is_writing``."""
        if self.is_writing and self._tables[table_class] is self._base[table_class]:
            self._tables[table_class] = _copy_of(self._base[table_class])
            self._has_copies = True
        return self._tables[table_class]  # type: ignore[return-value]  # each is stored under its class

    def drop_copies(self) -> None:
        """Return to the tables of the state."""
        if self._has_copies:
            self._tables.update(self._base)
        self.is_writing = self._has_copies = False


def _copy_of(table: StateTable) -> StateTable:
    if hasattr(table, "__copy__"):
        return copy(table)
    loaded = type(table)()
    for record in table.records():
        loaded.load(record)
    return loaded
