"""Entries from before a feature level do today what they did in the release, so mixed clusters stay equal."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.machine import Machine
from tests.kvservice.state_machine.log_entries import Entries
from tests.released.programs import released_program

START_MS = 1_700_000_000_000
ENTRIES = 3_000
# This runs in the released program, so it has the module names of that release.
REPLAY = """
import pickle, random, sys
from kvservice.keyspace.machine import Machine
from kvservice.node_commands.registry import TABLE
machine = Machine(TABLE, 16, random.Random)
for index, stamp_ms, payload in pickle.load(sys.stdin.buffer):
    machine.begin_entry(index, 1, stamp_ms, payload)
    machine.replay(payload)
    machine.end_entry()
    print(machine.digests.value, machine.tables.digest, machine.once.digest)
"""


@pytest.mark.parametrize(("commit", "level"), [("b11048f", 2)])
def test_a_random_log_gives_the_digests_of_the_release_after_every_entry(commit, level):
    machine = Machine(TABLE, 16, Random)
    entries, log, digests = Entries(machine, level), [], []
    commands = [[b"REDAN.NEEDS.NEWER.VERSION", b"%d" % level]]
    for index in range(1, ENTRIES):
        log.append((index, START_MS + 100 * index, encode_commands(commands)))
        machine.begin_entry(index, 1, *log[-1][1:])
        machine.replay(log[-1][2])
        machine.end_entry()
        digests.append(f"{machine.digests.value} {machine.tables.digest} {machine.once.digest}")
        commands = [
            command
            for command in entries.entry()
            if TABLE.spec_for(command).level <= level and not command[0].startswith(b"REDAN.NEEDS.NEWER")
        ]
    program = released_program(commit)
    environment = {name: value for name, value in {**os.environ, **program.environment}.items() if value is not None}
    replayed = subprocess.run(
        [sys.executable, "-c", REPLAY],
        input=pickle.dumps(log),
        cwd=program.code,
        env=environment,
        capture_output=True,
        check=True,
    )
    for entry, ours, theirs in zip(log, digests, replayed.stdout.decode().splitlines(), strict=True):
        assert ours == theirs, entry
