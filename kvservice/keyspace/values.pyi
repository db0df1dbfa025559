"""Values of the keyspace, and what they cost in memory."""

from typing import Final

from kvservice.keyspace.paged_string import PagedString
from kvservice.structures import Collection, Document

type StringValue = bytes | bytearray | int | PagedString
type Value = StringValue | Collection | Document

STRING_TYPES: Final[tuple[type[bytes], type[int], type[bytearray], type[PagedString]]]
FREED_IN_PARTS: Final[frozenset[type]]
"""The classes that have the method ``free``, for lazy free."""
STRING_BYTES_MAX: Final[int]
"""A string never grows beyond this, on any node, whatever its configuration says: Redis's proto-max-bulk-len."""

INT64_MIN: Final[int]
INT64_MAX: Final[int]

INT_TEXT_BYTES_MAX: Final = 20
"""A longer text spells no 64-bit integer."""

EXPIRY_BYTES: Final = 9
"""The cost of an expiry time."""

def object_cost(size: int) -> int:
    """Return what CPython allocates for a ``bytes`` of a length."""

def key_cost(key: bytes) -> int:
    """Return the memory of a key in the table."""

def cost_of(value: Value) -> int:
    """Return the memory of a value that is stored in the table."""

def compact(text: bytes) -> bytes | int:
    """Return a client's string as it is stored: as an int if it is a canonical 64-bit integer."""

def text_of(value: Value) -> bytes:
    """Return the bytes of a string, as GET answers them."""
