"""Creates the optional clients of a run, and runs their final checks.

Guarantees: each client has its own random source, so adding one does not change the runs of seeds without it.
Leaves to the caller: healing all faults before the final checks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kvservice.simulation.cachers import caching_clients
from kvservice.simulation.clients import Client, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.consumers import check_stream, consumer_clients
from kvservice.simulation.document_clients import check_documents, document_clients
from kvservice.simulation.drainers import draining_clients
from kvservice.simulation.field_clients import check_fields, field_clients
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.lockers import check_locks, locking_clients
from kvservice.simulation.messages import messaging_clients
from kvservice.simulation.mixers import mixing_clients
from kvservice.simulation.queues import check_queue, queue_clients, working_clients
from kvservice.simulation.range_clients import range_clients
from kvservice.simulation.retriers import retrying_clients
from kvservice.simulation.safe_queues import check_safe_queues, safe_queue_clients
from kvservice.simulation.stream_jobs import check_stream_jobs, stream_job_clients
from kvservice.simulation.swappers import swapping_clients
from kvservice.simulation.timeline import Timeline
from kvservice.simulation.watchers import watching_clients
from kvservice.state_machine.machine import Machine


def extra_clients(
    conditions: Conditions,
    timeline: Timeline,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    servers: Callable[[], list[Server]],
    pause_us: int,
) -> list[Client]:
    """Return the clients that the conditions ask for."""
    of_run = (seed, clock, ledger, servers, pause_us)
    return [
        *queue_clients(conditions.takers, *of_run),
        *messaging_clients(conditions.publishers, *of_run),
        *consumer_clients(conditions.consumers, *of_run),
        *watching_clients(conditions.watchers, *of_run),
        *locking_clients(conditions.lockers, *of_run),
        *range_clients(conditions.rangers, *of_run),
        *swapping_clients(conditions.swappers, *of_run),
        *retrying_clients(conditions.retriers, *of_run),
        *draining_clients(conditions.drainers, *of_run),
        *caching_clients(conditions.cachers, *of_run),
        *stream_job_clients(conditions.stream_workers, *of_run),
        *mixing_clients(conditions.mixers, conditions.evicts, *of_run),
        *field_clients(conditions.field_clients, timeline, *of_run),
        *working_clients(conditions.workers, *of_run),
        *safe_queue_clients(conditions.movers, *of_run),
        *document_clients(conditions.document_clients, *of_run),
    ]


def check_extras(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Raise RuleBroken if the state stays wrong. Clients must not send new commands meanwhile."""
    for check in (check_fields, check_queue, check_stream, check_stream_jobs, check_locks, check_documents):
        check(clients, clock, machine)
    check_safe_queues(clients, clock, machine)
