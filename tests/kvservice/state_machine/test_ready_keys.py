"""Blocked clients are served alike on every node, whichever code stores the keys there.

A node that writes a snapshot leaves the compiled fast paths for Python.
"""

from itertools import permutations
from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.state_machine.log_entries import words
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, keys_of

WRITES = (
    *("SET @ 1", "SET @ text", "SET @ text PX 50", "SETNX @ 1", "MSET @ 1", "INCR @", "APPEND @ x", "GETDEL @"),
    *("UNLINK @", "PEXPIRE @ 50", "RENAME @ {t}b", "COPY {t}x @", "SADD @ x", "HSET @ x #"),
    *("RPUSH @ #", "LPOP @", "ZADD @ # #", "ZPOPMIN @", "XADD @ * x #", "XGROUP CREATE @ g $ MKSTREAM"),
)
WAITS = (("BLMOVE @ out LEFT RIGHT 0", "LPUSH @ #"), ("XREADGROUP GROUP g c BLOCK 0 STREAMS @ >", "XADD @ * x #"))
"""A blocking command, and the write that serves it."""


class RunningSnapshot:
    def save_before(self, slot, _key):
        pass


def states_after(entries):
    """Apply entries with and without a running snapshot; yield both states after each."""
    machines = [Machine(TABLE, 1, Random), Machine(TABLE, 1, Random)]
    machines[1].add_reader(RunningSnapshot())
    for index, lines in enumerate([[f"REDAN.NEEDS.NEWER.VERSION {NEWEST_LEVEL}"], *entries], start=1):
        payload = encode_commands([*map(words, lines)])
        for machine in machines:
            # Seconds pass, because what was given to a client is forgotten only when clients are served later.
            machine.begin_entry(index, 1, START_MS + 1_000 * index, payload)
            machine.replay(payload)
            machine.end_entry()
        yield [(keys_of(each.databases[0]), each.digests.value, each.tables.digest) for each in machines]


@pytest.mark.slow
@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(("wait", "fill"), WAITS)
def test_blocked_clients_are_served_identically_with_and_without_running_snapshot(wait, fill, write):
    def on(key, template):
        return template.replace("@", f"{{t}}{key}").replace("#", str(ord(key)))

    # The compiled code leaves the first key of a slot to Python.
    entries = [["SET {t}x 1"]]
    for number, script in enumerate(permutations([on("a", write), "DEL {t}a", on("a", fill), on("b", fill)])):
        groups = [on(key, "XGROUP CREATE @ g $ MKSTREAM") for key in "ab" if "XREADGROUP" in wait]
        waits = [f"REDAN.WAIT.{wait.split()[0]} n1/1/{number}{ord(key)} 0 {on(key, wait)}" for key in "ab"]
        entries += [["DEL {t}a {t}b"], [*groups, *waits], ["REDAN.TOGETHER", *script]]
    for number, (without_snapshot, with_snapshot) in enumerate(states_after(entries)):
        assert without_snapshot == with_snapshot, entries[number - 1]
