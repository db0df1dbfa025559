from collections.abc import Generator
from typing import Any, TypeVar

_Yielded = TypeVar("_Yielded")
_Returned = TypeVar("_Returned")

def resume(generator: Generator[_Yielded, Any, _Returned], value: object) -> _Yielded | _Returned:
    """Send a value to a generator, and return what it yields or returns."""
