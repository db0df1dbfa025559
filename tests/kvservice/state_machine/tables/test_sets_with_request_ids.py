"""The fast paths of a plain SET with a request id give the results of the general path, with fewer steps."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.internal import request_ids as wrappers
from kvservice.commands.internal.request_ids import GROWING
from kvservice.dispatch import connections
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import request_ids, retries
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.state_machine.tables.request_ids import Answer, prefix_for
from replication.feature_level import LEVEL_8, NEWEST_LEVEL, OLDEST_LEVEL
from tests.harness.work import steps_of
from tests.kvservice.fake_node import FakeNode, texts
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, keys_of

OWNERS = [b"", prefix_for(b"ann"), prefix_for(b"bob")]


def random_write(rng, owners, may_retry):
    key = rng.choice([b"", b"k\0"])
    value = rng.choice([b"", b"7", b"7", b"7", b"v" * rng.randrange(4093, 4098)])
    others = [
        [b"set", key, value], [b"SET", key, value, b"PX", b"2"], [b"RPUSH", key, value], [b"DEL", key],
        [b"REDAN.EXEC", b"", b"2", b"GET", key],
    ]  # fmt: skip
    command = [b"SET", key, value] if rng.random() < 0.8 else rng.choice(others)
    request_id = rng.choice(owners) + b"%d" % rng.randrange(12)
    if may_retry and rng.random() < 0.1:
        request_id = retries.as_retry(request_id, rng.randrange(4), 2 * START_MS)
    return [GROWING, request_id, *command]


def state_of(machine):
    table = {
        name: value
        for name, value in vars(machine.request_ids).items()
        if name not in ("_stamp_ms", "_level", "_retries")
    }
    return table, machine.tables.digest, machine.digests.value, [*map(keys_of, machine.databases)]


@pytest.mark.slow
@pytest.mark.parametrize("level", range(OLDEST_LEVEL, NEWEST_LEVEL + 1))
def test_set_command_with_idempotency_key_behaves_the_same_in_c_extension_and_python(level, monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 8)
    monkeypatch.setattr(request_ids, "BYTES_MAX", 5500)
    monkeypatch.setattr(retries, "RETRIED_MAX", 2)
    monkeypatch.setattr(wrappers, "in_front_of", lambda general: general)
    spec = TABLE.find_any(GROWING)
    [in_python] = [each for each in wrappers._specs(TABLE) if each.name == spec.name]
    plain, leader, follower = machines = [Machine(TABLE, 2, Random) for _ in range(3)]
    rng = Random(level)
    for machine in machines:
        machine.tables.of(FeatureLevel).raise_to(level)
    for index in range(1, 101):
        if index % 5 == 1:
            owners = rng.sample(OWNERS, rng.randint(1, 3))
        db, commands = rng.randrange(2), [random_write(rng, owners, level >= LEVEL_8) for _ in range(10)]
        payload = encode_commands([[b"SELECT", b"%d" % db], *commands])
        for machine in machines:
            machine.begin_entry(index, 1, START_MS + index, payload)
            if index in (70, 80, 90):
                # As from another shard: an older answer, a newer one, and one with a slot.
                slot, ahead_ms = {70: (-1, -9), 80: (-1, 2), 90: (5, 0)}[index]
                machine.request_ids.load(Answer(b"moved%d" % index, b"", b"", slot, START_MS + index + ahead_ms))
        assert texts(leader.execute(db, spec, commands)) == texts(plain.execute(db, in_python, commands))
        follower.replay(payload)
        for machine in machines:
            machine.end_entry()
        assert state_of(leader) == state_of(follower) == state_of(plain)


def outcome_of(lines, is_trusted, settings):
    node = FakeNode(**settings)
    peer = node.peer()
    peer.is_trusted = is_trusted
    replies = texts(node.run(peer, *[f"{GROWING.decode()} {line}" for line in lines]))
    counts = [(spec.name, stats.calls, stats.failed) for spec, stats in node.replica.stats.public_commands()]
    return replies, node.payloads(), counts


@pytest.mark.parametrize(
    ("last", "is_trusted", "settings"),
    [
        ("b SET k w", True, {}),
        ("a SET k reused", True, {}),
        ("b SET k w", False, {}),
        ("b SET k w", True, {"requirepass": "secret"}),
        ("b SET k w", True, {"maxmemory": 1}),
        pytest.param(f"b SET {'k' * 2000} w", True, {"key_bytes_max": 1024}, id="long key"),
        pytest.param(f"b APPEND k {'w' * 2000}", True, {"value_bytes_max": 1024, "key_bytes_max": 1024}, id="growth"),
    ],
)
def test_set_commands_with_idempotency_keys_behave_the_same_batched_and_one_by_one(
    last, is_trusted, settings, monkeypatch
):
    together = outcome_of(["a SET k v", last], is_trusted, settings)
    monkeypatch.setattr(connections, "are_plain_sets", lambda _commands: False)
    assert together == outcome_of(["a SET k v", last], is_trusted, settings)


def steps_on_leader_and_follower(name):
    node, follower = FakeNode(), Machine(TABLE, 1, Random)
    peer = node.peer()
    peer.is_trusted = True
    lines = [f"{GROWING.decode()} {number} {name} k v" for number in range(200)]
    on_leader = steps_of(lambda: node.run(peer, *lines))
    follower.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    follower.begin_entry(1, 1, START_MS, b"")
    on_follower = steps_of(lambda: follower.replay(node.payloads()[-1]))
    assert len(follower.request_ids) == 8
    return on_leader, on_follower


def test_optimized_set_with_idempotency_key_takes_under_a_third_of_the_steps_of_regular_set(monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 8)
    # Only the name in upper case, which the APIs send, takes the fast paths.
    for fast, general in zip(steps_on_leader_and_follower("SET"), steps_on_leader_and_follower("set"), strict=True):
        assert 3 * fast < general
