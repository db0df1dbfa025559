"""Keeps track of the libraries that were called, because undoing a function does not undo its library's variables.

Guarantees: a call that runs again does not change these variables a second time.
Leaves to the caller: refusing such a call with NOT_REPEATED, if ``has_changed_variables`` says so.
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.batch import Call
from kvservice.dispatch.scripts.ports import ScriptsHost
from kvservice.errors import Overloaded
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.libraries import Libraries

NOT_REPEATED: Final = (
    "the command could not be logged and has written nothing; it was not run again, because a function may have "
    "changed the variables of its library"
)


class CalledLibraries:
    """The libraries whose functions the batches of one node have called."""

    def __init__(self, machine: Machine, host: ScriptsHost) -> None:
        self._machine = machine
        self._host = host
        self._libraries_digest: int | None = None
        """That of the table of libraries when those that were deleted were last ended; None before any FCALL."""
        self._callers: set[tuple[bytes, int]] = set()
        """The source of each library that this batch has called, with the id of each session that did."""
        self._discarded_callers: set[tuple[bytes, int]] = set()
        """The same for a batch whose results were discarded, until its calls have come again."""

    def begin_batch(self) -> None:
        """Forget the callers of the last batch, and end the libraries that were deleted."""
        if self._libraries_digest is not None:
            self._discarded_callers -= self._callers
            self._callers.clear()
            self._end_deleted_libraries()

    def discard(self) -> None:
        """Note that the calls of the last batch will come again, although its functions have run."""
        if self._callers:
            self._discarded_callers, self._callers = self._callers, set()

    def end_all(self) -> None:
        """Drop the variables of all libraries, which would be out of date if this node led again."""
        if self._libraries_digest is not None:
            self._libraries_digest = None
            self._callers.clear()
            self._discarded_callers.clear()
            self._host.engine.end_libraries(self._host.engine.started_libraries)

    def _end_deleted_libraries(self) -> None:
        libraries, engine = self._machine.tables.of(Libraries), self._host.engine
        if libraries.digest != self._libraries_digest:
            self._libraries_digest = libraries.digest
            engine.end_libraries(engine.started_libraries - {kept.source for kept in libraries.all()})

    def has_changed_variables(self, call: Call) -> bool:
        """Return whether a call may have changed the variables of a library, which cannot be undone."""
        sources = sorted(source for source, caller in self._callers if caller == call.session.id)
        return any(self._host.engine.has_changed_variables(source) for source in sources)

    def note_caller(self, source: bytes, call: Call) -> None:
        """Record that a call uses a library. Raise Overloaded if it would change its variables a second time."""
        caller = source, call.session.id
        self._callers.add(caller)
        if self._libraries_digest is None:
            self._libraries_digest = -1
        if caller in self._discarded_callers:
            if self._host.engine.has_changed_variables(source):
                raise Overloaded(NOT_REPEATED)
            self._discarded_callers.remove(caller)
