"""When scripts run: between two entries of the log, while everybody else's writes wait.

Calls with scripts gather until everything in the log is applied. Then they run (dispatch/scripts/runs), and what they
wrote is proposed as the next entry: nothing may come between, as scripts have seen the state before it. Reads of others
go on meanwhile. A script that takes long makes the node refuse commands as busy, and ends at a limit.

States: nothing waits → waiting for the log → running → proposed (or, without writes, in a round of reads).

Guarantees: a call that comes back, because this node has ceased to lead, has changed nothing and runs again.
Leaves to the caller: proposing nothing while ``take_turn`` says so (dispatch/router).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter_ns
from typing import Final, Protocol

from kvservice.dispatch.batch import Batch, Call
from kvservice.dispatch.scripts.runs import ScriptRuns
from kvservice.errors import RequestError, ScriptStopped
from kvservice.node.starting import StartingNode
from replication.node import Node

LOOK_SECONDS: Final = 0.001
"""How often is looked whether the log is applied, where no caller of this node waits for its last entry."""
WATCH_SECONDS: Final = 0.1
"""How exactly the limits of time are kept."""


class NotBusy(RequestError):  # noqa: N818 - named as the rest of the tree
    """SCRIPT KILL came while no script ran."""

    resp_prefix = "NOTBUSY"
    reason = "NO_SCRIPT_RUNS"
    default_text = "No scripts in execution right now."


class Proposer(Protocol):
    """The router, as scripts need it."""

    node: Node | StartingNode

    def send_off(self, batch: Batch) -> None:
        """Propose what a batch has written, or let it be read if it has written nothing."""

    def schedule(self) -> None:
        """Look at the end of this turn what may be sent off."""

    def without_left(self, calls: list[Call]) -> list[Call]:
        """Return calls without those whose callers have given up; these are answered."""


class ScriptTurns:
    """The calls with scripts of one node."""

    def __init__(
        self, runs: ScriptRuns, router: Proposer, call_later: Callable[[float, Callable[[], None]], object]
    ) -> None:
        self.runs = runs
        self.busy_ms = 5000
        """A script that runs longer makes the node busy."""
        self.limit_ms = 60_000
        """A script that runs longer is ended."""
        self.on_busy: Callable[[bool], None] = lambda _is_busy: None
        """Told when a script has run for long, and when that is over."""
        self._router = router
        self._call_later = call_later
        self._waiting: list[Call] = []
        self._last_index = 0
        """Of the log when they began to run."""
        self._ended_count = self._began_ns = 0
        """How many scripts of the list had ended at the last look, and when that number was first seen."""
        self._is_busy = False
        self._is_watching = self._is_looking = False

    @property
    def is_running(self) -> bool:
        """Whether scripts run."""
        return self.runs.is_running

    def add(self, call: Call) -> None:
        """Take a call, counted as pending, that waits for its turn."""
        self._waiting.append(call)
        self._router.schedule()

    def take_turn(self) -> bool:
        """Run what waits if that is possible now; tell whether nobody may propose anything."""
        if self.runs.is_running:
            return True
        if not self._waiting:
            return False
        node = self._router.node
        if node.applied_index != node.last_index:
            if not self._is_looking:
                self._is_looking = True
                self._call_later(LOOK_SECONDS, self._look)
            return True
        batch = Batch()
        batch.calls, self._waiting = self._waiting, []
        batch.calls = self._router.without_left(batch.calls)
        if not batch.calls:
            return False
        self._last_index = node.last_index
        self.runs.run(batch, node.now_ms, self._ended)
        if self.is_running and not self._is_watching:
            self._watch_later()
        return self.is_running

    def _look(self) -> None:
        self._is_looking = False
        self._router.schedule()

    def _ended(self, batch: Batch) -> None:
        if self._is_busy:
            self._is_busy = False
            self.on_busy(False)
        if self._router.node.last_index != self._last_index:
            # A change of members came between: it may have a later time than these have seen.
            self._waiting = batch.calls + self.runs.rest + self._waiting
        else:
            self._waiting = self.runs.rest + self._waiting
            self._router.send_off(batch)
        self._router.schedule()

    def drop(self) -> list[Call]:
        """Return all calls: this node leads no more, and nothing has come of them."""
        calls = self.runs.drop() + self._waiting
        self._waiting = []
        if self._is_busy:
            self._is_busy = False
            self.on_busy(False)
        return calls

    def take_waiting(self) -> list[Call]:
        """Return the calls that do not run yet."""
        calls, self._waiting = self._waiting, []
        return calls

    # -- scripts that take long ---------------------------------------------------------------------------------------

    def kill(self, command: str) -> None:
        """End the script that runs, on behalf of a command. Raise NotBusy."""
        if not self.runs.is_running:
            raise NotBusy
        self.runs.interpreter.kill(ScriptStopped(f"Script killed by user with {command}."))

    def _watch_later(self) -> None:
        self._is_watching = True
        self._call_later(WATCH_SECONDS, partial(self._watch, self.runs.sent_ns))

    def _watch(self, sent_ns: int) -> None:
        """Look how long the scripts run that ran at the last look."""
        self._is_watching = False
        if not self.runs.is_running:
            return
        now_ns = perf_counter_ns()
        if self.runs.interpreter.ended_count != self._ended_count:
            self._ended_count, self._began_ns = self.runs.interpreter.ended_count, now_ns
        if not self.runs.interpreter.is_ready:
            self.runs.sent_ns = now_ns
        elif self.runs.sent_ns == sent_ns:
            # Others wait for the whole list, but the limit is that of one script.
            spent_ms = (now_ns - sent_ns) // 1_000_000
            if (now_ns - max(sent_ns, self._began_ns)) // 1_000_000 >= self.limit_ms:
                self.runs.interpreter.kill(ScriptStopped(f"the script ran longer than {self.limit_ms} ms"))
                return
            if spent_ms >= self.busy_ms and not self._is_busy:
                self._is_busy = True
                self.on_busy(True)
        if self.runs.is_running:
            self._watch_later()
