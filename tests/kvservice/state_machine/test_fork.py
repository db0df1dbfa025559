"""Commands on a fork answer as they would on the databases, and leave these as they are."""

from __future__ import annotations

import random

import pytest

from kvservice.errors import RedanError
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.context import Context
from kvservice.state_machine.fork import fork
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk

NOW_MS = 1_700_000_000_000
COMMANDS = [
    b"SET {k} {t}", b"SET {k} {t} PX {n}", b"SET {k} {n} KEEPTTL", b"SETNX {k} {t}", b"APPEND {k} {t}", b"INCR {k}",
    b"SETRANGE {k} {n} {t}", b"SETBIT {k} {n} 1", b"GETSET {k} {t}", b"DEL {k} {k}", b"UNLINK {k}", b"GETDEL {k}",
    b"PEXPIRE {k} {n}", b"PEXPIRE {k} -1", b"PERSIST {k}", b"RENAME {k} {k}", b"RENAMENX {k} {k}", b"COPY {k} {k}",
    b"COPY {k} {k} DB 1 REPLACE", b"MOVE {k} 1", b"MSET {k} {t} {k} {t}", b"SWAPDB 0 1", b"FLUSHDB", b"FLUSHALL",
    b"GET {k}", b"PTTL {k}", b"DBSIZE", b"KEYS *", b"SCAN 0 COUNT 100", b"TYPE {k}", b"STRLEN {k}",
    b"BITFIELD {k} SET u8 {n} 7 INCRBY i16 3 5", b"OBJECT ENCODING {k}",
]  # fmt: skip


def new_machine() -> Machine:
    return Machine(TABLE, 2, random.Random)


def run(context: Context, command: list[bytes]) -> object:
    try:
        reply = TABLE.spec_for(command).run(context, command)
    except RedanError as error:
        return str(error)
    return sorted(reply) if command[0] == b"KEYS" else reply


def some_command(chance: random.Random) -> list[bytes]:
    def filled(word: bytes) -> bytes:
        if word == b"{k}":
            return b"k%d" % chance.randrange(30)
        if word == b"{n}":
            return b"%d" % chance.randrange(300)
        return b"x" * chance.randrange(60) if word == b"{t}" else word

    weights = [0.05 if b"FLUSH" in command else 1 for command in COMMANDS]
    return [filled(word) for word in chance.choices(COMMANDS, weights)[0].split()]


def image(machine: Machine) -> list[bytes]:
    walk = SnapshotWalk(machine.databases)
    chunks = []
    while not walk.is_finished:
        chunks.append(walk.next_slice(1000) or b"")
    return chunks


@pytest.mark.parametrize("seed", range(30))
def test_a_fork_answers_as_the_databases_would_and_changes_nothing(seed: int) -> None:
    chance = random.Random(seed)
    machine, twin = new_machine(), new_machine()
    commands = [some_command(chance) for _ in range(300)]
    for each in (machine, twin):
        each.begin_entry(1, 1, NOW_MS, b"")
        for command in commands:
            run(each.context, command)
        each.end_entry()
    before = image(machine)
    twin.begin_entry(2, 1, NOW_MS + 100, b"")
    forked = fork(machine.databases, 0, NOW_MS + 100, random.Random)
    for _ in range(300):
        command = some_command(chance)
        assert run(forked, command) == run(twin.context, command), command
    assert image(machine) == before


def test_a_value_that_is_changed_in_place_is_copied_once() -> None:
    machine = new_machine()
    machine.begin_entry(1, 1, NOW_MS, b"")
    run(machine.context, [b"SETBIT", b"bits", b"80000", b"1"])
    forked = fork(machine.databases, 0, NOW_MS, random.Random)
    run(forked, [b"SETBIT", b"bits", b"7", b"1"])
    copied = forked.db.get(b"bits")
    run(forked, [b"SETBIT", b"bits", b"6", b"1"])
    assert forked.db.get(b"bits") is copied
    assert run(machine.context, [b"GETBIT", b"bits", b"7"]) == 0
