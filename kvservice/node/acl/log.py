"""What users were refused, for ACL LOG: the newest first, those that are alike as one.

Reference: redis/src/acl.c, addACLLogEntry.
"""

from __future__ import annotations

from collections import Counter
from time import time
from typing import Final

ENTRIES_MAX: Final = 128
ALIKE_SECONDS: Final = 60.0
"""Within it, the same thing refused again is counted and not noted anew."""
AUTH: Final = "auth"


class Refused:
    """One entry."""

    __slots__ = ("client", "context", "count", "created_s", "last_s", "name", "number", "reason", "user")

    def __init__(self, number: int, reason: str, context: str, name: bytes, user: bytes) -> None:
        self.number = number
        self.reason = reason
        """What was missing: the right to a command, key or channel, or a password (auth)."""
        self.context = context
        """toplevel, multi or lua."""
        self.name = name
        self.user = user
        self.count = 0
        self.created_s = self.last_s = time()
        self.client = ""
        """The line of CLIENT LIST about who was refused last."""

    def is_like(self, reason: str, context: str, name: bytes, user: bytes) -> bool:
        """Tell whether the same was refused, not long ago."""
        same = (self.reason, self.context, self.name, self.user) == (reason, context, name, user)
        return same and time() - self.last_s <= ALIKE_SECONDS


class AccessLog:
    """Those of one node since its start."""

    def __init__(self) -> None:
        self.entries: list[Refused] = []
        self.counts: Counter[str] = Counter()
        """How often each reason was given."""
        self._numbers = 0

    def note(self, reason: str, context: str, name: bytes, user: bytes, client: str) -> None:
        """Note that a user was refused."""
        self.counts[reason] += 1
        found = next((entry for entry in self.entries if entry.is_like(reason, context, name, user)), None)
        if found is None:
            found = Refused(self._numbers, reason, context, name, user)
            self._numbers += 1
        else:
            self.entries.remove(found)
        found.count += 1
        found.last_s = time()
        found.client = client
        self.entries.insert(0, found)
        del self.entries[ENTRIES_MAX:]
