"""Calls of the commands and options that Redis 7.0 lacks, gathered from the modules ``newer/*_calls.py``.

Each of these modules defines:

    REDIS     makers of arguments by command, for Redis 8.8; of an older command, only calls with its new options
    VALKEY    the same for what only Valkey 9.1 has; optional
    STORE     a maker of whole calls that give those something to work on

A module may also define ``OPENING``, the lines with which its conversations begin, and ``NEEDS_DISTINCT_TIMES``, if
they compare only when time passes after every command.

``modules/*_calls.py`` have the commands of Redis's modules, in ``CALLS`` and ``STORE``. No server of the tests has
those, so they are compared only with recorded answers (harness/module_answers).

The real servers run on a clock that starts at ``START_MS`` and moves only when a test says so. Times may therefore be
short, and ids of streams may be left to the server.
"""

from __future__ import annotations

from collections.abc import Iterable
from importlib import import_module
from pathlib import Path
from types import ModuleType

from tests.kvservice.commands.makers import Maker, either


def _families_in(folder: str) -> dict[str, ModuleType]:
    return {
        path.stem.removesuffix("_calls"): import_module(f"tests.kvservice.commands.{folder}.{path.stem}")
        for path in sorted((Path(__file__).parent / folder).glob("*_calls.py"))
    }


FAMILIES = _families_in("newer")
EVERY_FAMILY = FAMILIES | _families_in("modules")


def gathered(*tables: str, families: Iterable[ModuleType] = FAMILIES.values()) -> dict[str, Maker]:
    """Return one maker for each command in these tables of the families."""
    makers: dict[str, list[Maker]] = {}
    for family in families:
        for table in tables:
            for name, maker in getattr(family, table, {}).items():
                makers.setdefault(name, []).append(maker)
    return {name: either(*makers[name]) for name in sorted(makers)}


TABLES = ("REDIS", "VALKEY", "CALLS")
NEWER = gathered(*TABLES, families=EVERY_FAMILY.values())
NEWER_STORES: dict[str, Maker] = {f"newer {name}": family.STORE for name, family in EVERY_FAMILY.items()}
KIND_OF_NEWER = {
    command: f"newer {name}"
    for name, family in EVERY_FAMILY.items()
    for command in gathered(*TABLES, families=[family])
}
"""Which of those stores goes with a command."""
