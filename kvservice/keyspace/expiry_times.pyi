"""The expiry times of one slot."""

from collections.abc import Iterable, Iterator
from typing import Final, TypeVar, overload

NEVER_MS: Final[int]
NO_TIME: Final[int]
_Default = TypeVar("_Default")

class ExpiryTimes:
    """Maps keys to times in ms, and finds the earliest ones without a search of all keys.

    Setting the time of a key that is there keeps the old key object. The order of the keys differs between nodes.
    """

    count: Final[int]
    def __len__(self) -> int: ...
    def __contains__(self, key: object) -> bool: ...
    def __getitem__(self, key: bytes) -> int: ...
    def __setitem__(self, key: bytes, time_ms: int) -> None: ...
    def __iter__(self) -> Iterator[bytes]: ...
    def __reversed__(self) -> Iterator[bytes]: ...
    @overload
    def get(self, key: bytes, /) -> int | None: ...
    @overload
    def get(self, key: bytes, default: _Default, /) -> int | _Default: ...
    @overload
    def pop(self, key: bytes, /) -> int: ...
    @overload
    def pop(self, key: bytes, default: _Default, /) -> int | _Default: ...
    def time_of(self, key: bytes) -> int:
        """Return the time of a key, or NO_TIME."""

    def set_time(self, key: bytes, time_ms: int) -> None:
        """Set the time of a key."""

    def discard(self, key: bytes) -> None:
        """Remove a key if it is there."""

    def keys(self) -> Iterator[bytes]:
        """Iterate over the keys. If the table changes meanwhile, some may be missed or repeated."""

    def values(self) -> Iterator[int]:
        """Iterate over the times, in the order of the keys."""

    def items(self) -> Iterator[tuple[bytes, int]]:
        """Iterate over the keys with their times."""

    def load(self, keys: Iterable[bytes], times: list[int | None]) -> None:
        """Set the time of each key, except where it is None."""

    def copy(self) -> ExpiryTimes:
        """Return a copy, which is smaller if most entries are free."""

    def free(self, keys: int) -> None:
        """Free some keys of a dropped table, of which only ``len`` may be used afterwards."""

    def earliest_ms(self) -> int:
        """Return the earliest time; NEVER_MS if there is no key."""

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Return up to ``limit`` keys that have expired by ``now_ms``."""

    def count_due(self, now_ms: int) -> int:
        """Return how many keys have expired by ``now_ms``."""
