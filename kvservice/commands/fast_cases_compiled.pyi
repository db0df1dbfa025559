"""The common cases of the most used commands."""

from collections.abc import Callable
from typing import Any, Final

COMMANDS: Final[dict[str, Callable[[Callable[..., Any]], Callable[..., Any]]]]
"""By command: takes its general function, and returns one that calls that for all but the common cases."""
