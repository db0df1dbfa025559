"""A write with a request id is applied once, regardless of retries, restarts and the node that receives it."""

from __future__ import annotations

import random
from hashlib import blake2b

import pytest

from kvservice.commands.internal.request_ids import GROWING, ONCE, wrapped
from kvservice.errors import RedanError
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables import request_ids
from kvservice.state_machine.tables.request_ids import Answer, RequestIdTable

START_MS = 1_700_000_000_000


class Replica:
    """A state machine that applies one command per log entry."""

    def __init__(self) -> None:
        self.machine = Machine(TABLE, 4, random.Random)

    def run(self, line: str, request_id: str, db: int = 0) -> Reply:
        """Run a write as the node that proposed it; an error is an ErrorReply."""
        command = line.encode().split()
        args = wrapped(TABLE, request_id.encode(), command)
        its_spec = TABLE.find_any(args[0])
        assert its_spec is not None
        self._begin(b"")
        [reply] = self.machine.execute(db, its_spec, [args])
        self.machine.end_entry()
        return reply

    def replay(self, line: str, request_id: str, db: int = 0) -> None:
        """Run a write as a node that reads it from the log."""
        command = line.encode().split()
        self._begin(b"")
        selected = [[b"SELECT", b"%d" % db]] if db else []
        self.machine.replay(encode_commands([*selected, wrapped(TABLE, request_id.encode(), command)]))
        self.machine.end_entry()

    def _begin(self, payload: bytes) -> None:
        self.machine.begin_entry(self.machine.index + 1, 1, START_MS, payload)

    def get(self, key: bytes, db: int = 0) -> object:
        """Return what is stored."""
        return self.machine.databases[db].get(key)


@pytest.fixture
def replica() -> Replica:
    return Replica()


def test_write_repeated_with_same_idempotency_key_returns_first_reply_and_changes_nothing(replica: Replica) -> None:
    assert [replica.run("INCR k", "a"), replica.run("INCR k", "a"), replica.run("INCR k", "b")] == [1, 1, 2]
    assert replica.run("INCR k", "a") == 1
    assert replica.get(b"k") == 2


def test_retry_with_idempotency_key_returns_original_reply_of_any_type(replica: Replica) -> None:
    lines = ("SET k v", "SET k w GET", "SET k v NX", "DEL none", "GETDEL k", "BITFIELD b INCRBY u8 0 1 GET u4 0")
    first = [replica.run(line, line[:20]) for line in lines]
    assert first == [OK, b"v", None, 0, b"w", [1, 0]]
    assert [replica.run(line, line[:20]) for line in lines] == first


def test_retry_with_idempotency_key_returns_original_error(replica: Replica) -> None:
    replica.run("SET k text", "a")
    first = replica.run("INCR k", "b")
    assert isinstance(first, ErrorReply)
    replica.run("SET k 5", "c")
    assert replica.run("INCR k", "b") == first
    assert replica.get(b"k") == 5


@pytest.mark.parametrize(("line", "db"), [("INCR j", 0), ("INCRBY k 1", 0), ("INCR k", 1)])
def test_idempotency_key_reused_with_different_command_or_database_is_rejected(
    replica: Replica, line: str, db: int
) -> None:
    replica.run("INCR k", "a")
    reply = replica.run(line, "a", db)
    assert isinstance(reply, ErrorReply)
    assert (reply.cause.reason, reply.cause.grpc_status) == ("REQUEST_ID_REUSED", "INVALID_ARGUMENT")
    assert replica.run("INCR k", "a") == 1
    assert replica.get(b"k") == 1


def test_follower_stores_same_idempotency_keys_and_replies_as_leader() -> None:
    proposer, follower = Replica(), Replica()
    for line, request_id in (("INCR k", "a"), ("INCR k", "a"), ("APPEND k x", "b"), ("INCR k", "c"), ("INCR k", "c")):
        proposer.run(line, request_id)
        follower.replay(line, request_id)
    assert follower.machine.request_ids.answers() == proposer.machine.request_ids.answers()
    assert follower.machine.digests.value == proposer.machine.digests.value
    assert follower.run("APPEND k x", "b") == 2, "the first answer, after a failover"


def test_replayed_write_with_idempotency_key_applies_to_its_selected_database() -> None:
    proposer, follower = Replica(), Replica()
    proposer.run("SET k v", "a", 2)
    follower.replay("SET k v", "a", 2)
    assert follower.get(b"k", 2) == b"v"
    assert follower.machine.request_ids.answers() == proposer.machine.request_ids.answers()


def test_oldest_idempotency_keys_are_evicted_at_count_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 3)
    table = RequestIdTable()
    for number in range(5):
        table.remember(b"%d" % number, b"", number)
    assert [answer.request_id for answer in table.answers()] == [b"2", b"3", b"4"]
    assert table.first_reply(b"1", b"") is None
    assert table.first_reply(b"2", b"") == (2,)
    check(table)


def test_oldest_idempotency_keys_are_evicted_at_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_ids, "BYTES_MAX", 10_000)
    table = RequestIdTable()
    for number in range(8):
        table.remember(b"%d" % number, b"", bytes(2_000))
        assert table.bytes_used <= 10_000
    assert len(table) == 4
    check(table)


def test_idempotency_keys_are_evicted_oldest_first_even_if_they_came_from_other_shards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_ids, "REQUESTS_MAX", 12)
    rng, table = random.Random(1), RequestIdTable()
    expected: list[Answer] = []
    for step in range(3_000):
        slot, request_id = rng.randrange(8), b"%d" % rng.randrange(40)
        if step % 7 == 0:
            table.remove_slots([slot])
            expected = [answer for answer in expected if answer.slot != slot]
        elif step % 100 == 1:
            loaded = RequestIdTable()
            for answer in table.answers():
                loaded.load(answer)
            table.take(loaded)
        elif not table.knows(request_id):
            expected.append(Answer(request_id, b"", b"", slot, 9 + step // 4 - rng.choice([0, rng.randrange(9)])))
            table.load(expected[-1])
            if len(expected) > 12:
                expected.remove(min(expected, key=lambda answer: answer.stamp_ms))
        assert table.answers() == expected
    check(table)


def check(table: RequestIdTable) -> None:
    """Raise AssertionError unless the table's byte count and digest match its cached replies."""
    assert table.bytes_used == sum(answer.cost for answer in table.answers())
    assert table.digest == sum(answer.digest for answer in table.answers())


def test_retry_with_idempotency_key_returns_error_if_first_reply_was_too_large_to_keep(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(request_ids, "REPLY_BYTES_MAX", 100)
    replica = Replica()
    replica.run(f"SET k {'x' * 200}", "a")
    assert replica.run("GETDEL k", "b") == b"x" * 200
    reply = replica.run("GETDEL k", "b")
    assert isinstance(reply, ErrorReply)
    assert reply.cause.reason == "REPLY_NOT_KEPT"


def test_checksum_stored_with_idempotency_key_differs_for_different_commands_or_replies() -> None:
    digests = {
        Answer(*parts).digest
        for parts in ((b"a", b"b", b"c"), (b"x", b"b", b"c"), (b"a", b"x", b"c"), (b"a", b"b", b"x"))
    }
    assert len(digests) == 4
    assert request_ids.digest_of(0, [b"SET", b"ab", b"c"]) != request_ids.digest_of(0, [b"SET", b"a", b"bc"])


@pytest.mark.parametrize("value_bytes", [0, 1, 1023, 1024, 5000])
def test_command_checksum_stored_with_idempotency_key_matches_earlier_releases(value_bytes) -> None:
    value = b"%" * value_bytes
    stored = blake2b(b"7:3:SET:2:k\0:%d:" % value_bytes + value, digest_size=16).digest()
    assert request_ids.digest_of(7, [b"SET", b"k\0", value]) == stored


def test_internal_commands_for_idempotency_keys_are_hidden_from_clients() -> None:
    for name in (ONCE, GROWING):
        assert TABLE.find(name) is None
        assert TABLE.find(name.lower()) is None
        spec = TABLE.find_any(name)
        assert spec is not None
        assert spec not in TABLE.specs
    assert TABLE.find_any(b"get") is TABLE.find(b"GET")
    assert TABLE.find_any(b"nothing") is None


@pytest.mark.parametrize(("line", "name"), [("SET k v", GROWING), ("DEL k", ONCE)])
def test_command_keeps_its_denyoom_flag_and_key_list_when_sent_with_idempotency_key(line: str, name: bytes) -> None:
    command = line.encode().split()
    spec = TABLE.find(command[0])
    assert spec is not None
    args = wrapped(TABLE, b"a", command)
    assert args[0] == name
    its_spec = TABLE.find_any(name)
    assert its_spec is not None
    assert its_spec.deny_oom == spec.deny_oom
    assert list(its_spec.keys_of(args)) == [b"k"]


def test_running_snapshot_saves_keys_before_write_with_idempotency_key_changes_them(replica: Replica) -> None:
    saved: list[int] = []

    class Saver:
        def save_before(self, slot: int, _key: bytes) -> None:
            saved.append(slot)

    replica.machine.snapshot = Saver()
    replica.run("MSET a 1 b 2", "x")
    assert len(set(saved)) == 2


def test_error_saved_for_idempotency_key_is_raised_again_with_original_text_and_reason() -> None:
    table = RequestIdTable()

    class OddError(RedanError):
        reason = "ODD"

    table.remember(b"a", b"", ErrorReply(OddError("odd")))
    with pytest.raises(RedanError, match="odd") as caught:
        table.first_reply(b"a", b"")
    assert caught.value.reason == "ODD"
