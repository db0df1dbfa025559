"""The ACL rules of each user, as text. They are replicated state, so a change takes effect on all nodes.

The text is what ACL LIST shows after the name. Each node interprets it (node/acl/rules), so the state does not depend
on which commands a version knows.

Guarantees: passwords are stored only as hashes.
Leaves to the caller: validating the rules.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

import google_crc32c

from kvservice.state_machine.tables.registry import Record, TableFormat, register

Rules = dict[bytes, bytes]
"""Rules by user name."""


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
        self.on_use: Callable[[], None] = lambda: None
        """Called when a user has changed."""

    def replace(self, name: bytes, before: bytes, rules: bytes) -> bool:
        """Replace a user's rules if they still equal ``before``; return whether they did. Empty rules delete the
        user."""
        if self.rules.get(name, b"") != before:
            return False
        if rules:
            self.rules[name] = rules
        else:
            self.rules.pop(name, None)
        self.revision += 1
        self.on_use()
        return True

    def replace_all(self, rules: Rules) -> None:
        """Replace all users with those of an ACL file."""
        self.rules, self.loaded = rules, fingerprint(rules)
        self.revision += 1
        self.on_use()

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return sum([int(google_crc32c.value(repr(record).encode())) for record in self.records()])

    def records(self) -> list[Record]:
        """Return one record for each user, then the revision: a table that is half loaded counts as old."""
        users: list[Record] = [[name, rules] for name, rules in self.rules.items()]
        return [*users, [self.revision, self.loaded]] if self.revision else users

    def load(self, record: Record) -> None:
        """Add a record of a snapshot."""
        match record:
            case [bytes(name), bytes(rules)] if rules and name not in self.rules:
                self.rules[name] = rules
            case [int(revision), bytes(loaded)] if revision > 0:
                self.revision, self.loaded = revision, loaded
            case _:
                raise ValueError("no user")
        self.on_use()

    def take(self, other: UserTable) -> None:
        """Replace the content with that of another table."""
        self.rules, self.revision, self.loaded = other.rules, other.revision, other.loaded
        self.on_use()


register(UserTable, TableFormat("users", 10, level=2))
