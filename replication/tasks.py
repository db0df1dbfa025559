"""Starts tasks that nothing awaits.

asyncio reports the exception of such a task only when the task is freed. Its owner usually keeps it, to be able to
cancel it, so the work would end without a trace.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any


def start_task(work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
    """Run some work in a task, and pass its exception to the event loop's handler as soon as it ends."""
    task = asyncio.create_task(work, name=name)
    task.add_done_callback(_report_defect)
    return task


def _report_defect(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler({"message": f"the task {task.get_name()} failed", "exception": error})
