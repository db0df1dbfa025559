"""Every command emits the same keyspace events as in Redis."""

from __future__ import annotations

import shlex
from binascii import crc32
from collections.abc import Iterator
from random import Random

import pytest

from kvservice.commands.generic.dump import dumped
from kvservice.commands.internal.notifications import WATCH
from kvservice.keyspace import events
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.events import letters_of
from kvservice.node.commands.registry import TABLE
from tests.harness.oracle import Connection, Oracle
from tests.harness.resp2 import bulk_of, parts_of
from tests.harness.server_plane import Caller
from tests.kvservice.commands.general_paths import bypass_replayer
from tests.kvservice.commands.hearing import Heard, Hearing, conversation
from tests.kvservice.commands.makers import DATABASES, KEYS
from tests.kvservice.commands.sorted_set_calls import TEXTS
from tests.kvservice.commands.strategies import ARGUMENTS, STORES, pool_of, stores
from tests.kvservice.commands.test_changes import STORY

USUAL = EncodingLimits({})
CALLS = 4000
CHANGES_MIN = 5


class Listener:
    """A client of the real server that hears of all keys."""

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle
        oracle.send([[b"SELECT", b"0"], [b"FLUSHALL"], [b"CONFIG", b"SET", b"notify-keyspace-events", b"EAn"]])
        self._connection: Connection = oracle.connect()
        self._connection.send([[b"PSUBSCRIBE", b"*"]])

    def say(self, args: list[bytes]) -> list[Heard]:
        """Let the server run a command; return what was heard of it."""
        self._oracle.send([args])
        heard = []
        reply = self._connection.send([[b"PING"]])[0]
        while len(parts := parts_of(reply)) == 4:
            heard.append((bulk_of(parts[2]), bulk_of(parts[3])))
            reply = self._connection.receive()
        return heard

    def close(self) -> None:
        self._connection.socket.close()
        self._oracle.send([[b"CONFIG", b"SET", b"notify-keyspace-events", b""], [b"SELECT", b"0"]])


@pytest.fixture
def listener(oracle: Oracle) -> Iterator[Listener]:
    listener = Listener(oracle)
    yield listener
    listener.close()


def is_same(ours: list[Heard], theirs: list[Heard]) -> bool:
    """Tell whether both have told the same. What is past from the start expires in Redis a little later."""
    left, right = ([heard for heard in told if not heard[0].endswith(b":expired")] for told in (ours, theirs))
    return left == right


def test_fixed_sequence_of_write_commands_emits_same_keyspace_events_as_redis(listener: Listener) -> None:
    hearing = Hearing()
    hearing.taken()
    for args in story():
        hearing.run(args)
        ours, theirs = hearing.taken(), listener.say(args)
        assert is_same(ours, theirs), (args, ours, theirs)


@pytest.mark.slow
def test_random_commands_emit_same_keyspace_events_as_redis(listener: Listener) -> None:
    hearing = Hearing()
    hearing.taken()
    told = 0
    for args in conversation(1, CALLS):
        hearing.run(args)
        ours, theirs = hearing.taken(), listener.say(args)
        assert is_same(ours, theirs), (args, ours, theirs)
        told += len(theirs)
    assert told > CALLS // 4


def story() -> list[list[bytes]]:
    return [
        [word.encode() for word in shlex.split(line)] for line in STORY.replace("\n", " | ").strip(" |").split(" | ")
    ]


def state_of(hearing: Hearing) -> dict[tuple[int, bytes], int]:
    """Return a number for each key that differs when its value or deadline does."""
    databases = [hearing.machine.databases[index] for index in DATABASES]
    return {
        (db.index, key): crc32(repr((dumped(value, USUAL), db.expiry_of(key))).encode())
        for db in databases
        for key in (*KEYS, TEXTS)
        if (value := db.get(key)) is not None
    }


ABOUT_DELIVERIES = ("xreadgroup", "xack", "xclaim", "xautoclaim")
"""Redis tells nobody which consumer has which entry."""


@pytest.mark.slow
def test_every_key_changed_by_write_command_is_reported_to_clients_watching_for_changes() -> None:
    hearing, rng = Hearing(""), Random(1)
    hearing.apply([WATCH])
    machine = hearing.machine
    silent = []
    for name in ARGUMENTS:
        spec = TABLE.find(name.encode())
        if spec is None or not spec.is_write or name in ABOUT_DELIVERIES:
            continue
        changed = 0
        for call in rng.sample(pool_of(name), len(pool_of(name))):
            hearing.run([b"FLUSHALL"])
            for stored in rng.choices(stores(rng.choice([*STORES])), k=3):
                hearing.run(stored)
            before = state_of(hearing)
            hearing.run(call)
            after = state_of(hearing)
            changes = machine.notifications.history.since((machine.index, 0), CALLS)
            for place in before.keys() | after.keys():
                if before.get(place) != after.get(place):
                    changed += 1
                    told = {change.kind == events.WHOLE or (change.db, change.key) == place for change in changes}
                    assert True in told, (call, place)
            if changed >= CHANGES_MIN:
                break
        if not changed:
            silent.append(name)
    assert silent == [], "these calls never change anything"


@pytest.mark.slow
def test_compiled_replay_emits_same_keyspace_events_as_running_commands_one_by_one() -> None:
    compiled, general = Hearing(), Hearing()
    bypass_replayer(general.machine)
    calls = [call for call in conversation(24, 3000) if call[0].upper() not in (b"FLUSHALL", b"FLUSHDB", b"SWAPDB")]
    # A call with a wrong number of arguments never gets into the log.
    calls = [call for call in calls if (spec := TABLE.find(call[0])) and spec.arity_min <= len(call) <= spec.arity_max]
    for at in range(0, len(calls), 5):
        pairs = [[b"SET", b"plain:%d" % (number % 7), b"%d" % at] for number in range(at, at + 4)]
        for hearing in (compiled, general):
            hearing.apply(*pairs, *calls[at : at + 5])
            hearing.now_ms += 1000
    assert compiled.heard == general.heard
    assert len(compiled.heard) > 3000


@pytest.mark.parametrize(
    ("asked", "shown"),
    [("KEA", "AKE"), ("Egx", "gxE"), ("g$lshzxetdK", "AK"), ("Em", "Em"), ("nE", "nE"), ("AnE", "AE"), ("", "")],
)
def test_notify_keyspace_events_flags_are_normalized_as_in_redis(oracle: Oracle, asked: str, shown: str) -> None:
    assert events.shown(letters_of(asked)) == shown
    ask = [
        [b"CONFIG", b"SET", b"notify-keyspace-events", asked.encode()],
        [b"CONFIG", b"GET", b"notify-keyspace-events"],
    ]
    assert bulk_of(parts_of(oracle.send(ask)[1])[1]) == shown.encode()
    oracle.send([[b"CONFIG", b"SET", b"notify-keyspace-events", b""]])


def test_invalid_notify_keyspace_events_flag_is_rejected_as_in_redis(oracle: Oracle) -> None:
    line = "CONFIG SET notify-keyspace-events KEq"
    assert Caller().text(line) == oracle.send([[word.encode() for word in line.split()]])[0].decode().strip()
