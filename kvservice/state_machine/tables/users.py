"""The ACL rules of each user, as text. They are replicated state, so a change takes effect on all nodes.

The text is what ACL LIST shows after the name. Each node interprets it (node/acl/rules), so the state does not depend
on which commands a version knows.

Guarantees: passwords are stored only as hashes.
Leaves to the caller: validating the rules.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register
from replication.wiring import unconnected

Rules = dict[bytes, bytes]
"""Rules by user name."""
DEFAULT: Final = b"default"


def fingerprint(rules: Rules) -> bytes:
    """Return a hash of all users and their rules."""
    return sha256(b"".join(b"%b %b\n" % each for each in sorted(rules.items()))).hexdigest().encode()


class UserTable:
    """All users that were ever given rules."""

    def __init__(self) -> None:
        self.rules: Rules = {}
        """The default user is here only once it was changed."""
        self.revision = 0
        """Counts changes, so that a node can tell which of two copies is newer."""
        self.loaded = b""
        """Fingerprint of the users that were last loaded from a file."""
        self.required = b""
        """The default user's passwords from ``requirepass`` (node/acl/required); empty while each node uses its own."""
        self._digest = 0
        """The sum of the checksums of the users' records."""
        self.on_use: Callable[[bytes | None], None] = unconnected()
        """Called with the name of the user that has changed, or with None if any user may have."""

    def replace(self, name: bytes, before: bytes, rules: bytes) -> bool:
        """Replace a user's rules if they still equal ``before``; return whether they did. Empty rules delete the
        user."""
        if self.rules.get(name, b"") != before:
            return False
        if name in self.rules:
            self._digest -= checksum_of([name, before])
        if rules:
            self.rules[name] = rules
            self._digest += checksum_of([name, rules])
        else:
            self.rules.pop(name, None)
        self.revision += 1
        self.on_use(name)
        return True

    def replace_default(self, before: bytes, rules: bytes, required_before: bytes, required: bytes) -> bool:
        """Do what ``replace`` does, for the rules of the default user together with ``required``."""
        if (self.rules.get(DEFAULT, b""), self.required) != (before, required_before):
            return False
        self.required = required
        return self.replace(DEFAULT, before, rules)

    def replace_all(self, rules: Rules) -> None:
        """Replace all users with those of an ACL file."""
        self.rules, self.loaded = rules, fingerprint(rules)
        self._digest = sum([checksum_of([name, its_rules]) for name, its_rules in rules.items()])
        self.revision += 1
        self.on_use(None)

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return self._digest + (checksum_of(self._last_record()) if self.revision else 0)

    def records(self) -> list[Record]:
        """Return one record for each user, then the revision: a table that is half loaded counts as old."""
        users: list[Record] = [[name, rules] for name, rules in self.rules.items()]
        return [*users, self._last_record()] if self.revision else users

    def _last_record(self) -> Record:
        # Below feature level 8 there is no third element, which older versions could not read.
        return [self.revision, self.loaded, self.required] if self.required else [self.revision, self.loaded]

    def load(self, record: Record) -> None:
        """Add a record of a snapshot."""
        match record:
            case [bytes(name), bytes(rules)] if rules and name not in self.rules:
                self.rules[name] = rules
                self._digest += checksum_of([name, rules])
            case [int(revision), bytes(loaded)] if revision > 0:
                self.revision, self.loaded = revision, loaded
                self.on_use(None)
            case [int(revision), bytes(loaded), bytes(required)] if required:
                self.required = required
                self.load([revision, loaded])
            case _:
                raise ValueError("no user")

    def take(self, other: UserTable) -> None:
        """Replace the content with that of another table."""
        self.rules, self.revision, self.loaded = other.rules, other.revision, other.loaded
        self.required, self._digest = other.required, other._digest
        self.on_use(None)


register(UserTable, TableFormat("users", 10, level=2))
