"""Registers of HyperLogLogs. Each function but ``is_valid`` raises ValueError for a string that is not valid."""

from collections.abc import Sequence

from kvservice.commands.hyperloglog.registers import Text

def is_valid(text: Text, /) -> bool:
    """Return whether the head and the length of a string are those of a HyperLogLog."""

def with_elements(text: Text, args: Sequence[bytes], first: int, sparse_bytes_max: int, /) -> tuple[Text, int]:
    """Add the arguments from ``first`` on; return the string, and how often a register rose.

    If one did, the string is a new ``bytearray``. The number is negative if the string is damaged.
    """

def with_registers(text: Text, dense: Text, sparse_bytes_max: int, /) -> bytearray:
    """Return a string whose registers are at least as high as those of a dense one. It is not damaged."""

def united(union: bytearray | None, text: Text, /) -> bytearray | None:
    """Raise a dense string's registers to those of another string and return it; None if the other is damaged.

    Without a union, return a dense copy of the string.
    """

def registers_of(text: Text, /) -> bytes | None:
    """Return the registers, a byte each; None if the string is damaged."""

def estimate_of(text: Text, /) -> int | None:
    """Return the estimated cardinality according to the registers; None if the string is damaged."""
