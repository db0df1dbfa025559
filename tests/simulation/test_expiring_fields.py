"""Hash field expiry in simulated clusters, and the model that checks it."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from kvservice.keyspace import pausing
from kvservice.simulation import field_models
from kvservice.simulation.field_clients import field_command, hashes_of, result_of
from kvservice.simulation.history import Operation
from kvservice.simulation.linearizability import check
from kvservice.simulation.world import World
from tests.harness.oracle import REDIS_8_8, Oracle
from tests.harness.sizes import first_in_ci
from tests.simulation.planted_bugs import FIELDS
from tests.simulation.runs import run_until
from tests.simulation.test_models import told

RUNS = {
    "failovers": FIELDS._replace(faults=("transfer", "partition", "pause", "members")),
    "snapshots": FIELDS._replace(faults=("snapshot", "kill", "wipe", "power cut")),
    "clock steps": FIELDS._replace(faults=("clock step", "transfer", "kill")),
    "leases": FIELDS._replace(faults=("partition", "slow link"), lease=True),
    "notifications": FIELDS._replace(watchers=2),
    "entries that pause": FIELDS._replace(entry_pause_us=15_000),
}


@pytest.mark.parametrize("name", first_in_ci(RUNS, 2))
@pytest.mark.slow
def test_hash_field_expiry_is_linearizable_under_simulated_faults(name, monkeypatch):
    monkeypatch.setattr(pausing, "PIECE", 1)
    world = World(2, RUNS[name]._replace(fault_seconds=15))
    hashes = hashes_of(world.clients)
    run_until(world, 15, lambda: hashes.checked > 100)
    assert hashes.undecided == 0


@pytest.mark.tools
def test_simulator_model_of_hash_field_expiry_returns_same_replies_as_redis():
    random, numbers, state, asked = Random(1), count(), None, set()
    with Oracle(server=REDIS_8_8) as oracle:
        start_ms = int(told(oracle.send([[b"TIME"]])[0])[0]) * 1000
        for _ in range(4000):
            # Each deadline has either passed already or is later than the end of the test.
            ttl_ms = random.choice((0, *range(3_600_000, 7_200_000, 600_123)))
            now_ms = start_ms - 5000
            command = field_command(random, b"k", ttl_ms, now_ms, lambda: b"%d" % next(numbers))
            if command[0] == b"PEXPIRE" and not ttl_ms:
                continue
            (seconds, micros), reply = told(oracle.send([[b"MULTI"], [b"TIME"], command, [b"EXEC"]])[-1])
            now_ms = int(seconds) * 1000 + int(micros) // 1000
            for args in (field_models.tick(b"k", now_ms, names_key=True), field_models.timed(command, now_ms, now_ms)):
                state, expected = field_models.STEPS[args[0]](state, args)
            assert result_of(command, reply) == expected, command
            asked.add(command[0])
    assert asked == set(field_models.COMMANDS)


def is_linearizable(*lines, ahead_ms=0):
    """Check a sequence of (timestamp, whether the entry names the key) and (command, result, earliest time) items."""
    operations = []
    for at, (first, second, *earliest) in enumerate(lines):
        if isinstance(first, int):
            args, result = field_models.tick(b"k", first, names_key=second, ahead_ms=ahead_ms), None
        else:
            args, result = field_models.timed(first.encode().split(), *earliest or [0], 1000), second
        is_unknown = result is ...
        operations.append(
            Operation("c", 2 * at, None if is_unknown else 2 * at + 1, (args,), None if is_unknown else (result,))
        )
    return not check(operations, steps=field_models.STEPS).violations


SET = (100, True), ("HSETEX k PX 10 FIELDS 1 f v", 1)


def test_consistency_checker_expects_hash_field_to_expire_when_leader_timestamp_reaches_deadline():
    assert is_linearizable(*SET, (109, False), ("HGET k f", b"v"), (110, False), ("HGET k f", None))
    assert not is_linearizable(*SET, (109, False), ("HGET k f", None))
    assert not is_linearizable(*SET, (110, False), ("HGET k f", b"v"))


def test_consistency_checker_rejects_read_after_field_expiry_if_leader_timestamp_did_not_advance():
    assert not is_linearizable(*SET, ("HGET k f", b"v", 110))
    assert not is_linearizable(*SET, ("HGET k f", None, 110))


def test_consistency_checker_counts_ttl_of_unanswered_write_from_any_log_entry_with_its_key():
    lost = ("HSETEX k PX 10 FIELDS 1 f v", ...), (100, True), (101, False), (102, True), (103, False)
    possible = [ms for ms in range(105, 120) if is_linearizable(*lost, ("HPEXPIRETIME k FIELDS 1 f", (ms,)))]
    assert possible == [110, 112]


def test_consistency_checker_lets_only_a_script_refuse_a_time_after_that_of_the_last_entry():
    def may_refuse(name, time_ms, ahead_ms=50):
        refusal = f"{name} {time_ms} FIELDS 1 f", field_models.REFUSED
        return is_linearizable((100, False), refusal, ahead_ms=ahead_ms)

    times_ms = (50, 51, 100, 101, 1000, 1001)
    in_script = b" ".join(field_models.refused_in_script([b"HPEXPIREAT", b"k"])).decode()
    assert [ms for ms in times_ms if may_refuse("HPEXPIREAT k", ms)] == [51, 100]
    assert [ms for ms in times_ms if may_refuse(in_script, ms)] == [51, 100, 101, 1000]
    assert not may_refuse(in_script, 101, ahead_ms=0)
