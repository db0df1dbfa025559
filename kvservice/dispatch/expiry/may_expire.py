"""When a node may remove what has expired."""

from __future__ import annotations

from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.status import ReplicaStatus
from kvservice.observability.stats import Stats
from kvservice.state_machine.machine import Machine


def may_expire(machine: Machine, status: ReplicaStatus, stats: Stats, pauses: Pauses) -> bool:
    """Return whether expired keys and fields may be removed now: not during CLIENT PAUSE or a paused entry."""
    is_paused = pauses.is_client_pause or machine.is_paused
    return status.refusal is None and stats.is_expiring_actively and not is_paused
