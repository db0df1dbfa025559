"""Finds the members within a circle or a box."""

from kvservice.commands.geo.grid import Found
from kvservice.commands.geo.shapes import Shape

def found_in(shape: Shape, members: list[tuple[bytes, float]]) -> list[Found]:
    """Return the members that lie inside a shape, by the C library's trigonometry. Their scores are geohashes."""
