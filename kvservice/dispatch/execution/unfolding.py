"""Turns the RESP that the compiled front hands back into the commands that admission would have made of it.

Guarantees: the commands change the state as the payload of their ``CommandBatch`` does, and give the client the replies
that the front would have given.
Leaves to the caller: passing only what the front has admitted.
"""

from __future__ import annotations

from kvservice.commands.internal.transactions import composed
from kvservice.dispatch.admission.rules import ANSWERED, answered
from kvservice.protocol.reply import OK, QUEUED
from kvservice.protocol.table import Args, CommandSpec, CommandTable


def unfolded(table: CommandTable, commands: list[Args]) -> tuple[list[CommandSpec], list[Args]]:
    """Return the specs and commands of a call. MULTI … EXEC becomes its known replies and one REDAN.EXEC."""
    specs: list[CommandSpec] = []
    result: list[Args] = []
    first = 0
    """Position of the first command after the latest MULTI."""
    for args in commands:
        spec = table.spec_for(args)
        if spec.name == "multi":
            spec = ANSWERED
            args = answered(OK)
            first = len(specs) + 1
        elif spec.name == "exec":
            args = composed(b"", specs[first:], result[first:])
            spec = table.spec_for(args)
            count = len(specs) - first
            specs[first:], result[first:] = [ANSWERED] * count, [answered(QUEUED)] * count
        specs.append(spec)
        result.append(args)
    return specs, result
