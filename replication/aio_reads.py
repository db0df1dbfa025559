"""Reads a message of grpc.aio in a way that may be cancelled.

If a task is cancelled in ``read`` and the message still arrives, grpc.aio never frees that message. So a read that may
get a long one runs in a task of its own, which ends with the message or with the call.

Leaves to the caller: ending the call after a cancellation, and reading no more from it.
"""

from __future__ import annotations

import asyncio
from typing import Any


async def read_shielded(call: Any) -> object:
    """Return or raise what ``call.read()`` does."""
    # The task has no name here, because the frame of a cancelled call can live on, and would keep the message.
    outcome = await asyncio.shield(_outcome_of_read(call))
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


async def _outcome_of_read(call: Any) -> object:
    try:
        return await call.read()
    except Exception as error:
        # After a cancellation nobody would take it, and the event loop would report a defect.
        return error
