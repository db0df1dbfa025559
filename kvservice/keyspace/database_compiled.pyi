"""Loops over a database. The .pxd file has the functions that other compiled modules use."""

from typing import Any

def slots_in_use(tables: list[Any], slot_range: int, unused: object) -> list[int]:
    """Return the slots of a range that have a table of their own, of values or of expiry times."""
