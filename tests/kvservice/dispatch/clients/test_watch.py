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
from tests.kvservice.fake_node import FakeNode, texts

CONVERSATIONS = 60
OF_TIME = {"tracking": ("PX 500",), "keyspace_events": ("PX 300", "events Em", "maxmemory 1")}
"""Scenarios in which a node acts without a command. They run on real nodes in tests/system."""


@pytest.mark.parametrize("path", sorted(SEVERAL.glob("*.txt")), ids=lambda path: path.stem)
def test_multi_client_scenarios_return_replies_recorded_in_transcript_files(path: Path) -> None:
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
def node() -> FakeNode:
    return FakeNode()


def table_of(node: FakeNode) -> WatchTable:
    return node.machine.leader_watches


def trusted_peer(node: FakeNode):
    """Return a client that may send the commands of replicated watches, as a member of 0.7.0 does."""
    peer = node.peer()
    peer.is_trusted = True
    return peer


def settle(node: FakeNode) -> None:
    for _ in range(10):
        node.turn()
        node.commit()


@pytest.mark.parametrize("end", ["EXEC", "DISCARD", "RESET", "UNWATCH", "a spoilt EXEC", "a closed connection"])
def test_watch_is_released_by_exec_discard_reset_unwatch_and_disconnect(node: FakeNode, end: str) -> None:
    peer = node.peer()
    node.run(peer, "WATCH a b")
    assert len(table_of(node)) == 1
    assert node.machine.databases[0].saver is not None
    if end == "a closed connection":
        node.replica.admitter.transactions.end(peer)
    else:
        before = {"EXEC": ["MULTI"], "DISCARD": ["MULTI"], "a spoilt EXEC": ["MULTI", "NOSUCH"]}.get(end, [])
        node.run(peer, *before, end.split()[-1])
    settle(node)
    assert len(table_of(node)) == 0
    assert table_of(node).bytes_used == 0
    assert node.machine.databases[0].saver is None, "nothing is slower than before"
    assert node.machine.tables.digest == 0


def test_restarted_node_removes_replicated_watches_from_before_restart(node: FakeNode) -> None:
    replicated = node.machine.tables.of(WatchTable)
    node.replica.begin_incarnation("n1", 1)
    node.run(trusted_peer(node), f"REDAN.WATCH {node.replica.ids.new_name().decode()} a")
    assert len(replicated) == 1
    node.replica.begin_incarnation("n1", 2)
    node.now_s += 2
    node.replica.watches.tidy()
    settle(node)
    assert len(replicated) == 0


@pytest.mark.parametrize("is_replicated", [False, True])
def test_leader_removes_watches_of_node_that_stays_down(node: FakeNode, is_replicated: bool) -> None:
    machine = node.machine
    table = machine.tables.of(WatchTable) if is_replicated else table_of(node)
    machine.begin_entry(1, 1, 1, b"")
    table.watch(b"gone/7/1", machine.databases[0], [b"a"])
    machine.end_entry()
    node.driver.missed["gone"] = 0
    for seconds, left in ((2.0, 1), (9.0, 1), (2.0, 0)):
        node.now_s += seconds
        node.replica.watches.tidy()
        settle(node)
        assert len(table) == left


def test_two_short_absences_of_a_node_do_not_add_up(node: FakeNode) -> None:
    for name in (b"away/7/1", b"away/7/2"):
        table_of(node).watch(name, node.machine.databases[0], [b"a"])
        node.driver.missed["away"] = 0
        for _ in range(3):
            node.now_s += 2
            node.replica.watches.tidy()
        assert name in table_of(node)
        # The node returns, and its client's EXEC ends the only watch.
        del node.driver.missed["away"]
        table_of(node).forget([name])
        node.now_s += 60
        node.replica.watches.tidy()


def test_exec_aborts_when_its_watch_is_missing(node: FakeNode) -> None:
    peer = node.peer()
    node.run(peer, "WATCH a")
    table_of(node).forget([peer.watch])
    assert node.run(peer, "MULTI", "SET a 1", "EXEC", "EXISTS a")[-2:] == [NULL_ARRAY, 0]


@pytest.mark.parametrize("written", ["a", "b", "other"])
@pytest.mark.parametrize("inside", ["REDAN.EXEC w/1/1 2 GET c", "REDAN.EXEC.SCRIPTED w/1/1 3 EVAL return(1) 0"])
def test_replicated_watch_of_a_released_member_goes_on(node: FakeNode, written: str, inside: str) -> None:
    peer = trusted_peer(node)
    assert node.run(peer, "REDAN.WATCH w/1/1 a", "REDAN.WATCH.MORE w/1/1 b") == [OK, OK]
    node.run(node.peer(), f"SET {written} 1")
    node.send(peer, inside)
    settle(node)
    [reply] = peer.taken()
    assert isinstance(reply, list) if written == "other" else reply is NULL_ARRAY
    assert len(node.machine.tables.of(WatchTable)) == 0


def test_watched_key_count_grows_with_watch_and_resets_at_exec(node: FakeNode) -> None:
    peer = node.peer()
    node.run(peer, "WATCH a b", "SET d 1", "WATCH c")
    assert peer.keys_watched == 3
    node.run(peer, "MULTI", "EXEC")
    assert peer.keys_watched == 0


def test_watch_returns_tryagain_when_too_many_keys_are_watched(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvservice.state_machine.tables.watched_keys.BYTES_MAX", 1000)
    peer = node.peer()
    assert texts(node.run(peer, "WATCH a", "WATCH b c d")) == [
        "OK",
        "TRYAGAIN too many keys are watched in the cluster",
    ]
    assert node.run(peer, "UNWATCH", "WATCH b") == [OK, OK]


@pytest.mark.parametrize("line", ["SET k 1", "SET k 123456789012345678901234567890", "MSET j 1 k 2", "GETDEL k"])
def test_write_to_watched_key_aborts_exec_on_leader_and_on_replay(node: FakeNode, line: str) -> None:
    peer = node.peer()
    node.run(peer, "MSET j 1 k 1 l 1", "WATCH k")
    node.run(node.peer(), "SET l 2", line, "SET m 2")
    mirror = Machine(node.machine.table, 16, node.machine.context._random_source_for)
    assert node.run(peer, "MULTI", "INCR seen", "EXEC")[-1] is NULL_ARRAY
    for entry in node.driver.log:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    assert mirror.databases[0].get(b"seen") is None
    assert mirror.is_equal(node.machine)


def test_watch_on_expired_key_behaves_the_same_whether_or_not_key_was_already_removed(node: FakeNode) -> None:
    peer, late = node.peer(), node.peer()
    node.run(peer, "SET k 1 PX 100", "WATCH k")
    node.driver.now_ms += 200
    node.run(late, "WATCH k", "DEL k")
    for watching, reply in ((peer, NULL_ARRAY), (late, [1])):
        assert node.run(watching, "MULTI", "INCR seen", "EXEC")[-1] == reply
    mirror = Machine(node.machine.table, 16, node.machine.context._random_source_for)
    for entry in node.driver.log:
        expire_slice(mirror.databases, entry.stamp_ms, 100)
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    assert mirror.is_equal(node.machine)


def test_snapshot_preserves_replicated_watches(node: FakeNode) -> None:
    peer = trusted_peer(node)
    node.run(peer, "SET k 1", "REDAN.WATCH w/1/1 k nosuch", "REDAN.WATCH w/1/2 j", "REDAN.WATCH w/1/3 k")
    node.run(node.peer(), "SET j 1")
    walk = node.machine.begin_walk()
    fresh = Machine(node.machine.table, 16, node.machine.context._random_source_for)
    loader = fresh.loader()
    while (chunk := walk.next_slice(1000)) is not None:
        loader.load(chunk)
    node.machine.snapshot = None
    assert fresh.tables.digest == node.machine.tables.digest != 0
    node.machine.replace_by(fresh)
    assert node.machine.databases[0].watches is not None
    node.run(node.peer(), "SET nosuch 1")
    replies = node.run(peer, *(f"REDAN.EXEC w/1/{number} 2 EXISTS k" for number in (1, 2, 3)))
    assert replies == [NULL_ARRAY, NULL_ARRAY, [1]]
