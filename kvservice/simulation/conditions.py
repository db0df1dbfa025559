"""What a simulated run is like where chance is not to decide it."""

from __future__ import annotations

from typing import Final, NamedTuple


class Conditions(NamedTuple):
    """Those of one run. Times in us."""

    nodes: int | None = None
    faults: tuple[str, ...] = ()
    fault_mean_us: int | None = None
    pause_us: int | None = None
    check_quorum: bool | None = None
    lease: bool | None = None
    readers: int = 0
    transactors: int = 0
    scripters: int = 0
    takers: int = 0
    publishers: int = 0
    consumers: int = 0
    watchers: int = 0
    lockers: int = 0
    rangers: int = 0
    mixers: int = 0
    workers: int = 0
    """Clients more than there would be: who only read, send transactions, send scripts, wait for a list, publish
    messages, read a stream as a group, watch keys, take locks, use ranges, mix all this in pipelines, and wait for a
    list whatever fails."""
    evicts: bool = False
    """Whether there is a limit of memory, which the clients with mixed pipelines reach."""
    types: tuple[str, ...] = ("string",)
    """Those of the keys whose histories are judged (`kvservice.simulation.workloads`)."""
    patient: tuple[str, ...] = ()
    """Nodes whose election timeout is twice that of the others."""
    first_level: int | None = None
    """The feature level of the program that the founders run until their first restart."""
    entry_pause_us: int = 0
    """How long an entry stands still wherever a command may pause (`kvservice.keyspace.pausing`); 0: none does."""


ANY: Final = Conditions()
