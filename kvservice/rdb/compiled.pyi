"""The loops of the RDB format. Readers raise ValueError, which their callers turn into BadPayload."""

from collections.abc import Callable

from kvservice.keyspace.database import Database
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.rdb.file import Key
from kvservice.rdb.footprint import Layout, Limits
from kvservice.structures import Collection

def encoded_strings(texts: list[bytes]) -> bytes:
    """Encode and concatenate strings."""

def encoded_scored(pairs: list[tuple[bytes, float]]) -> bytes:
    """Encode and concatenate pairs of string and score."""

def strings_at(body: bytes, position: int, count: int) -> tuple[list[bytes], int]:
    """Read ``count`` strings; return them and their end position."""

def scored_at(body: bytes, position: int, count: int) -> tuple[list[tuple[bytes, float]], int]:
    """Read ``count`` pairs of string and score; return them and their end position."""

def listpack_from(texts: list[bytes], first: int, bytes_max: int, count_max: int) -> tuple[bytes, int]:
    """Return a listpack of as many elements as Redis puts in a node of a list, and where the next one begins."""

def texts_of_listpack(packed: bytes) -> list[bytes]:
    """Return the elements of a listpack."""

def skip_keys(content: bytes, at: int, bytes_max: int, count_max: int) -> tuple[int, int, int]:
    """Skip whole keys of common types within the limits; return how many (maybe none), their expanded size and end."""

def read_keys(
    records: bytes, at: int, strings: list[Key], others: list[Key], count_max: int, key_bytes_max: int,
    value_bytes_max: int,
) -> int:  # fmt: skip
    """Append keys to the two lists of ``file.keys_in``; return the position of the first unusual or wrong record."""

def collection_of(body: bytes, thresholds: EncodingLimits, node_limits: tuple[int, int]) -> Collection | None:
    """Return the collection that a body holds; None for a format from before Redis 7.0, or a rare score."""

def stream_node(first_id: int, listpack: bytes) -> tuple[list[int], list[bytes], list[bytes], int, int, int] | None:
    """Return a node's ids, bodies, fields, last id, number of deleted entries and size; None if it is unusual."""

class Meter:
    """Estimates the memory for reading one payload (rdb/footprint). It raises nothing."""

    def __init__(self, content: bytes, limits: Limits) -> None: ...
    def of_value(self, layout: Layout) -> int:
        """Measure the value behind the type byte."""

    def of_records(self, layouts: dict[int, Layout]) -> int:
        """Measure the records of keys."""

class Storing:
    """Stores the keys of one command of an import in a database with no watchers or blocked clients."""

    def __init__(
        self, db: Database, thresholds: EncodingLimits, node_limits: tuple[int, int], key_bytes_max: int,
        replaces: bool, hold_ms: int, held_span_ms: int,
    ) -> None: ...  # fmt: skip
    def store(self, keys: list[Key], are_texts: bool, general: Callable[[int | None, bytes, bytes], object], /) -> None:
        """Store one of the lists of ``file.keys_in``, in order. ``general`` gets each refused, expired or rare key."""
