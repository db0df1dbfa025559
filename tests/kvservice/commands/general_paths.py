"""Runs commands on the general path, as a reference for the compiled replay."""

from __future__ import annotations

from types import SimpleNamespace

from kvservice.state_machine.machine import Machine


def bypass_replayer(machine: Machine) -> None:
    """Make the compiled replay leave every command of an entry to the machine."""
    machine._replayer = SimpleNamespace(run=lambda _payload, start, db: (start, db))
