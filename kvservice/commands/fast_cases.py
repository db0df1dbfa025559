"""Rows whose usual cases run in compiled code (usual_compiled.pyx). The row's own function does all other cases."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kvservice.protocol.table import CommandSpec
from persistence.compiled import load

_compiled: Final = load("kvservice.commands.fast_cases_compiled")


def with_fast_cases(spec: CommandSpec) -> CommandSpec:
    """Return the row to be used in the place of one: the same, if nothing of it is compiled."""
    if _compiled is None or spec.name not in _compiled.COMMANDS:
        return spec
    return replace(spec, run=_compiled.COMMANDS[spec.name](spec.run))
