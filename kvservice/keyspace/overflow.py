"""Lets a node apply and load more long strings than fit into its memory, provided they are mostly padding.

Guarantees: nothing happens below the bound, and the replicated state is unaffected (keyspace/sparse_string).
Leaves to the caller: setting the bound (dispatch/leader/admitted_writes), and passing the written or loaded keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.sparse_string import SparseString

NO_BOUND: Final = 1 << 62


class Overflow:
    """The memory bound of one machine, above which long strings are stored as sparse strings."""

    def __init__(self, databases: Sequence[Database]) -> None:
        self._databases = databases
        self.bound_bytes = NO_BOUND

    @property
    def is_reached(self) -> bool:
        """Whether the keys take more than the bound."""
        return sum([db.bytes_used for db in self._databases]) > self.bound_bytes

    @staticmethod
    def shrink(db: Database, keys: Iterable[bytes]) -> None:
        """Convert the strings at ``keys`` to sparse strings where that saves memory."""
        for key in keys:
            value = db.peek(key)
            if type(value) is bytearray and (sparse := SparseString.of(value)) is not None:
                db.exchange(key, sparse)
