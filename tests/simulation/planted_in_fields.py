"""Planted bugs of hash fields that expire. Each shows many times in a run, so that no particular seed is needed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from kvservice.structures import ExpiringHash
from tests.simulation.planted_between_paths import edited


@contextmanager
def keeps_the_deadline_of_an_overwritten_field() -> Iterator[None]:
    """HSET leaves the deadline in place. All nodes agree, so only the model can notice."""
    with edited(ExpiringHash, "put", "self.persist(field)", "pass"):
        yield


@contextmanager
def loads_fields_without_their_deadlines() -> Iterator[None]:
    """On a node that starts from a snapshot, fields never expire."""
    with edited(ExpiringHash, "extend", "self.set_deadline(field, deadline_ms)", "pass"):
        yield
