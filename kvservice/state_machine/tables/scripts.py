"""The script cache of EVALSHA. It is replicated, so it survives a restart and a failover.

SCRIPT LOAD keeps a script until SCRIPT FLUSH. EVAL caches its script too, but only the ``PASSING_MAX`` most recently
used are kept, because programs that generate a new script for each call would fill the memory.

Logging every use would turn each EVALSHA into a write. So a use is logged, which moves the script to the end of the
order, only if ``RECENT_MAX`` other scripts were logged since. The table holds that many extra scripts to compensate.
Below feature level 3, scripts are ordered by their first use.

Guarantees: the same calls give the same content, order and digest on every node.
"""

from __future__ import annotations

from collections.abc import Container
from hashlib import sha1
from typing import Final, NamedTuple

import google_crc32c

from kvservice.state_machine.behaviour_levels import SCRIPTS_ARE_ORDERED_BY_USE
from kvservice.state_machine.tables.registry import Record, TableFormat, register

PASSING_MAX: Final = 500
RECENT_MAX: Final = 100


class Script(NamedTuple):
    """A cached script."""

    source: bytes
    is_lasting: bool
    """Whether it came from SCRIPT LOAD, and so is never evicted."""

    @property
    def digest(self) -> int:
        """A checksum of all fields."""
        return int(google_crc32c.value(b"%d" % self.is_lasting + self.source))


def script_digest(source: bytes) -> bytes:
    """Return the name that EVALSHA knows a script by."""
    return sha1(source, usedforsecurity=False).hexdigest().encode()


class Scripts:
    """Scripts by digest, the oldest first."""

    def __init__(self) -> None:
        self._scripts: dict[bytes, Script] = {}
        self._passing: dict[bytes, int] = {}
        """The digests of the evictable scripts, oldest first, each with its sequence number."""
        self._last_number = self._last_new_number = 0
        """The sequence numbers of the last logged script and of the last new one.

        They are not in snapshots and differ between nodes. They only help the leader decide what to log.
        """
        self.digest = 0

    def __len__(self) -> int:
        return len(self._scripts)

    def __copy__(self) -> Scripts:
        new = Scripts()
        new.take(self)
        new._scripts, new._passing = self._scripts.copy(), self._passing.copy()
        return new

    @property
    def bytes_used(self) -> int:
        """Bytes of all sources."""
        return sum(len(script.source) for script in self._scripts.values())

    def find(self, digest: bytes) -> bytes | None:
        """Return the source of a script, by its digest in any letter case."""
        script = self._scripts.get(digest.lower())
        return None if script is None else script.source

    def needs_keeping(self, digest: bytes) -> bool:
        """Return whether the use of a script must be logged, because it is unknown or was logged long ago. Hot path."""
        number = self._passing.get(digest)
        if number is None:
            return digest not in self._scripts
        # Only new scripts cause evictions. Without any, many scripts in use would keep logging each other forever.
        return number < self._last_new_number and self._last_number - number >= RECENT_MAX

    def keep(self, source: bytes, is_lasting: bool, level: int) -> None:
        """Cache a script as the most recently used one."""
        digest = script_digest(source)
        known, is_by_use = self._scripts.get(digest), level >= SCRIPTS_ARE_ORDERED_BY_USE
        if known is not None and (known.is_lasting or not (is_lasting or is_by_use)):
            return
        self._drop(digest)
        script = self._scripts[digest] = Script(source, is_lasting)
        self.digest += script.digest
        if is_lasting:
            return
        self._passing[digest] = self._last_number = self._last_number + 1
        if known is None:
            self._last_new_number = self._last_number
        if len(self._passing) > PASSING_MAX + (RECENT_MAX if is_by_use else 0):
            self._drop(next(iter(self._passing)))

    def _drop(self, digest: bytes) -> None:
        script = self._scripts.pop(digest, None)
        self._passing.pop(digest, None)
        if script is not None:
            self.digest -= script.digest

    def clear(self) -> None:
        """Remove all scripts."""
        self._scripts = {}
        self._passing = {}
        self.digest = 0

    def records(self) -> list[Record]:
        """Return all scripts, oldest first."""
        return self.records_except(())

    def records_except(self, digests: Container[bytes]) -> list[Record]:
        """Return the scripts that have none of some digests, oldest first."""
        return [(script.source, script.is_lasting) for name, script in self._scripts.items() if name not in digests]

    def digests(self) -> list[bytes]:
        """Return the digests of all scripts."""
        return [*self._scripts]

    def load(self, record: Record) -> None:
        """Add a script of a snapshot."""
        source, is_lasting = record
        if type(source) is not bytes or type(is_lasting) is not bool:
            raise ValueError("a script record must have a source and a flag")
        self.keep(source, is_lasting, SCRIPTS_ARE_ORDERED_BY_USE)

    def take(self, other: Scripts) -> None:
        """Replace the content with that of another table."""
        self._scripts, self._passing, self.digest = other._scripts, other._passing, other.digest
        self._last_number, self._last_new_number = other._last_number, other._last_new_number


register(Scripts, TableFormat("scripts", 3, level=2))
