"""What keeps a retry from running twice when its request id is no longer among the answers (tables/request_ids).

A retry says how long ago its first attempt was sent. If its id is unknown, it may run only if no id has been forgotten
that was answered since then, so the table has the time of the newest forgotten id. A first attempt has no age, and may
arrive after its own retry. The ids that a retry has run under are therefore kept here, until RETRIED_MAX later retries
have run.

In the log, a retry's id has a head: MARK, the age, and the log's time of the first attempt as the receiving node has
computed it. The earlier of the two results counts. The age holds if that node's clock is wrong, and the time holds
however long the command has waited on its way from that node into the log.

Guarantees: every node decides alike. The table is empty below feature level 8.
Leaves to the caller: adding the time that a retry may have spent in the network to its age (grpc/request_ids).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Container, Iterable
from itertools import chain
from struct import Struct
from typing import Final

import google_crc32c

from kvservice.state_machine.tables.registry import Record, TableFormat, register

RETRIED_MAX: Final = 50_000
"""About 8 MiB. A failover makes each client retry what it has in flight, which is a few thousand writes in all."""
IDS_A_RECORD: Final = 500
MARK: Final = b"\xfe(retry)"
"""No id of a client begins with it, because it is not UTF-8."""
AGE_MS_MAX: Final = 1 << 60

_TIMES: Final = Struct(">qq")
_HEAD_BYTES: Final = len(MARK) + _TIMES.size


def as_retry(request_id: bytes, age_ms: int, now_ms: int) -> bytes:
    """Return the id for the log of a request whose first attempt was sent at most ``age_ms`` before ``now_ms``."""
    age_ms = min(age_ms, AGE_MS_MAX)
    return MARK + _TIMES.pack(age_ms, now_ms - age_ms) + request_id


def is_retry(logged_id: bytes) -> bool:
    """Return whether an id in the log is that of a retry."""
    return logged_id[: len(MARK)] == MARK


def without_age(logged_id: bytes) -> bytes:
    """Return the id that all attempts of a request share."""
    return bytes(logged_id[_HEAD_BYTES:]) if is_retry(logged_id) else logged_id


def as_checked(logged_id: bytes) -> bytes:
    """Return the id for a retry that has passed the check of its age, and runs later."""
    return as_retry(without_age(logged_id), -AGE_MS_MAX, 0) if is_retry(logged_id) else logged_id


class RetryTable:
    """The time of the newest forgotten request id, and the ids of the last retries that have run."""

    def __init__(self) -> None:
        self.forgotten_ms = 0
        """No forgotten request was answered later than this; 0 if none is forgotten."""
        self.slots: OrderedDict[bytes, int] = OrderedDict()
        """The slot of each retried id, oldest first."""
        self._ids_digest = 0

    def note_forgotten(self, stamp_ms: int) -> None:
        """Record that a request which was answered at this time is forgotten."""
        self.forgotten_ms = max(self.forgotten_ms, stamp_ms)

    def may_have_forgotten(self, logged_id: bytes, stamp_ms: int) -> bool:
        """Return whether this is a retry whose first attempt may be among the forgotten requests."""
        if not (self.forgotten_ms and is_retry(logged_id)):
            return False
        age_ms, first_ms = _TIMES.unpack_from(logged_id, len(MARK))
        return bool(min(first_ms, stamp_ms - age_ms) <= self.forgotten_ms)

    def note_retried(self, request_id: bytes, slot: int) -> None:
        """Record that a retry has run, so that its first attempt may still be on its way."""
        if request_id in self.slots:
            return
        self.slots[request_id] = slot
        self._ids_digest += _checksum(request_id, slot)
        if len(self.slots) > RETRIED_MAX:
            self._ids_digest -= _checksum(*self.slots.popitem(last=False))

    def retried_in(self, slots: Container[int]) -> list[tuple[bytes, int]]:
        """Return the retried ids of some slots, each with its slot."""
        return [each for each in self.slots.items() if each[1] in slots]

    def set_back(self, _by_ms: int, to_ms: int) -> None:
        """Count the forgotten requests as answered by ``to_ms``, or every retry would be refused."""
        self.forgotten_ms = min(self.forgotten_ms, to_ms)

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return self.forgotten_ms + self._ids_digest

    def records(self) -> Iterable[Record]:
        """Return the time, and then the ids in pieces."""
        ids, slots = [*self.slots], [*self.slots.values()]
        pieces = (
            [ids[at : at + IDS_A_RECORD], slots[at : at + IDS_A_RECORD]] for at in range(0, len(ids), IDS_A_RECORD)
        )
        return chain([self.forgotten_ms] if self.forgotten_ms else [], pieces)

    def load(self, record: Record) -> None:
        """Load a record of a snapshot."""
        match record:
            case int(forgotten_ms):
                self.forgotten_ms = forgotten_ms
            case [list(ids), list(slots)]:
                for request_id, slot in zip(ids, slots, strict=True):
                    self.note_retried(request_id, slot)
            case _:
                raise ValueError("invalid record of the retries")

    def take(self, other: RetryTable) -> None:
        """Replace the content with that of another table."""
        self.forgotten_ms, self.slots, self._ids_digest = other.forgotten_ms, other.slots, other._ids_digest


def _checksum(request_id: bytes, slot: int) -> int:
    return int(google_crc32c.value(b"%d:%b" % (slot, request_id)))


register(RetryTable, TableFormat("retries", 33, level=8))
