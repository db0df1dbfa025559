"""Tests of WATCH: which changes abort EXEC, and how abandoned watches are removed."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from random import Random

import pytest

from kvservice.keyspace.expiry import expire_slice
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import NULL_ARRAY, OK
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.watched_keys import WatchTable
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.harness.several_clients import SEVERAL, play
from tests.kvservice.commands.makers import KEYS
from tests.kvservice.commands.strategies import ARGUMENTS, pool_of, stores
from tests.kvservice.dispatch.scripts.generated_scripts import TELLS_MORE
from tests.kvservice.fake_clients import Clients
from tests.kvservice.fake_node import Bench, texts

CONVERSATIONS = 60
OF_TIME = {"tracking": ("PX 500",), "keyspace_events": ("PX 300", "events Em", "maxmemory 1")}
"""Scenarios in which a node acts without a command. They run on real nodes in tests/system."""


@pytest.mark.parametrize("path", sorted(SEVERAL.glob("*.txt")), ids=lambda path: path.stem)
def test_multi_client_scenarios_return_replies_expected_by_transcript(path: Path) -> None:
    play(path, Clients(), without=OF_TIME.get(path.stem, ()))


GROUPS = ("string", "bitmap", "generic")
ABOUT_TRANSACTIONS = (b"MULTI", b"MULTI", b"EXEC", b"EXEC", b"DISCARD", b"UNWATCH", b"WATCH", b"WATCH", b"WATCH")


def conversation_of(rng: Random) -> list[tuple[str, list[bytes]]]:
    """Return a random sequence of commands from three clients, as pairs of client and command."""
    # Redis 7.0 and 7.2 reply differently to some commands on collections (tests/kvservice/commands/comparison).
    names = {name for name in set(ARGUMENTS) - TELLS_MORE if TABLE.by_name[name.upper().encode()].group in GROUPS}
    calls = [call for name in sorted(names) for call in pool_of(name)[::7]]
    said: list[tuple[str, list[bytes]]] = []
    for _ in range(120):
        name = rng.choice(ABOUT_TRANSACTIONS)
        about = [name, *rng.sample(KEYS, 2)] if name == b"WATCH" else [name]
        call = rng.choice((about, about, rng.choice(stores()), rng.choice(calls)))
        said.append((rng.choice("abc"), call))
    return said


@pytest.mark.slow
def test_random_watch_and_multi_commands_from_three_clients_match_redis() -> None:
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    rng = Random(7)
    seen: Counter[bytes] = Counter()
    with Oracle() as oracle:
        for _ in range(CONVERSATIONS):
            ours = Clients()
            theirs = {name: oracle.connect() for name in "abc"}
            oracle.send([[b"FLUSHALL"]])
            said: list[str] = []
            for client, call in conversation_of(rng):
                ours.send(client, call)
                [(_, reply)] = ours.received()
                [expected] = theirs[client].send([call])
                said.append(f"{client}> {b' '.join(call)!r}")
                assert reply == expected, "\n".join(said)
                if call == [b"EXEC"]:
                    seen[expected[:3]] += 1
            for connection in theirs.values():
                connection.socket.close()
    assert min(seen[b"*-1"], seen[b"-EX"], seen[b"-ER"]) > 3, "keys changed, commands could not be queued, no MULTI"
    assert sum(count for start, count in seen.items() if start[:1] == b"*") > 100


@pytest.fixture
def bench() -> Bench:
    return Bench()


def table_of(bench: Bench) -> WatchTable:
    return bench.machine.context.tables.of(WatchTable)


def settle(bench: Bench) -> None:
    for _ in range(10):
        bench.turn()
        bench.commit()


@pytest.mark.parametrize("end", ["EXEC", "DISCARD", "RESET", "UNWATCH", "a spoilt EXEC", "a closed connection"])
def test_watch_is_released_by_exec_discard_reset_unwatch_and_disconnect(bench: Bench, end: str) -> None:
    peer = bench.peer()
    bench.run(peer, "WATCH a b")
    assert len(table_of(bench)) == 1
    assert bench.machine.databases[0].saver is not None
    if end == "a closed connection":
        bench.connections.transactions.end(peer)
    else:
        before = {"EXEC": ["MULTI"], "DISCARD": ["MULTI"], "a spoilt EXEC": ["MULTI", "NOSUCH"]}.get(end, [])
        bench.run(peer, *before, end.split()[-1])
    settle(bench)
    assert len(table_of(bench)) == 0
    assert table_of(bench).bytes_used == 0
    assert bench.machine.databases[0].saver is None, "nothing is slower than before"
    assert bench.machine.tables.digest == 0


def test_failed_watch_removal_is_retried(bench: Bench) -> None:
    peer = bench.peer()
    bench.run(peer, "WATCH a")
    bench.lead("n2", 2)
    bench.connections.transactions.end(peer)
    bench.turn()
    bench.now_s += 100
    bench.fire_timers()
    settle(bench)
    assert len(table_of(bench)) == 1
    bench.lead("n1", 3, is_leader=True)
    bench.now_s += 100
    bench.connections.watches.tidy()
    settle(bench)
    assert len(table_of(bench)) == 0


def test_restarted_node_removes_watches_from_before_restart(bench: Bench) -> None:
    bench.replica.begin_incarnation("n1", 1)
    bench.run(bench.peer(), "WATCH a")
    bench.replica.begin_incarnation("n1", 2)
    peer = bench.peer()
    bench.run(peer, "WATCH b")
    bench.now_s += 2
    bench.connections.watches.tidy()
    settle(bench)
    assert len(table_of(bench)) == 1
    assert bench.run(peer, "MULTI", "PING", "EXEC")[-1] != NULL_ARRAY


def test_leader_removes_watches_of_node_that_stays_down(bench: Bench) -> None:
    machine = bench.machine
    machine.begin_entry(1, 1, 1, b"")
    machine.context.call([b"REDAN.WATCH", b"gone/7/1", b"a"])
    machine.end_entry()
    for seconds, left in ((2.0, 1), (9.0, 1), (2.0, 0)):
        bench.now_s += seconds
        bench.connections.watches.tidy()
        settle(bench)
        assert len(table_of(bench)) == left


def test_exec_aborts_when_its_watch_is_missing_from_replicated_state(bench: Bench) -> None:
    peer = bench.peer()
    bench.run(peer, "WATCH a")
    table_of(bench).forget([peer.watch])
    assert bench.run(peer, "MULTI", "SET a 1", "EXEC", "EXISTS a")[-2:] == [NULL_ARRAY, 0]


def test_watched_key_count_grows_with_watch_and_resets_at_exec(bench: Bench) -> None:
    peer = bench.peer()
    bench.run(peer, "WATCH a b", "WATCH c")
    assert peer.keys_watched == 3
    bench.run(peer, "MULTI", "EXEC")
    assert peer.keys_watched == 0


def test_watch_returns_tryagain_when_too_many_keys_are_watched(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvservice.state_machine.tables.watched_keys.BYTES_MAX", 1000)
    peer = bench.peer()
    assert texts(bench.run(peer, "WATCH a", "WATCH b c d")) == [
        "OK",
        "TRYAGAIN too many keys are watched in the cluster",
    ]
    assert bench.run(peer, "UNWATCH", "WATCH b") == [OK, OK]


@pytest.mark.parametrize("line", ["SET k 1", "SET k 123456789012345678901234567890", "MSET j 1 k 2", "GETDEL k"])
def test_write_to_watched_key_aborts_exec_on_leader_and_on_replay(bench: Bench, line: str) -> None:
    peer = bench.peer()
    bench.run(peer, "MSET j 1 k 1 l 1", "WATCH k")
    bench.run(bench.peer(), "SET l 2", line, "SET m 2")
    twin = Machine(bench.machine.table, 16, bench.machine.context._random_source_for)
    assert bench.run(peer, "MULTI", "INCR seen", "EXEC")[-1] is NULL_ARRAY
    for entry in bench.node.log:
        twin.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        twin.replay(entry.payload)
        twin.end_entry()
    assert twin.databases[0].get(b"seen") is None
    assert twin.is_equal(bench.machine)


def test_watch_outcome_is_same_whether_or_not_expired_key_was_already_removed(bench: Bench) -> None:
    bench.replica.runner.wall_clock_ms = lambda: bench.node.now_ms
    peer, late = bench.peer(), bench.peer()
    bench.run(peer, "SET k 1 PX 100", "WATCH k")
    bench.node.now_ms += 200
    bench.run(late, "WATCH k", "DEL k")
    for watching, reply in ((peer, NULL_ARRAY), (late, [1])):
        assert bench.run(watching, "MULTI", "INCR seen", "EXEC")[-1] == reply
    twin = Machine(bench.machine.table, 16, bench.machine.context._random_source_for)
    for entry in bench.node.log:
        expire_slice(twin.databases, entry.stamp_ms, 100)
        twin.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        twin.replay(entry.payload)
        twin.end_entry()
    assert twin.is_equal(bench.machine)


def test_snapshot_preserves_watched_keys(bench: Bench) -> None:
    peer, broken = bench.peer(), bench.peer()
    bench.run(peer, "SET k 1", "WATCH k nosuch")
    bench.run(broken, "WATCH j")
    bench.run(bench.peer(), "SET j 1")
    walk = bench.machine.begin_walk()
    fresh = Machine(bench.machine.table, 16, bench.machine.context._random_source_for)
    loader = fresh.loader()
    while (chunk := walk.next_slice(1000)) is not None:
        loader.load(chunk)
    bench.machine.snapshot = None
    assert fresh.tables.digest == bench.machine.tables.digest != 0
    bench.machine.replace_by(fresh)
    assert bench.machine.databases[0].watches is not None
    assert bench.run(broken, "MULTI", "PING", "EXEC")[-1] is NULL_ARRAY
    bench.run(bench.peer(), "SET nosuch 1")
    assert bench.run(peer, "MULTI", "PING", "EXEC")[-1] is NULL_ARRAY
