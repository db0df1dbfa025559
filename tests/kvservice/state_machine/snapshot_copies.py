"""A machine loaded from a snapshot of another, in the steps that a starting node takes."""

from __future__ import annotations

from random import Random

from kvservice.state_machine.machine import Machine


def loaded_from(machine: Machine) -> Machine:
    copy = Machine(machine.table, len(machine.databases), Random)
    walk, loader = machine.begin_walk(), copy.loader()
    while (chunk := walk.next_slice(1_000)) is not None:
        loader.load(chunk)
    machine.snapshot = None
    loader.check(walk.items, walk.digest.to_bytes(8, "big"))
    copy.stand_at(machine.index, machine.term, machine.clock.stamp_ms, loader.chain)
    return copy
