"""Computes DEBUG DIGEST in slices while the node keeps serving, with one walk over the keys at a time.

Guarantees: the digest is that of the state at the start of the walk, and that walk started after the client asked.
Leaves to the caller: waiting until the node has applied the state that is meant (node/commands/debug).
"""

from __future__ import annotations

from typing import Final

from kvservice.dispatch.slicing.scheduler import POLL_SECONDS, SliceScheduler, Task
from kvservice.protocol.reply import Pending, Status
from kvservice.state_machine.debug_digest import DatasetDigest, shown
from kvservice.state_machine.machine import Machine

SLICE_KEYS: Final = 64
"""Keys per step: about 0.6 ms."""


class DatasetWalks:
    """The DEBUG DIGEST requests of one node."""

    def __init__(self, machine: Machine, scheduler: SliceScheduler) -> None:
        self._machine = machine
        self._scheduler = scheduler
        self._is_walking = False
        self._waiting: list[Pending] = []
        """Requests for the next walk."""

    def digest(self, pending: Pending) -> None:
        """Resolve ``pending`` with the digest of all keys, 40 hex digits. Resolving it earlier cancels the request."""
        self._waiting.append(pending)
        if not self._is_walking:
            self._is_walking = True
            self._scheduler.start(self, self._walks())

    def _walks(self) -> Task:
        machine = self._machine
        while not all(pending.is_resolved for pending in self._waiting):
            if machine.is_paused:
                yield POLL_SECONDS
                continue
            served, self._waiting = self._waiting, []
            walk = machine.begin_digest()
            digest = DatasetDigest(machine.clock.expired_ms)
            # The walk stops early if all its clients have disconnected.
            while not all(each.is_resolved for each in served) and (chunk := walk.next_slice(SLICE_KEYS)) is not None:
                digest.add(chunk)
                yield None
            machine.digesting = None
            text = Status(shown(digest.total()))
            for pending in served:
                pending.resolve(text)
        self._waiting = []
        self._is_walking = False
