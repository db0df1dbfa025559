from collections.abc import Generator
from typing import Any

def resume[Yielded, Returned](generator: Generator[Yielded, Any, Returned], value: object) -> Yielded | Returned:
    """Send a value to a generator, and return what it yields or returns."""
