"""The two ways of counting what servers do: Python's bytecodes, or instructions and cache misses with callgrind."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from bench.cost.lockstep import Actor, Order, Servers


class Counts(NamedTuple):
    """What one server has done."""

    totals: Counter[str]
    """By unit."""
    functions: Counter[str]
    """The share of each ``module:function`` in the main unit."""
    calls: Sequence[tuple[int, str, int]] = ()
    """Depth, function and bytecodes of each Python call, in order."""


class Meter(Protocol):
    """A way of counting."""

    unit: str
    """The unit by which runs are compared."""
    prefix: Sequence[str]
    """What a server's command line begins with."""

    def start(self, servers: Servers) -> None:
        """Begin to count."""

    def stop(self, servers: Servers) -> list[Counts]:
        """Return what each server has done since ``start``."""


class Bytecodes:
    """Counts the calls and bytecodes of the event loops. It does not see compiled code."""

    unit = "bytecodes"
    prefix: Sequence[str] = ()

    def start(self, servers: Servers) -> None:
        """Begin to count."""
        for loop in servers.loops:
            loop.order(Order.PYTHON, "import tracer; tracer.start()")

    def stop(self, servers: Servers) -> list[Counts]:
        """Return what each server has done since ``start``."""
        return [self._read(servers, loop) for loop in servers.loops]

    def _read(self, servers: Servers, loop: Actor) -> Counts:
        loop.order(Order.PYTHON, "tracer.stop('calls')")
        calls = json.loads((servers.folder / "calls").read_text())
        functions: Counter[str] = Counter()
        for _depth, name, bytecodes in calls:
            functions[name] += bytecodes
        return Counts(Counter(bytecodes=functions.total(), calls=len(calls)), functions, calls)


CACHES: Final = "--cache-sim=yes --I1=32768,8,64 --D1=32768,8,64 --LL=1048576,16,64"
SYSCALLS_AFTER_ZERO: Final = 2
"""Those with which lockstep.c reports that it has carried out Order.ZERO, and waits again."""


class Instructions:
    """Counts with callgrind, in the event loops and the writers of the log.

    instructions  in user space
    lines         the 64-byte lines of code and data that are loaded if a cache of 1 MiB is empty after each sleep
    L1            the misses of first-level caches of 32 KiB
    syscalls      without those that read a clock or wake the writer of the log
    """

    unit = "instructions"
    prefix: Sequence[str] = (
        "valgrind --tool=callgrind --quiet --instr-atstart=no --collect-atstart=no --collect-systime=yes --vgdb=no"
        f" --compress-strings=no --callgrind-out-file=counts.%p {CACHES}"
    ).split()

    def __init__(self) -> None:
        self._own_syscalls: dict[Actor, int] = {}

    def start(self, servers: Servers) -> None:
        """Begin to count."""
        for actor in servers.actors:
            actor.order(Order.ZERO)
            self._own_syscalls[actor] = actor.own_syscalls - SYSCALLS_AFTER_ZERO
            actor.order(Order.COUNT)

    def stop(self, servers: Servers) -> list[Counts]:
        """Return what each server has done since ``start``."""
        own_syscalls: Counter[int] = Counter()
        for actor in servers.actors:
            actor.order(Order.STOP_COUNTING)
            own_syscalls[actor.pid] += actor.own_syscalls - self._own_syscalls[actor]
        return [self._read(servers, loop, own_syscalls[loop.pid]) for loop in servers.loops]

    def _read(self, servers: Servers, loop: Actor, own_syscalls: int) -> Counts:
        loop.order(Order.DUMP)
        [path] = servers.folder.glob(f"counts.{loop.pid}.*")
        text = path.read_text()
        path.unlink()
        header = dict(re.findall(r"^(events|summary): (.*)", text, re.MULTILINE))
        # Callgrind leaves out zeros at the end of a line.
        events = Counter(dict(zip(header["events"].split(), map(int, header["summary"].split()), strict=False)))
        totals = Counter(
            instructions=events["Ir"],
            lines=events["ILmr"] + events["DLmr"] + events["DLmw"],
            L1=events["I1mr"] + events["D1mr"] + events["D1mw"],
            syscalls=events["sysCount"] - own_syscalls,
        )
        return Counts(totals, _instructions_by_function(text))


def _instructions_by_function(profile: str) -> Counter[str]:
    functions: Counter[str] = Counter()
    library = function = previous = ""
    for line in profile.splitlines():
        if line.startswith("ob="):
            library = line.rpartition("/")[2].partition(".")[0]
        elif line.startswith("fn="):
            function = library + ":" + line.removeprefix("fn=").partition("'")[0]
        # The line after "calls=" has the cost of the callee.
        elif line[:1] in "0123456789+-*" and " " in line and not previous.startswith("calls="):
            functions[function] += int(line.split()[1])
        previous = line
    return functions
