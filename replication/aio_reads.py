"""Reads a message of grpc.aio in a way that may be cancelled.

If a task is cancelled in ``read`` and the message still arrives, grpc.aio never frees that message. So a read that may
get a long one runs in a task of its own, which ends with the message or with the call.

Leaves to the caller: ending the call after a cancellation, and reading no more from it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable


async def shielded(read: Awaitable[object]) -> object:
    """Return or raise what a call's ``read()`` does."""
    # No variable refers to the task, because the frame of a cancelled call can live on, and would keep the message.
    outcome = await asyncio.shield(_outcome_of(read))
    if not isinstance(outcome, Exception):
        return outcome
    try:
        raise outcome
    finally:
        del outcome  # it would form a cycle with its traceback


async def _outcome_of(read: Awaitable[object]) -> object:
    try:
        return await read
    except Exception as error:
        # After a cancellation nobody would retrieve it, and the event loop would report a defect.
        return error
