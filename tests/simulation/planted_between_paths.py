"""Planted bugs that a release had: each lies where two ways of running a command meet.

Each one takes the correction out of the source of a shipped method. So it fails loudly when that method changes, and
cannot go on planting something that the product no longer does.
"""

from __future__ import annotations
import __future__

import inspect
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from textwrap import dedent
from unittest.mock import patch

from kvservice.assembly.replica import ReplicaParts
from kvservice.dispatch.admission.admitter import Admitter
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.limits.maxmemory import MemoryLimit
from kvservice.dispatch.router import Router
from kvservice.dispatch.scripts.runs import ScriptRuns


def edited(owner: type, method: str, old: str, new: str) -> AbstractContextManager[object]:
    """Return a context in which one piece of the source of a method is replaced."""
    source = dedent(inspect.getsource(vars(owner)[method]))
    assert source.count(old) == 1, f"{owner.__name__}.{method} has changed: plant the bug anew in place of {old!r}"
    code = compile(source.replace(old, new), f"<planted in {method}>", "exec", __future__.annotations.compiler_flag)
    defined: dict[str, object] = {}
    exec(code, vars(sys.modules[owner.__module__]), defined)
    return patch.object(owner, method, defined[method])


@contextmanager
def logs_one_effect_for_a_whole_transaction() -> Iterator[None]:
    """A transaction beside a script runs as one command, so the effect of an SPOP in it is all that the log gets."""
    taken_apart = "if spec.take_apart is None:"
    as_one = """draft.context.call_all = lambda commands: [draft.context.call(args) for args in commands]
    if not spec.is_script:"""
    with edited(ScriptRuns, "_run", taken_apart, as_one):
        yield


@contextmanager
def reads_behind_an_entry_that_was_proposed_before() -> Iterator[None]:
    """A read behind an unanswered write is confirmed by the entry of that write, however old this is."""
    with (
        edited(Router, "open_batch", "self._open = Batch", "self._open = self._last = Batch"),
        edited(Router, "_batch_after_writes", "self.open_batch()", "self._last"),
    ):
        yield


@contextmanager
def revives_a_forgotten_watch() -> Iterator[None]:
    """A second WATCH creates the watch anew that the leader has forgotten."""
    with edited(ClientWatches, "command", "LEADER_WATCH if is_first", "LEADER_WATCH if True"):
        yield


@contextmanager
def evicts_without_looking_again() -> Iterator[None]:
    """An eviction removes its key whatever the entries before it have made of the key."""
    with edited(MemoryLimit, "_evictions", "[EVICT_IF, key, among, settings_digest]", '[b"UNLINK", key]'):
        yield


@contextmanager
def pops_again_after_a_snapshot() -> Iterator[None]:
    """A blocking pop that a received snapshot says nothing of is taken for never applied, and is sent again."""
    with edited(BlockedClients, "_refused", "self._outcome_by_snapshot(client) if client.snapshots else LEFT", "LEFT"):
        yield


@contextmanager
def takes_replies_for_commands_when_it_comes_to_lead() -> Iterator[None]:
    """A new leader measures the memory that a waiting call needs by all its parts, the known replies among them."""
    copying = "specs, commands = [*call.specs], [*call.commands]"
    measuring = "if self._status.maxmemory: sum(len(word) for args in call.commands for word in args)"
    with edited(Admitter, "admit_as_leader", copying, f"{measuring}\n    {copying}"):
        yield


@contextmanager
def drops_a_waiting_call_when_it_comes_to_lead() -> Iterator[None]:
    """As the one before, but nothing is logged: all that shows is a caller who is never answered."""
    with edited(ReplicaParts, "_take_over_locally", "call.session.remove_pending()", "return"):
        yield
