"""Creates the optional clients of a run, and runs their final checks.

Guarantees: each client has its own random source, so adding one does not change the runs of seeds without it.
Leaves to the caller: healing all faults before the final checks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvservice.simulation.cachers import caching_clients
from kvservice.simulation.clients import Client, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.conditions import ANY, Conditions
from kvservice.simulation.consumers import check_stream, consumer_clients
from kvservice.simulation.field_clients import check_fields, field_clients
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.lockers import check_locks, locking_clients
from kvservice.simulation.messages import messaging_clients
from kvservice.simulation.mixers import mixing_clients
from kvservice.simulation.queues import check_queue, queue_clients, working_clients
from kvservice.simulation.range_clients import range_clients
from kvservice.simulation.stream_jobs import check_stream_jobs, stream_job_clients
from kvservice.simulation.swappers import swapping_clients
from kvservice.simulation.timeline import Timeline
from kvservice.simulation.watchers import watching_clients
from kvservice.state_machine.machine import Machine

SEEDS: Final = 10
"""In a run without fixed conditions, ``seed % SEEDS`` selects the optional clients by the ``*_AT`` values below."""
LOCKERS_AT: Final = 7
LOCKERS: Final = 4
RANGERS_AT: Final = 4
RANGERS: Final = 3
SWAPPERS_AT: Final = frozenset({64, 76, 88, 96})
"""Of ``seed % 100``; none of these runs has maxmemory."""
SWAPPERS: Final = 3
CACHERS_AT: Final = frozenset({72, 92})
"""Likewise."""
CACHERS: Final = 3
STREAM_WORKERS_AT: Final = frozenset({56, 66, 86})
"""Of ``seed % 100``."""
STREAM_WORKERS: Final = 3
CONSUMERS_AT: Final = frozenset({34, 42, 44, 46, 54, 62, 74, 82})
"""Of ``seed % 100``; no other clients of these runs block."""
CONSUMERS: Final = 3
PUBLISHERS_AT: Final = frozenset({40, 41, 52, 55, 60, 81})
"""Of ``seed % 100``."""
PUBLISHERS: Final = 2
WATCHERS_AT: Final = frozenset({45, 47, 51, 70, 78, 90})
"""Of ``seed % 100``."""
WATCHERS: Final = 3
MIXERS_AT: Final = frozenset({1, 3, 5, 7, 9})
MIXERS: Final = 3
EVICTION_AT: Final = frozenset({3, 9})
WORKERS_AT: Final = frozenset({0, 5, 8})
WORKERS: Final = 2
FIELD_CLIENTS_AT: Final = frozenset({2, 6})
"""Without maxmemory; the second is a run with an upgrade."""
FIELD_CLIENTS: Final = 3


def evicts(conditions: Conditions, seed: int) -> bool:
    """Return whether the nodes of a run have maxmemory set."""
    return seed % SEEDS in EVICTION_AT if conditions == ANY else conditions.evicts


def extra_clients(
    conditions: Conditions,
    timeline: Timeline,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    servers: Callable[[], list[Server]],
    pause_us: int,
) -> list[Client]:
    """Return the clients that the conditions ask for or, without conditions, that the seed selects."""
    of_run = (seed, clock, ledger, servers, pause_us)
    has_lockers = conditions == ANY and seed % SEEDS == LOCKERS_AT
    has_rangers = conditions == ANY and seed % SEEDS == RANGERS_AT
    has_swappers = conditions == ANY and seed % 100 in SWAPPERS_AT
    has_cachers = conditions == ANY and seed % 100 in CACHERS_AT
    has_stream_workers = conditions == ANY and seed % 100 in STREAM_WORKERS_AT
    has_consumers = conditions == ANY and seed % 100 in CONSUMERS_AT
    has_publishers = conditions == ANY and seed % 100 in PUBLISHERS_AT
    has_watchers = conditions == ANY and seed % 100 in WATCHERS_AT
    has_mixers = conditions == ANY and seed % SEEDS in MIXERS_AT
    has_workers = conditions == ANY and seed % SEEDS in WORKERS_AT
    has_field_clients = conditions == ANY and seed % SEEDS in FIELD_CLIENTS_AT
    return [
        *queue_clients(conditions.takers, *of_run),
        *messaging_clients(PUBLISHERS if has_publishers else conditions.publishers, *of_run),
        *consumer_clients(CONSUMERS if has_consumers else conditions.consumers, *of_run),
        *watching_clients(WATCHERS if has_watchers else conditions.watchers, *of_run),
        *locking_clients(LOCKERS if has_lockers else conditions.lockers, *of_run),
        *range_clients(RANGERS if has_rangers else conditions.rangers, *of_run),
        *swapping_clients(SWAPPERS if has_swappers else conditions.swappers, *of_run),
        *caching_clients(CACHERS if has_cachers else conditions.cachers, *of_run),
        *stream_job_clients(STREAM_WORKERS if has_stream_workers else conditions.stream_workers, *of_run),
        *mixing_clients(MIXERS if has_mixers else conditions.mixers, evicts(conditions, seed), *of_run),
        *field_clients(FIELD_CLIENTS if has_field_clients else conditions.field_clients, timeline, *of_run),
        *working_clients(WORKERS if has_workers else conditions.workers, *of_run),
    ]


def check_extras(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Raise RuleBroken if the state stays wrong. Clients must not send new commands meanwhile."""
    for check in (check_fields, check_queue, check_stream, check_stream_jobs, check_locks):
        check(clients, clock, machine)
