"""`redan import --dry-run`: lists the keys that an import would add or replace now.

Guarantees: the cluster is only read, and no value is printed.
Leaves to the import: the limits on the sizes of keys and values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from time import time_ns
from typing import Final

from kvservice.commands.scripting.shebang import library_name
from kvservice.errors import RequestError
from kvservice.migration.command_reader import Write
from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import BATCH_KEYS, Keys, Library, Part, Piece, Refusal
from kvservice.migration.selection import HAS_COMMANDS
from kvservice.migration.target import Target
from kvservice.rdb import expiring_hashes
from kvservice.rdb.file import head_at, keys_in
from kvservice.rdb.strings import BadPayload

NAME_BYTES_MAX: Final = 512 * 1024
"""Of the keys that are looked up together."""


class DryRun:
    """The counts of one dry run. Its methods raise MigrationError and RedanError."""

    def __init__(
        self, target_of: Callable[[bytes], Target], databases: int, display: Display, *, replaces: bool
    ) -> None:
        self._target_of = target_of
        self._databases = databases
        self._display = display
        self._replaces = replaces
        self._pending: dict[tuple[Target, int], list[bytes]] = {}
        self._pending_keys = self._pending_bytes = 0
        self.added = self.existing = self.expired = self.refused = 0

    def list_changes(self, parts: Iterable[Part | list[Write]]) -> None:
        """List what the parts would change, and print the last line."""
        is_live = False
        for part in parts:
            match part:
                case Keys():
                    # With these limits no value is decoded.
                    for expiry_ms, key, body in keys_in(part.records, part.key_count, -1, 0)[1]:
                        self._add(part.database, key, is_live=_is_live(expiry_ms, body))
                case Piece():
                    (expiry_ms, kind, _key), at = head_at(part.record, 0)
                    is_live = (is_live and not part.is_first) or _is_live(expiry_ms, bytes((kind,)) + part.record[at:])
                    if part.is_last:
                        self._add(part.database, part.key, is_live=is_live)
                case Library():
                    self._library(part)
                case Refusal():
                    self._refuse(part)
                case _:
                    raise MigrationError(HAS_COMMANDS)
        self._look_up()
        existing = "to replace" if self._replaces else "to keep because they exist (--replace overwrites them)"
        self._display.say(
            f"nothing was changed; keys to add: {self.added:,}, {existing}: {self.existing:,}, already expired: "
            f"{self.expired:,}, cannot be imported: {self.refused:,}"
        )

    def _refuse(self, refusal: Refusal) -> None:
        self.refused += 1
        self._display.refusal(refusal)

    def _library(self, library: Library) -> None:
        try:
            name = library_name(library.source)
        except RequestError as error:
            self._refuse(Refusal(None, b"", error.text))
        else:
            unless = "" if self._replaces else ", unless it exists"
            self._display.refusal(Refusal(None, name, f"a library that would be loaded{unless}"))

    def _add(self, database: int, key: bytes, *, is_live: bool) -> None:
        if not is_live:
            self.expired += 1
        elif database >= self._databases:
            self._refuse(Refusal(database, key, f"the cluster has only {self._databases} databases"))
        else:
            self._pending.setdefault((self._target_of(key), database), []).append(key)
            self._pending_keys += 1
            self._pending_bytes += len(key)
            if self._pending_keys >= BATCH_KEYS or self._pending_bytes >= NAME_BYTES_MAX:
                self._look_up()

    def _look_up(self) -> None:
        for (target, database), keys in self._pending.items():
            for key, exists in zip(keys, target.existing(database, keys), strict=True):
                self.existing += exists
                self.added += not exists
                if self._replaces or not exists:
                    self._display.refusal(Refusal(database, key, "would be replaced" if exists else "would be added"))
        self._pending, self._pending_keys, self._pending_bytes = {}, 0, 0


def _is_live(expiry_ms: int | None, body: bytes) -> bool:
    """Return whether anything of a value has not expired yet."""
    now_ms = time_ns() // 1_000_000
    if expiry_ms is not None and expiry_ms <= now_ms:
        return False
    with suppress(BadPayload):
        if body[0] in expiring_hashes.TYPES:
            return not all(0 < field[2] <= now_ms for fields in expiring_hashes.fields_of(body) for field in fields)
    return True
