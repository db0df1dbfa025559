"""Finds the ``no-writes`` flag of a script or function before it runs, for CLIENT PAUSE WRITE."""

from __future__ import annotations

from kvservice.commands.scripting.shebang import script_flags
from kvservice.errors import RequestError
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.scripts import Scripts


def may_write(machine: Machine, spec: CommandSpec, args: Args) -> bool:
    """Return whether an admitted command or transaction may write, by the scripts that this node has applied."""
    if not (spec.is_write and spec.is_script):
        return spec.is_write
    if spec.inside is not None:
        return any(may_write(machine, machine.table.spec_for(each), each) for each in spec.inside(args))
    return "no-writes" not in (_flags_of(machine, spec, args) or ())


def _flags_of(machine: Machine, spec: CommandSpec, args: Args) -> frozenset[str] | None:
    if spec.name == "fcall":
        found = machine.tables.of(Libraries).find(args[1])
        return None if found is None else found[1].flags
    if spec.name not in ("eval", "evalsha"):
        return None
    source = args[1] if spec.name == "eval" else machine.tables.of(Scripts).find(args[1])
    try:
        return script_flags(bytes(source or b""))
    except RequestError:
        return None
