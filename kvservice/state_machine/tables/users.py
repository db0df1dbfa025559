"""Who may do what: the rules of each user, as text. A part of the state, so that every node agrees at once.

The text is what ACL LIST shows behind the name. What it means is for the nodes to know (node/acl/rules): a
newer version may know more commands, and the state does not depend on that.

Guarantees: passwords are here only as digests.
Leaves to the caller: that a text is one of rules.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

import google_crc32c

from kvservice.state_machine.tables.registry import Form, Record, register

Rules = dict[bytes, bytes]
"""By the name of the user."""


def fingerprint(rules: Rules) -> bytes:
    """Return a short text that only the same users with the same rules have."""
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
        """Told when any have changed."""

    def replace(self, name: bytes, before: bytes, rules: bytes) -> bool:
        """Give a user other rules, none to remove it, if it still has those from before; tell whether it had."""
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
        """Hold the users of a file, and no others."""
        self.rules, self.loaded = rules, fingerprint(rules)
        self.revision += 1
        self.on_use()

    @property
    def digest(self) -> int:
        """A number that differs when the content differs."""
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
        """Hold what another table holds."""
        self.rules, self.revision, self.loaded = other.rules, other.revision, other.loaded
        self.on_use()


register(UserTable, Form("users", 10, level=2))
