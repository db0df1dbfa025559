"""Gives commands their compiled fast cases (fast_cases_compiled.pyx). The Python function handles all other cases."""

from __future__ import annotations

from dataclasses import replace

from kvservice.commands.fast_cases_compiled import COMMANDS
from kvservice.protocol.table import CommandSpec


def with_fast_cases(spec: CommandSpec) -> CommandSpec:
    """Return the spec with the compiled fast cases in front of its function; unchanged if there are none."""
    if spec.name not in COMMANDS:
        return spec
    in_front_of = COMMANDS[spec.name]
    return replace(spec, run=in_front_of(spec.run), start=spec.start and in_front_of(spec.start))
