"""A machine's state as a fork (state_machine/fork) on which commands run.

Leaves to the caller: the machine must not change while the fork is in use; copies of the tables that change on it;
taking apart commands that are made of others (``Command.take_apart``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from kvservice.state_machine.context import Context, RandomSource
from kvservice.state_machine.fork import ForkedRequestIds, fork
from kvservice.state_machine.tables.versions import VersionTable

if TYPE_CHECKING:
    from kvservice.state_machine.machine import Machine


def fork_of(machine: Machine, stamp_ms: int, random_source_for: Callable[[int], RandomSource]) -> Context:
    """Return the world of commands that are tried on a machine, at a time that stands still."""
    context = fork(machine.databases, machine.index, stamp_ms, random_source_for)
    if machine.tables.of(VersionTable).is_needed:
        context.databases[:] = [machine.fork_database(each.index, context.clock) for each in machine.databases]
        context.db = context.databases[0]
    context.once = ForkedRequestIds(machine.once)
    context.tables = machine.tables
    context.call = lambda args: machine.try_on(context, machine.table.spec_for(args), args)
    return context
