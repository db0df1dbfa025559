"""Waits for a condition under asyncio, with the timeout of waiting.py."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from tests.harness.waiting import Description, pauses


async def until(condition: Callable[[], object], what: Description = "a condition") -> None:
    """Wait until a condition is true."""
    for _ in pauses(what):
        if condition():
            return
        # These conditions look at objects of this process. That is cheap, and their states can be brief.
        await asyncio.sleep(0.001)
