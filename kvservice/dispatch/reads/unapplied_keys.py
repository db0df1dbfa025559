"""Finds the keys that the entries between a follower's applied state and the end of its log may change.

Any other key has the same value at all of these indexes, so a follower that knows the commit index to be among them may
answer a read of it (``CommandSpec.depends_only_on_keys``). Each command says what it changes (``changed_keys``). Keys
are compared by name, in all databases, because a hash tag puts a whole application into one slot.

A blocked command runs again only when an entry reports one of the keys that it waits for. That is also so if time alone
makes it ready (REDAN.UNWAIT.DUE), and a timeout changes no key. It may then change all of its keys, such as BLMOVE's
destination, and so wake further clients. A wait that an unapplied entry begins names these keys itself.

Guarantees: the result includes every key that applying any prefix of these entries changes. What is not known, or would
take long to find, counts as a change of every key.
Leaves to the caller: keys and hash fields that expire by the timestamps of these entries.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.origins import end_of_origin_header
from kvservice.state_machine.machine import Machine
from replication.core.log import RaftLog
from replication.core.messages import COMMANDS, NOOP, Entry

ENTRIES_MAX: Final = 32
BYTES_MAX: Final = 256 * 1024
"""With more unapplied entries or payload, finding the keys would cost more than asking the leader."""
WAITS_MAX: Final = 200
"""Likewise for the lookups of awaited keys, and for the blocked clients that the entries may wake."""


class UnappliedKeys:
    """The keys that the unapplied entries of one node may change."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._position = (-1, -1, -1)
        """The applied index, and the index and term of the last entry, for which ``_keys`` holds."""
        self._keys: set[bytes] | None = None
        self._of_entries: dict[tuple[int, int], list[bytes] | None] = {}
        """By term and index, so that each entry is parsed once."""
        self._of_wait = lru_cache(WAITS_MAX)(lambda command: machine.table.changed_keys([command]))
        """Workers block with the same command again and again, and parsing an XREADGROUP takes about 4 µs."""

    def find(self, log: RaftLog) -> set[bytes] | None:
        """Return the keys, or None for every key. The caller must not change the set. Hot path."""
        machine = self._machine
        # The log counts entries as applied before the state machine has them.
        position = machine.index, log.last_index, log.last_term
        if position != self._position:
            if machine.is_paused or machine.context.applying:
                return None  # The entry at ``machine.index`` is half applied.
            self._position, self._keys = position, self._collect(log)
        return self._keys

    def _collect(self, log: RaftLog) -> set[bytes] | None:
        start = self._machine.index + 1 - log.memory_first
        if start < 0 or not 0 <= len(log.entries) - start <= ENTRIES_MAX:
            return None
        entries = log.entries[start:]
        if sum([len(entry.payload) for entry in entries]) > BYTES_MAX:
            return None
        known, self._of_entries = self._of_entries, {}
        keys: set[bytes] = set()
        for entry in entries:
            name = entry.term, entry.index
            found = self._of_entries[name] = known[name] if name in known else self._of_entry(entry)
            if found is None:
                return None
            keys.update(found)
        return self.with_woken(keys)

    def _of_entry(self, entry: Entry) -> list[bytes] | None:
        if entry.kind != COMMANDS:
            return [] if entry.kind == NOOP else None
        commands = entry.payload[end_of_origin_header(entry.payload) :]
        return self._machine.table.changed_keys(decode_commands(commands)) if commands else []

    def with_woken(self, keys: set[bytes]) -> set[bytes] | None:
        """Add the keys of the blocked commands that a change of ``keys`` may wake, directly or through others."""
        waits = self._machine.ready_keys.waits
        databases = len(self._machine.databases)
        added = keys
        woken = 0
        while added and waits.key_count:
            if min(waits.key_count, len(added) * databases) > WAITS_MAX:
                return None
            queues = waits.queues_of(added, databases)
            woken += sum(map(len, queues))
            if woken > WAITS_MAX:
                return None
            added = set()
            for command in {tuple(wait.command) for queue in queues for wait in queue}:
                if (found := self._of_wait(command)) is None:
                    return None
                added.update(found)
            added -= keys
            keys |= added
        return keys
