"""Nodes that applied the same entries have the same digest. A difference shows within one full scan of the keys."""

from __future__ import annotations

import random
from binascii import crc32
from collections.abc import Callable

import pytest

from kvservice.keyspace import key_table
from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.slots import SLOTS
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine import digest
from kvservice.state_machine.behaviour_levels import DIGEST_SKIPS_LONG_LISTS
from kvservice.state_machine.machine import Machine
from tests.harness.colliding_keys import colliding_key
from tests.harness.sizes import sized

DATABASES = 4
START_MS = 1_700_000_000_000
KEYS = [b"k%d" % number for number in range(40)] + [b"{tag}%d" % number for number in range(80)]
LINES = (
    "SET {k} {n}", "SET {k} text{n}", "SET {k} {n} PX {ms}", "SET {k} x KEEPTTL", "APPEND {k} tail", "INCR {k}",
    "SETRANGE {k} 3 abc", "GETDEL {k}", "DEL {k} {j}", "PEXPIRE {k} {ms}", "PERSIST {k}", "RENAME {k} {j}",
    "COPY {k} {j} REPLACE", "MOVE {k} 2", "GETEX {k} PX {ms}", "MSET {k} 1 {j} two", "SETBIT {k} 77 1",
    "RENAMENX {k} {j}", "SETNX {k} new", "INCRBYFLOAT {k} 1.5", "EXPIRE {k} -1", "BITOP OR {k} {j} {k}",
)  # fmt: skip


class Replica:
    """A state machine that applies log entries as a node does."""

    def __init__(self) -> None:
        self.machine = Machine(TABLE, DATABASES, random.Random)

    def apply(self, index: int, stamp_ms: int, payload: bytes) -> None:
        """Apply an entry that another node proposed."""
        self.machine.begin_entry(index, 1, stamp_ms, payload)
        if payload:
            self.machine.replay(payload)
        self.machine.end_entry()

    def apply_own(self, index: int, stamp_ms: int, commands: list[list[bytes]], payload: bytes) -> None:
        """Apply an entry that was proposed here, with a failing local read after each write."""
        machine = self.machine
        machine.begin_entry(index, 1, stamp_ms, payload)
        db = 0
        for args in commands:
            if args[0] == b"SELECT":
                db = int(args[1])
                continue
            for line in (args, [b"GETRANGE", args[1], b"no", b"number"]):
                spec = TABLE.spec_for(line)
                machine.execute(db, spec, [line])
        machine.failures.clear()
        machine.end_entry()

    def expire(self, limit: int) -> None:
        """Remove up to ``limit`` expired keys."""
        expire_slice(self.machine.databases, self.machine.clock.stamp_ms, limit)

    def copy(self) -> Replica:
        """Return a new replica that is loaded from a snapshot of this one."""
        other, ours = Replica(), self.machine
        walk, loader = ours.begin_walk(), other.machine.loader()
        while (chunk := walk.next_slice(100)) is not None:
            loader.load(chunk)
        ours.snapshot = None
        other.machine.stand_at(ours.index, ours.term, ours.clock.stamp_ms, loader.chain)
        return other

    @property
    def digest(self) -> int:
        """The current value of the chained digest."""
        return self.machine.digests.value


def some_commands(rng: random.Random) -> list[list[bytes]]:
    commands: list[list[bytes]] = []
    for _ in range(rng.randrange(4)):
        line = rng.choice(LINES)
        key, other = rng.choice(KEYS).decode(), rng.choice(KEYS).decode()
        words = line.format(k=key, j=other, n=rng.randrange(50), ms=rng.randrange(1, 9_000))
        commands.append(words.encode().split())
    if commands and rng.random() < 0.2:
        commands.insert(0, [b"SELECT", b"%d" % rng.randrange(DATABASES)])
    return commands


@pytest.fixture
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits, so that a few dozen keys make a large slot and a step of the scan can end inside a slot."""
    monkeypatch.setattr(key_table, "BUCKET_KEYS_MAX", 4)
    monkeypatch.setattr(key_table, "CHILDREN_MAX", 4)
    monkeypatch.setattr(digest, "ROTATION_KEYS", 7)
    monkeypatch.setattr(digest, "ROTATION_SLOTS", SLOTS)
    monkeypatch.setattr(digest, "ROTATION_ENTRIES", 3)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(3, 6)))
def test_data_checksum_is_equal_on_leader_follower_and_node_restored_from_snapshot(
    seed: int, small_bounds: None
) -> None:
    rng = random.Random(seed)
    proposer, follower, late = Replica(), Replica(), Replica()
    stamp_ms = START_MS
    for index in range(1, 400):
        stamp_ms += rng.choice((0, 1, 200, 700))
        commands = some_commands(rng)
        payload = encode_commands(commands) if commands else b""
        proposer.apply_own(index, stamp_ms, commands, payload)
        for replica in (follower, late):
            replica.apply(index, stamp_ms, payload)
        proposer.expire(1000)
        if rng.random() < 0.1:
            late.expire(3)
        if rng.random() < 0.05:
            late = rng.choice((proposer, follower)).copy()
        assert proposer.digest == follower.digest == late.digest, f"entry {index}: {commands}"
    newest = proposer.machine.digests.checkpoint()
    assert newest is not None
    assert newest == follower.machine.digests.checkpoint() == late.machine.digests.checkpoint()


def other_value(db: Database, key: bytes) -> None:
    db.table.put(key, b"other")


def other_type(db: Database, key: bytes) -> None:
    db.table.put(key, bytearray(b"value"))


def other_deadline(db: Database, key: bytes) -> None:
    db.set_expiry(key, START_MS + 9_000_000)


def missing(db: Database, key: bytes) -> None:
    db.delete(key)


def additional(db: Database, _key: bytes) -> None:
    db.set(b"additional", b"value")


@pytest.mark.parametrize("change", [other_value, other_type, other_deadline, missing, additional])
def test_data_checksum_detects_single_key_that_differs_between_nodes_within_one_full_scan(
    change: Callable[[Database, bytes], None],
) -> None:
    good, bad = Replica(), Replica()
    keys = [b"key:%d" % number for number in range(2000)]
    payload = encode_commands([[b"SET", key, b"value"] for key in keys])
    for replica in (good, bad):
        replica.apply(1, START_MS, payload)
    change(bad.machine.databases[0], keys[1234])
    rotation = SLOTS // digest.ROTATION_SLOTS + len(keys) // digest.ROTATION_KEYS + 2
    for second in range(1, rotation + 1):
        for replica in (good, bad):
            replica.apply(1 + second, START_MS + second * 1000 * digest.ROTATION_SECONDS, b"")
    newest = bad.machine.digests.checkpoint()
    assert newest is not None
    assert good.machine.digests.compare(*newest) is False


def test_data_checksum_detects_key_that_differs_between_nodes_when_that_key_is_written() -> None:
    good, bad = Replica(), Replica()
    for replica in (good, bad):
        replica.apply(1, START_MS, encode_commands([[b"SET", b"k", b"1"]]))
    bad.machine.databases[0].set(b"k", 2)
    for replica in (good, bad):
        replica.apply(2, START_MS + 10_000, encode_commands([[b"APPEND", b"k", b"0"]]))
    assert good.digest != bad.digest


@pytest.mark.parametrize(
    "second", [(2, START_MS, b""), (2, START_MS, b"*1\r\n$7\r\nFLUSHDB\r\n"), (2, START_MS + 1, b"")]
)
def test_data_checksum_depends_on_every_log_entry(second: tuple[int, int, bytes]) -> None:
    one, other = Replica(), Replica()
    for replica in (one, other):
        replica.apply(1, START_MS, b"")
    one.apply(*second)
    other.apply(2, START_MS, encode_commands([[b"FLUSHALL"]]))
    assert one.digest != other.digest


def test_data_checksum_detects_write_that_failed_on_only_one_node() -> None:
    good, bad = Replica(), Replica()
    bad.machine.databases[0].set(b"k", b"no number")
    for replica in (good, bad):
        replica.machine.digests.stand_at(START_MS, digest.ChainState(0, 0, 0, 0, 0))
        replica.apply(1, START_MS, encode_commands([[b"INCR", b"k"]]))
    assert good.digest != bad.digest


@pytest.mark.parametrize(
    "line", ["INCR k", "APPEND k 00", "GETSET k 0", "GETDEL k", "SET k 0 NX", "DEL k", "SET k 0 GET", "MSETNX k 1"]
)
def test_data_checksum_detects_write_whose_reply_differs_on_one_node(line: str) -> None:
    good, bad = Replica(), Replica()
    for replica, number in ((good, 1), (bad, 20)):
        if replica is bad or not line.startswith(("SET k 0 NX", "DEL", "MSETNX")):
            replica.machine.databases[0].set(b"k", number)
        replica.machine.digests.stand_at(START_MS, digest.ChainState(0, 0, 0, 0, 0))
        replica.apply(1, START_MS, encode_commands([line.encode().split()]))
    assert good.digest != bad.digest


def test_data_checksum_is_recorded_for_last_write_before_node_goes_idle() -> None:
    replica = Replica()
    digests = replica.machine.digests
    digests.mark(0)
    assert digests.checkpoint() is None, "nothing was written"
    for index in (1, 2, 3):
        replica.apply(index, START_MS, b"")
    [(first, _)] = [digests.checkpoint() or (0, 0)]
    digests.mark(3)
    assert (first, digests.checkpoint()) == (1, (3, replica.digest))
    digests.mark(3)
    replica.apply(4, START_MS + 1000, b"")
    assert digests.compare(3, replica.digest) is False
    assert digests.checkpoint() == (4, replica.digest)


def test_data_checksum_of_peer_is_not_compared_if_its_log_index_is_too_old_or_not_reached() -> None:
    replica = Replica()
    digests = replica.machine.digests
    assert digests.checkpoint() is None
    for index in range(1, digest.CHECKPOINTS_MAX + 11):
        replica.apply(index, START_MS + index * 1000, b"")
        newest = digests.checkpoint()
        assert newest == (index, replica.digest)
        assert digests.compare(*newest) is True
        assert digests.compare(index, replica.digest ^ 1) is False
    assert digests.compare(10, 0) is None, "forgotten"
    assert digests.compare(11, 0) is False
    assert digests.compare(10_000, 0) is None, "not reached"


def test_data_checksum_is_recorded_once_per_second() -> None:
    replica = Replica()
    seen = set()
    for index in range(1, 1001):
        replica.apply(index, START_MS + index * 10, b"")
        seen.add(replica.machine.digests.checkpoint())
    assert len(seen) == 11


@pytest.mark.parametrize("chain", [None, digest.ChainState(1, 2, 3, 4, 5), digest.ChainState(1, 2, 3, 4, 5, 99)])
def test_node_reports_no_data_checksum_after_loading_snapshot_without_compatible_one(
    chain: digest.ChainState | None,
) -> None:
    replica = Replica()
    replica.machine.stand_at(10, 1, START_MS, chain)
    replica.apply(11, START_MS + 2_000, b"")
    assert replica.machine.digests.state() is None
    assert replica.machine.digests.checkpoint() is None
    assert replica.machine.digests.compare(11, replica.digest) is None


def test_data_checksum_eventually_covers_middle_of_large_value() -> None:
    size = 5 * digest.SAMPLE_BYTES
    good, bad = Replica(), Replica()
    for replica in (good, bad):
        replica.apply(1, START_MS, encode_commands([[b"SETRANGE", b"k", b"%d" % (size - 1), b"x"]]))
    text = bytearray(size)
    text[size // 2] ^= 1
    text[-1:] = b"x"
    bad.machine.databases[0].set(b"k", text)
    for index in range(2, 2 + 4 * 5 + 1):
        for replica in (good, bad):
            replica.apply(index, START_MS + index * 10_000, encode_commands([[b"PERSIST", b"k"]]))
    assert good.digest != bad.digest


def test_data_checksum_reads_limited_number_of_keys_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = Replica()
    payload = encode_commands([[b"SET", b"{tag}%d" % number, b"v"] for number in range(20_000)])
    replica.apply(1, START_MS, payload)
    taken: list[int] = []
    take = digest.Reading._take

    def counted(reading: digest.Reading, db: int, found: list[digest.Found]) -> None:
        taken.append(len(found))
        take(reading, db, found)

    monkeypatch.setattr(digest.Reading, "_take", counted)
    for second in range(1, 100):
        taken.clear()
        replica.apply(1 + second, START_MS + second * 10_000, b"")
        assert sum(taken) <= digest.ROTATION_KEYS + 8


def varied_databases() -> list[Database]:
    """Return sparse slots, large ones and colliding keys, some of which have expired by ``START_MS``."""
    databases = [Database(index, Clock()) for index in range(3)]
    keys = [b"key:%d" % number for number in range(3000)] + [b"{%d}%d" % (number % 3, number) for number in range(3000)]
    keys += [colliding_key(number) for number in range(digest.LIST_KEYS_MAX + 1500)]
    for number, key in enumerate(keys):
        for db in databases[: 1 + (number % 5 == 0) + (number % 50 == 0)]:
            db.set(key, number if number % 2 else b"text %d" % number)
            if number % 4 == 0:
                db.set_expiry(key, START_MS + number % 3)
    return databases


def rotation_of(databases: list[Database], level: int) -> tuple[int, int]:
    """Return the position and a checksum of all results after more than one rotation."""
    position, results = 0, []
    for index in range(100):
        reading = digest.Reading(databases, START_MS, index)
        position = reading.rotate(position, level)
        results.append((position, reading.total & digest.MASK))
    return position, crc32(repr(results).encode())


ROTATION_OF_0_6_0 = (370238182, 372033156)


@pytest.mark.parametrize("bucket_keys", [2, 7, 128])
def test_rotation_of_data_checksum_is_that_of_the_release_and_does_not_depend_on_buckets(
    bucket_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    usual = varied_databases()
    monkeypatch.setattr(key_table, "BUCKET_KEYS_MAX", bucket_keys)
    databases = varied_databases()
    expire_slice(databases, START_MS, 500)
    assert rotation_of(databases, DIGEST_SKIPS_LONG_LISTS - 1) == ROTATION_OF_0_6_0
    assert (
        rotation_of(databases, DIGEST_SKIPS_LONG_LISTS)
        == rotation_of(usual, DIGEST_SKIPS_LONG_LISTS)
        != ROTATION_OF_0_6_0
    )
