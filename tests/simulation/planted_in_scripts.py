"""Planted bugs in the undo journal of scripts, and in the gate that hides their writes until these are committed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from kvservice.dispatch.router import Router
from kvservice.dispatch.scripts.lua_runs import LuaRuns
from kvservice.dispatch.scripts.scheduler import ScriptScheduler
from kvservice.state_machine.draft_entry import DraftEntry
from kvservice.state_machine.journal import Journal, _BlockedClients
from tests.simulation.planted_between_paths import edited


@contextmanager
def shows_the_writes_of_a_paused_script() -> Iterator[None]:
    """The gate stays open while a script is paused, so readers see writes that may never be committed."""
    run_slice, give_up = ScriptScheduler._run_slice, ScriptScheduler._give_up
    shown: set[Journal] = set()

    def hide(journal: Journal) -> None:
        if journal in shown:
            shown.remove(journal)
            journal.withdraw()

    def leaky_slice(self: ScriptScheduler, *arguments):  # type: ignore[no-untyped-def]
        hide(self._draft.journal)
        is_paused = run_slice(self, *arguments)
        if is_paused:
            self._draft.journal.enter()
            self._draft.journal._set_listeners(self._draft.journal._listeners)
            shown.add(self._draft.journal)
        return is_paused

    def tidy_give_up(self: ScriptScheduler) -> None:
        hide(self._draft.journal)
        give_up(self)

    with (
        patch.object(ScriptScheduler, "_run_slice", leaky_slice),
        patch.object(ScriptScheduler, "_give_up", tidy_give_up),
    ):
        yield


@contextmanager
def answers_scripts_before_their_commit() -> Iterator[None]:
    """The replies of scripts leave when their entry is proposed."""
    proposed = "self._proposed = batch"
    early = (
        f"{proposed}; calls, done, batch.calls, batch.done = batch.calls, batch.done, [], []; "
        "[*map(self._runner.answer, calls, done)]"
    )
    with edited(Router, "send_off", proposed, early):
        yield


@contextmanager
def runs_scripts_before_the_log_is_applied() -> Iterator[None]:
    """Scripts read a state that entries before their own will change."""
    with edited(ScriptScheduler, "take_turn", " or node.applied_index != node.last_index", ""):
        yield


@contextmanager
def keeps_the_writes_of_a_killed_script() -> Iterator[None]:
    """A killed script is told that nothing was done, but its writes are logged."""
    with edited(LuaRuns, "_failed", "self._draft.rewind(written)", "pass"):
        yield


@contextmanager
def lets_scripts_change_committed_values() -> Iterator[None]:
    """The journal keeps a collection without copying it, so a change in place cannot be undone."""
    with patch.object(Journal, "open", Journal.save):
        yield


@contextmanager
def journals_no_expiry_times() -> Iterator[None]:
    """The journal saves the value of a key, but not its expiry time."""
    with edited(Journal, "save", "db.stored_expiry(key)", "None"):
        yield


@contextmanager
def redoes_scripts_without_their_listeners() -> Iterator[None]:
    """The leader takes the values from the journal although a client watches one of the keys."""
    with edited(DraftEntry, "apply", " or not journal.can_redo", ""):
        yield


@contextmanager
def wakes_no_client_after_a_script() -> Iterator[None]:
    """The leader does not serve the clients that are blocked on keys which a script has filled; followers do."""
    with patch.object(_BlockedClients, "report", lambda _self: None):
        yield
