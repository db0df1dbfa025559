"""Makes the scripts of a simulated node take time, and kills some of them. Lua runs in the real engine.

A simulated script is too short to pause by itself. So it is paused at random before a ``redis.call``, which lets reads,
snapshots, expiry and elections happen while its writes are not committed.

Leaves to the caller: scripts must terminate.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from kvservice.dispatch.scripts.host import ScriptHost
from kvservice.dispatch.scripts.scheduler import ScriptScheduler
from kvservice.errors import ScriptStopped
from kvservice.keyspace.pausing import pause
from kvservice.protocol.reply import Reply
from kvservice.scripting.task import Task

PAUSE_SECONDS: Final = 0.005
PAUSED_SHARE: Final = 0.2
KILLED_SHARE: Final = 0.1
"""Of the pauses."""


class SlowScripts:
    """Wraps the Lua engine of one node."""

    def __init__(self, scheduler: ScriptScheduler, host: ScriptHost, random: Random) -> None:
        self._host = host
        self._random = random
        self._is_pausing = False
        scheduler.is_slice_over, scheduler.pause_seconds = lambda: self._is_pausing, PAUSE_SECONDS
        host.run_lua = self._run

    def _run(self, task: Task, call: Callable[[list[bytes], int], Reply]) -> Reply:
        def slow_call(args: list[bytes], protocol: int) -> Reply:
            if self._random.random() < PAUSED_SHARE:
                self._is_pausing = True
                try:
                    pause()
                finally:
                    self._is_pausing = False
                if self._random.random() < KILLED_SHARE:
                    self._host.engine.kill(ScriptStopped())
            return call(args, protocol)

        return self._host.engine.run(task, slow_call)
