"""Loops over the bits of strings: BITCOUNT, BITOP, and BITFIELD with many operations."""

from kvservice.commands.base.lookup import Text
from kvservice.protocol.reply import Reply

def count_ones(source: bytes | bytearray) -> int:
    """Return how many bits are set."""

def combine_into(result: bytearray, source: bytes | bytearray, operation: int) -> None:
    """Combine a string with what the result has: AND 0, OR 1, XOR 2. A shorter one is padded with zeros."""

class Operations:
    """The operations of a BITFIELD, read from its arguments."""

    count: int
    bits_min: int
    """Where the last integer ends that may be stored; 0 if all only read."""
    wrong_at: int
    """Index of the first argument of an operation that the caller must check; 0 if there is none."""

    def __init__(self, args: list[bytes]) -> None: ...
    def run(self, text: Text, is_longer: bool) -> tuple[list[Reply], int]:
        """Run all on a string that has room for the writes; return the replies and how many integers have changed."""
