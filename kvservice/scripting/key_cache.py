"""Keys that the process of the scripts has for itself, so that it runs most of their commands without asking the node.

A batch of scripts then costs one message each way, and not two for each command. The node sends what the declared keys
hold; commands change them here; the node gets the writes and runs them again on its own keys, which are the same.

Guarantees: a command that runs here answers as it would there. Those that need anything but their own keys (chance,
other databases, keys that they find by themselves) are left to the node, as are large values.
Leaves to the caller: whether a client may run a command; telling the writes before the node runs a command, and
whenever keys are forgotten. So no write that the node has not run is about a key that it is asked for.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from importlib import import_module
from typing import Final, NoReturn

from kvservice.errors import RequestError
from kvservice.keyspace.database import EMPTY_SLOT, NO_EXPIRY_TIMES, NO_VALUES, Clock, Database
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import VALUE_TYPES, VALUE_TYPES_BY_CODE
from kvservice.keyspace.values import Value, cost_of
from kvservice.protocol.table import CommandSpec, CommandTable
from kvservice.scripting.frames import State
from kvservice.state_machine.context import Context, RandomSource
from kvservice.state_machine.fork import NO_INDEX, to_read

VALUE_BYTES_MAX: Final = 4096
"""Above this a value takes longer to send than a command to ask for."""
_ABSENT: Final = -1
_LARGE: Final = -2


class Elsewhere(Exception):  # noqa: N818 - not an error: the node runs the command
    """A command needs what is not here."""


class NearDatabase(Database):
    """A database of known keys."""

    __slots__ = ("known",)

    def __init__(self, clock: Clock) -> None:
        super().__init__(0, clock)
        self.expiry = NO_INDEX
        self.values, self.expires = NO_VALUES.copy(), NO_EXPIRY_TIMES.copy()
        self.known: dict[bytes, int] = {}
        """Keys that the node has told of, also those that do not exist, with their slots."""

    def get(self, key: bytes) -> Value | None:
        """Return the value of a live key, or None; raises Elsewhere for one that may exist. Hot path."""
        slot = self.known.get(key)
        if slot is None:
            raise Elsewhere
        deadlines = self.expires[slot]
        if deadlines is not None and key in deadlines and deadlines[key] <= self.clock.now_ms:
            return None
        return self.values[slot].get(key)

    def index_large_slot(self, slot: int, key: bytes) -> None:
        """Do without an index: SCAN runs on the node."""


class _OtherDatabases(list[Database]):
    """Stands for all databases: a command that asks for them runs on the node."""

    def __len__(self) -> int:
        raise Elsewhere

    def __iter__(self) -> NoReturn:
        raise Elsewhere


class KeyCache:
    """The known keys of one database, and the commands that run on them."""

    def __init__(self, families: Iterable[str]) -> None:
        # families: the modules that have the rows of data commands.
        self._table = CommandTable(spec for family in families for spec in import_module(family).command.specs.values())
        self.specs = {name: spec for name, spec in self._table.by_name.items() if _runs_alone(spec)}
        """The commands that can run here once their keys are known."""
        self._clock = Clock()
        self._db = NearDatabase(self._clock)
        self.known = self._db.known
        self.context = Context(self._clock, [self._db], _no_chance)
        """What they run in. One that needs more than its keys raises Elsewhere, and may have changed these."""
        self.context.databases = _OtherDatabases()
        self._large: set[bytes] = set()

    def has(self, keys: Sequence[bytes]) -> bool:
        """Tell whether commands on these keys can run here."""
        return all(map(self.known.__contains__, keys))

    def unknown(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of the keys that the node has to tell of."""
        return [key for key in keys if key not in self.known and key not in self._large]

    def learn(self, states: Iterable[State]) -> None:
        """Take what the node tells of keys; hot. Nobody asks for the accounts of this database, so none are kept."""
        known, values, expires = self.known, self._db.values, self._db.expires
        for key, slot, code, frozen, deadline_ms in states:
            if code == _LARGE:
                self._large.add(key)
                continue
            known[key] = slot
            if code == _ABSENT:
                continue
            if values[slot] is EMPTY_SLOT:
                values[slot] = {}
            values[slot][key] = VALUE_TYPES_BY_CODE[code].thawed(frozen)
            if deadline_ms:
                deadlines = expires[slot] = expires[slot] or {}
                deadlines[key] = deadline_ms

    def forget(self) -> None:
        """Know nothing any more: the node's keys may be others."""
        values, expires = self._db.values, self._db.expires
        for slot in self.known.values():
            values[slot], expires[slot] = EMPTY_SLOT, None
        self._db.dropped.clear()
        self.known.clear()
        self._large.clear()

    def forget_what_changed(self, command: Sequence[bytes]) -> None:
        """Learn that the node has run a command."""
        try:
            spec = self._table.spec_for(command)
        except RequestError:
            # A command about the node, or one that the node has refused.
            self.forget()
            return
        if spec.is_write and not _shows_its_keys(spec):
            self.forget()
        elif spec.is_write:
            for key in self.known.keys() & spec.keys_of(command):
                self._db.delete(key)
                del self.known[key]

    def stand_at(self, now_ms: int) -> None:
        """Take the time of the tasks."""
        self._clock.now_ms = self._clock.stamp_ms = now_ms


def states_of(db: Database, keys: Iterable[bytes]) -> list[State]:
    """Return what keys hold in a database whose time stands still; hot."""
    values, expires, now_ms = to_read(db.values), to_read(db.expires), db.clock.now_ms
    states: list[State] = []
    for key in keys:
        slot = slot_of(key)
        value, deadlines = values[slot].get(key), expires[slot]
        deadline_ms = None if deadlines is None else deadlines.get(key)
        if value is None or (deadline_ms is not None and deadline_ms <= now_ms):
            states.append((key, slot, _ABSENT, None, 0))
        elif cost_of(value) > VALUE_BYTES_MAX:
            states.append((key, slot, _LARGE, None, 0))
        else:
            kind = VALUE_TYPES[type(value)]
            states.append((key, slot, kind.code, kind.frozen(value), deadline_ms or 0))
    return states


def _runs_alone(spec: CommandSpec) -> bool:
    """Tell whether the arguments of a command show all keys that it touches, and nothing else decides what it does."""
    return spec.takes_fast_path and spec.needs_leader and _shows_its_keys(spec) and spec.inside is None


def _shows_its_keys(spec: CommandSpec) -> bool:
    return spec.keys.first > 0 and spec.find_keys is None


def _no_chance(index: int) -> RandomSource:
    raise Elsewhere
