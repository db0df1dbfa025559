"""Hashes elements, and raises and counts the registers of HyperLogLogs. registers.py has the layout."""

from collections.abc import Sequence

from kvservice.commands.hyperloglog.registers import Text

def with_elements(text: Text, args: Sequence[bytes], first: int, sparse_bytes_max: int) -> tuple[bytearray, int]:
    """Add the arguments from ``first`` on; return the new string and the number of register updates.

    That number is negative if the string is corrupt.
    """

def with_registers(text: Text, registers: bytes, sparse_bytes_max: int) -> bytearray:
    """Return a string whose registers are at least as high as the given ones. ``text`` must not be corrupt."""

def united(registers: bytes, text: Text) -> bytes | None:
    """Return the maximum of each register and the same register of a string; None if the string is corrupt."""

def histogram(registers: bytes) -> list[int]:
    """Return how many registers have each value."""
