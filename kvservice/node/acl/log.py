"""The entries of ACL LOG: denied commands and failed logins, the newest first, with repetitions merged.

Reference: redis/src/acl.c, addACLLogEntry.
"""

from __future__ import annotations

from collections import Counter, deque
from itertools import islice
from time import time
from typing import Final

from kvservice.settings.config import Config

SEARCHED_MAX: Final = 10
"""A denial is merged only with one of the newest entries, as in Redis."""
ALIKE_SECONDS: Final = 60.0
"""The same denial within this time raises the count of its entry and adds no new one."""
AUTH: Final = "auth"
CERTIFICATE: Final = "tls-cert"


class Refused:
    """One entry."""

    __slots__ = ("client", "context", "count", "created_s", "last_s", "name", "number", "reason", "user")

    def __init__(self, number: int, reason: str, context: str, name: bytes, user: bytes) -> None:
        self.number = number
        self.reason = reason
        """What was denied: command, key, channel, auth for a wrong password, or tls-cert for an unknown name."""
        self.context = context
        """toplevel, multi or lua."""
        self.name = name
        self.user = user
        self.count = 0
        self.created_s = self.last_s = time()
        self.client = ""
        """The CLIENT LIST line of the client that was denied last."""

    def is_like(self, reason: str, context: str, name: bytes, user: bytes) -> bool:
        """Return whether this is a recent entry for the same denial."""
        same = (self.reason, self.context, self.name, self.user) == (reason, context, name, user)
        return same and time() - self.last_s <= ALIKE_SECONDS


class AccessLog:
    """The denials of one node since it started."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self.entries: deque[Refused] = deque()
        self.counts: Counter[str] = Counter()
        """The number of denials for each reason."""
        self._numbers = 0

    def note(self, reason: str, context: str, name: bytes, user: bytes, client: str) -> None:
        """Record a denial."""
        self.counts[reason] += 1
        newest = islice(self.entries, SEARCHED_MAX)
        found = next((entry for entry in newest if entry.is_like(reason, context, name, user)), None)
        if found is None:
            found = Refused(self._numbers, reason, context, name, user)
            self._numbers += 1
        else:
            self.entries.remove(found)
        found.count += 1
        found.last_s = time()
        found.client = client
        self.entries.appendleft(found)
        while len(self.entries) > self._config.acllog_max_len:
            self.entries.pop()
