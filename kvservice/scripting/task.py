"""What a run of a script needs.

Leaves to the caller: which scripts and libraries there are, and what their flags allow.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct


class Task(Struct, array_like=True, gc=False):
    """One run of a script, or of a function of a library."""

    source: bytes
    """Lua source of the script, or of the function's library."""
    function: bytes
    """Name of the library's function; empty for a script."""
    keys: Sequence[bytes]
    arguments: Sequence[bytes]
    now_ms: int
    """The one time that its commands see."""
    seed: int
    """Where ``math.random`` begins."""
    protocol: int
    """The version of the Redis protocol that its client speaks, 2 or 3."""
    read_only: bool
    """Whether its commands may change nothing; whoever runs them sees to that."""
