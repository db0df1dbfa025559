"""Loops over the bits of strings: BITCOUNT, BITPOS, BITOP, and the operations of BITFIELD."""

from collections.abc import Sequence
from typing import final

from kvservice.commands.base.lookup import Text
from kvservice.protocol.reply import Reply

def count_ones(source: Text, start: int, stop: int, /) -> int:
    """Return how many bits are set in a range of bytes."""

def find_bit(source: Text, bit: int, start: int, stop: int, /) -> int:
    """Return the position of the first ``bit`` in the bits ``start`` to ``stop - 1``, or -1."""

def combine_into(result: bytearray, source: bytes | bytearray, operation: int, /) -> None:
    """Combine a string with what the result has: AND 0, OR 1, XOR 2. A shorter one is padded with zeros."""

@final
class Operations:
    """The operations of a BITFIELD, read from its arguments. Raise RequestError."""

    def __init__(self, args: Sequence[bytes], /) -> None: ...
    @property
    def count(self) -> int: ...
    @property
    def bytes_min(self) -> int:
        """Where the last integer ends that may be stored; 0 if all only read."""

    def run(self, text: Text, is_longer: bool, /) -> tuple[list[Reply], int]:
        """Run all on a string of ``bytes_min`` or more; return the replies and how many integers have changed."""
