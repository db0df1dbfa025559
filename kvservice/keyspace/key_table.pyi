"""The keys of one database, each with its value and expiry time.

A *span* is a range of places, from ``first`` up to but not including ``end``. The methods know no clock: an expired key
is there until it is removed.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final, final

from kvservice.keyspace.values import Value

NO_TIME: Final[int]
"""Stands for no expiry time."""
PLACES: Final[int]
"""Every place is lower."""
SLOT_PLACES: Final[int]
"""The places of a slot begin at a multiple of this, and are ordered by the upper 22 bits of the keys' CRC-32."""
BUCKET_KEYS_MAX: int
CHILDREN_MAX: int
"""A new table takes these two limits. Tests and the simulator lower them, so that few keys make a deep tree."""

@final
class KeyTable:
    """Maps keys to values and expiry times."""

    @property
    def expiry_count(self) -> int:
        """How many keys have an expiry time."""

    @property
    def branch_bytes(self) -> int:
        """The memory of the tree above the buckets."""

    def __len__(self) -> int: ...
    def __contains__(self, key: bytes) -> bool: ...
    def __getitem__(self, key: bytes) -> Value: ...
    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the keys. If the table changes meanwhile, each key that stays in it still comes once."""

    def get(self, key: bytes) -> Value | None:
        """Return the value of a key, or None."""

    def object_at(self, key: bytes) -> Value | None:
        """Like ``get``, but None for a short string or an integer, which saves making it."""

    def cost_at(self, key: bytes) -> int:
        """Return ``cost_of`` the value of a key, or -1."""

    def time_of(self, key: bytes) -> int:
        """Return the expiry time of a key, or NO_TIME."""

    def slot_of(self, key: bytes) -> int:
        """Return the slot of a key, at no cost if it was looked up last."""

    def place_of(self, key: bytes) -> int:
        """Return the place of a key, whether or not it is stored."""

    def put(self, key: bytes, value: Value) -> None:
        """Insert a key, or replace its value and keep its expiry time."""

    def set_time(self, key: bytes, expiry_ms: int) -> None:
        """Set the expiry time of a key, or remove it with NO_TIME. Raise KeyError."""

    def remove(self, key: bytes) -> None:
        """Remove a key. Raise KeyError."""

    def prefetch_keys(self, keys: Sequence[bytes], first: int, step: int) -> None:
        """Load the first 64 of ``keys[first::step]``, with their values, into the processor's cache."""

    def count_in_slot(self, slot: int, expiring: bool = False) -> int:
        """Return how many keys a slot has, or how many with an expiry time."""

    def next_slot(self, slot: int) -> int:
        """Return the first slot from this one on that has a key; SLOTS if there is none."""

    def advance(self, first: int, end: int, keys: int, due_ms: int = ...) -> int:
        """Return where a span from ``first`` has about so many keys, in at least one bucket; at most ``end``.

        Keys that have expired by ``due_ms`` do not count.
        """

    def spans(self, first: int = 0, end: int = ...) -> Iterator[tuple[int, int]]:
        """Yield the parts of a span that the buckets have, each within one slot. The table may change meanwhile."""

    def keys_in(self, first: int, end: int) -> list[bytes]:
        """Return the keys of a span."""

    def entries_in(
        self, first: int, end: int, others: list[Any] | None = None, due_ms: int = ...
    ) -> tuple[dict[bytes, Value], list[int | None] | None]:
        """Return the values of a span by key, and their expiry times in that order unless no key has one.

        With ``others``, return only short keys with short strings or integers. Of each other key, append the name, the
        value and the expiry time or None to that list. Keys that have expired by ``due_ms`` are left out.
        """

    def key_at(self, rank: int, expiring: bool = False) -> bytes:
        """Return the key of a rank among all keys, or among those with an expiry time. Raise IndexError."""

    def keys_around(self, rank: int, expiring: bool = False) -> list[bytes]:
        """Return the keys in the bucket of ``key_at``: all, or those with an expiry time."""

    def load(self, values: dict[bytes, Value], times: list[int | None] | None) -> None:
        """Insert new keys of one slot, as ``entries_in`` returns them. Raise ValueError if one is stored already."""

    def free(self, keys: int) -> list[Value]:
        """Remove about so many keys, in whole buckets; return those of their values that ``object_at`` would."""

    def earliest_ms(self) -> int | None:
        """Return the earliest expiry time, or None. After many removals or renewals it may be a lower bound."""

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys that have expired by ``now_ms``, from the buckets with the earliest ones.

        The work is bounded, so there can be none although ``earliest_ms`` has passed; in that case, call again.
        """

    def count_due_in_slot(self, slot: int, now_ms: int) -> int:
        """Return how many keys of a slot have expired by ``now_ms``."""

    def estimate_due(self, now_ms: int) -> int:
        """Return how many keys have expired by ``now_ms``. If many buckets have some, it is taken from a sample."""

    def depth(self) -> int:
        """Return how many branches lie above the deepest bucket: 3 while no slot has more than one."""

    def check_invariants(self) -> None:
        """Raise AssertionError if the table is inconsistent. It reads every key."""

@final
class Walk:
    """Hands out each place of a table once, in spans, so that the caller can read the keys of one moment.

    The caller calls ``take_around`` before a key changes, and reads each span at once. The keys of the places that are
    not handed out yet are then still as they were.
    """

    def __init__(self, table: KeyTable) -> None: ...
    @property
    def table(self) -> KeyTable: ...
    @property
    def is_done(self) -> bool:
        """Whether all places have been handed out."""

    def is_done_with(self, slot: int) -> bool:
        """Return whether all places of a slot have been handed out."""

    def take_around(self, key: bytes) -> tuple[int, int] | None:
        """Return a span with the place of a key and at most one bucket; None if that place is handed out already."""

    def take_next(self, keys: int) -> tuple[int, int]:
        """Return the lowest span that is left, with about so many keys and at least one bucket if there is one."""
