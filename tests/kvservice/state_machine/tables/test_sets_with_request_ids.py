"""A write with a request id has one result, whether it is batched, run alone or replayed, and that of the release."""

from __future__ import annotations

from binascii import crc32
from random import Random

import pytest

from kvservice.commands.internal.request_ids import GROWING, ONCE
from kvservice.dispatch.admission.shortcuts import Shortcuts
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.behaviour_levels import RETRIES_HAVE_AGES
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import request_ids, retries
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.state_machine.tables.request_ids import Answer, prefix_for
from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL
from tests.kvservice.fake_node import FakeNode, texts
from tests.kvservice.state_machine.test_snapshot_equivalence import START_MS, keys_of

OWNERS = [b"", prefix_for(b"ann"), prefix_for(b"bob")]
RELEASED = {
    1: (78350726, 5116774634785, 7106838354600285301),
    2: (3039193845, 5118984950722, 1232759922440903065),
    3: (898290102, 13623046200714, 7769795249501517276),
    4: (3263686360, 13619197596693, 5894265192604617014),
    5: (912411036, 13622265525665, 15271706332295258153),
    6: (304354583, 13616431305791, 4299523916921462027),
    7: (530578253, 13615993988121, 1090626931637862565),
}
"""By level, what 0.6.0 gives: a checksum of the replies, and the digests of the request ids and of the state."""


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
    table = machine.request_ids
    return (
        table.answers(),
        table.bytes_used,
        machine.tables.digest,
        machine.digests.value,
        [*map(keys_of, machine.databases)],
    )


@pytest.mark.slow
@pytest.mark.parametrize("level", range(OLDEST_LEVEL, NEWEST_LEVEL + 1))
def test_writes_with_request_ids_leave_the_released_state_on_leader_and_followers(level, monkeypatch):
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 8)
    monkeypatch.setattr(request_ids, "BYTES_MAX", 5500)
    monkeypatch.setattr(retries, "RETRIED_MAX", 2)
    spec = TABLE.find_any(GROWING)
    plain, leader, follower = machines = [Machine(TABLE, 2, Random) for _ in range(3)]
    rng, replies = Random(level), []
    for machine in machines:
        machine.tables.of(FeatureLevel).raise_to(level)
    for index in range(1, 101):
        if index % 5 == 1:
            owners = rng.sample(OWNERS, rng.randint(1, 3))
        db, commands = rng.randrange(2), [random_write(rng, owners, level >= RETRIES_HAVE_AGES) for _ in range(10)]
        payload = encode_commands([[b"SELECT", b"%d" % db], *commands])
        for machine in machines:
            machine.begin_entry(index, 1, START_MS + index, payload)
            if index in (70, 80, 90):
                # As from another shard: an older answer, a newer one, and one with a slot.
                slot, ahead_ms = {70: (-1, -9), 80: (-1, 2), 90: (5, 0)}[index]
                machine.request_ids.load(Answer(b"moved%d" % index, b"", b"", slot, START_MS + index + ahead_ms))
        replies += texts(leader.execute(db, spec, commands))
        plain._replay_in_python(payload, 0)
        follower.replay(payload)
        for machine in machines:
            machine.end_entry()
        assert state_of(leader) == state_of(follower) == state_of(plain)
    if level in RELEASED:
        assert (crc32(repr(replies).encode()), leader.request_ids.digest, leader.digests.value) == RELEASED[level]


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
    monkeypatch.setattr(Shortcuts, "are_open", lambda _shortcuts: False)
    assert together == outcome_of(["a SET k v", last], is_trusted, settings)


@pytest.mark.parametrize("line", ["SET k v", "set k v PX 5", "INCR n", "HSET h f v", "DEL k", "APPEND k v"])
def test_follower_replays_any_write_with_request_id_without_the_general_path(line, monkeypatch):
    follower, command = Machine(TABLE, 1, Random), line.encode().split()
    follower.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    follower.begin_entry(1, 1, START_MS, b"")
    monkeypatch.setattr(follower, "execute", None)
    follower.replay(encode_commands([[GROWING, b"a", *command], [ONCE, b"b", *command], [ONCE, b"b", *command]]))
    assert [answer.request_id for answer in follower.request_ids.answers()] == [b"a", b"b"]


@pytest.mark.parametrize("line", ["SET k v", "set k v EX 9", "HSET h f v", "LPOP q"])
def test_plain_writes_with_idempotency_keys_are_not_admitted_one_by_one(line, monkeypatch):
    node = FakeNode()
    peer = node.peer()
    peer.is_trusted = True
    monkeypatch.setattr(node.replica.admitter, "admit", None)
    assert len(node.run(peer, *[f"{GROWING.decode()} {number} {line}" for number in range(20)], "GET k")) == 21
    assert len(node.machine.request_ids) == 20
