"""Watches on the leader: what an optimistic transaction costs, and that no change gets between WATCH and EXEC."""

from __future__ import annotations

import random

import pytest

from kvservice.protocol.reply import OK, Encoded, NullArray, Reply
from kvservice.state_machine.machine import Machine
from replication.core.messages import EntryKind
from replication.errors import NotApplied
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, cluster_led_by_n1, link_from, moves
from tests.kvservice.fake_node import FakeNode, Peer, resp, texts

SCRIPT = "EVAL return(1) 0"
INVALIDATION = Encoded(b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n")
ON_EACH_NODE = pytest.mark.parametrize("name", ["n1", "n2"], ids=["leader", "follower"])
EACH_KIND = pytest.mark.parametrize("inside", [["INCR done"], ["INCR done", SCRIPT], ["INCR done", "CLIENT ID"]])


@pytest.fixture(params=[False, True], ids=["calls", "batches"])
def cluster(request: pytest.FixtureRequest) -> FakeCluster:
    cluster = cluster_led_by_n1(sends_batches=request.param)
    cluster.settle()
    return cluster


def say(cluster: FakeCluster, name: str, peer: Peer | None, *lines: str) -> list[Reply]:
    peer = peer or cluster.nodes[name].peer()
    cluster.nodes[name].send(peer, *lines)
    cluster.settle()
    return peer.taken()


def is_aborted(replies: list[Reply]) -> bool:
    assert isinstance(replies[-1], (list, NullArray))
    return isinstance(replies[-1], NullArray)


def count_watches(cluster: FakeCluster) -> int:
    for node in cluster.nodes.values():
        node.replica.watches.tidy()
    cluster.settle()
    return sum(len(node.machine.leader_watches) for node in cluster.nodes.values())


def watching(node: FakeNode, *keys: str) -> list[Peer]:
    peers = [node.peer() for _ in keys]
    for peer, key in zip(peers, keys, strict=True):
        assert node.run(peer, f"WATCH {key}") == [OK]
    return peers


def settle(node: FakeNode) -> None:
    for _ in range(10):
        node.turn()
        node.connections.check_invariants()
        node.commit()
        node.end_round()


# -- the cost ----------------------------------------------------------------------------------------------------------


@ON_EACH_NODE
@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize(
    ("lines", "entries"),
    [
        (["MULTI", "INCR k", "EXEC"], 1),
        (["WATCH j", "MULTI", "INCR k", "CLIENT ID", "EXEC"], 1),
        (["MULTI", "INCR k", SCRIPT, "EXEC"], 1),
        (["MULTI", "GET k", "EXEC"], 0),
        (["MULTI", SCRIPT, "EXEC"], 0),
        (["MULTI", "EXEC"], 0),
        (["MULTI", "INCR k", "DISCARD"], 0),
        (["MULTI", "NOSUCH", "EXEC"], 0),
        (["UNWATCH"], 0),
    ],
)
def test_optimistic_transaction_takes_one_entry_if_it_writes_and_leaves_no_watch(
    cluster: FakeCluster, name: str, lines: list[str], entries: int, is_pipelined: bool
) -> None:
    say(cluster, name, None, SCRIPT)
    peer, before = cluster.nodes[name].peer(), len(cluster.log)
    lines = ["WATCH k", "GET k", *lines]
    replies = [reply for part in ([lines] if is_pipelined else zip(lines)) for reply in say(cluster, name, peer, *part)]
    assert len(replies) == len(lines)
    assert not isinstance(replies[-1], NullArray)
    assert count_watches(cluster) == 0
    assert len(cluster.log) - before == entries
    assert len({node.machine.digests.value for node in cluster.nodes.values()}) == 1


@ON_EACH_NODE
@EACH_KIND
def test_exec_that_aborts_takes_no_entry(cluster: FakeCluster, name: str, inside: list[str]) -> None:
    peer = cluster.nodes[name].peer()
    say(cluster, name, peer, "WATCH k")
    say(cluster, "n3", None, "SET k 1")
    before = len(cluster.log)
    assert is_aborted(say(cluster, name, peer, "MULTI", *inside, "EXEC"))
    assert (count_watches(cluster), len(cluster.log)) == (0, before)


def test_execs_on_different_keys_share_an_entry_that_names_no_watch() -> None:
    node = FakeNode()
    peers = watching(node, "a", "b")
    for peer, key in zip(peers, "ab", strict=True):
        node.send(peer, "MULTI", f"DEL {key}", "EXEC")
    settle(node)
    assert [peer.taken()[-1] for peer in peers] == [[0], [0]]
    assert node.payloads() == [resp("REDAN.EXEC _ 2 DEL a", "REDAN.EXEC _ 2 DEL b").replace(b"$1\r\n_", b"$0\r\n")]


# -- changes that are not applied yet ----------------------------------------------------------------------------------


@EACH_KIND
@pytest.mark.parametrize("key", ["k", "other"])
@pytest.mark.parametrize("write", ["SET {} 1", "EVAL return(redis.call('SET',KEYS[1],1)) 1 {}"])
def test_exec_waits_for_a_proposed_write_and_aborts_only_if_it_changes_a_watched_key(
    inside: list[str], write: str, key: str
) -> None:
    node = FakeNode()
    node.run(node.peer(), "SET k 1")
    [peer] = watching(node, "k")
    node.send(node.peer(), write.format(key))
    node.turn()
    node.send(peer, "MULTI", *inside, "EXEC")
    node.turn()
    node.fire_timers()
    node.turn()
    assert len(node.driver.queued) == 1
    settle(node)
    assert is_aborted(peer.taken()) == (key == "k")
    assert len(node.payloads()) == (2 if key == "k" else 3)


@pytest.mark.parametrize("more", [[], [SCRIPT]])
@pytest.mark.parametrize(
    ("first", "aborts"),
    [("SET k 1", True), ("SETNX k 2", False), ("SET j 1", False), ("FLUSHALL", True), ("SWAPDB 0 1", True)],
)
def test_exec_sees_what_an_exec_that_arrived_in_the_same_turn_changes(
    more: list[str], first: str, aborts: bool
) -> None:
    node = FakeNode()
    node.run(node.peer(), "SET k 1")
    earlier, later = watching(node, "k", "k")
    node.send(earlier, "MULTI", first, *more, "EXEC")
    node.send(later, "MULTI", "INCR done", *more, "EXEC")
    settle(node)
    assert (is_aborted(earlier.taken()), is_aborted(later.taken())) == (False, aborts)


def test_exec_sees_what_a_client_changes_that_an_exec_of_the_same_turn_wakes() -> None:
    node = FakeNode()
    node.run(node.peer(), "BLMOVE from k LEFT LEFT 0")
    earlier, later = watching(node, "j", "k")
    node.send(earlier, "MULTI", "RPUSH from x", "EXEC")
    node.send(later, "MULTI", "INCR done", "EXEC")
    settle(node)
    assert (is_aborted(earlier.taken()), is_aborted(later.taken())) == (False, True)


@pytest.mark.parametrize("inside", ["INCR done", "GET done", SCRIPT])
@pytest.mark.parametrize("setup", [["SET k 1 PX 100"], ["HSET k a 1 b 1", "HPEXPIRE k 100 FIELDS 1 a"]])
@pytest.mark.parametrize(("passed_ms", "aborts"), [(99, False), (100, True)])
def test_exec_aborts_if_a_key_or_field_expires_before_any_entry_has_that_time(
    inside: str, setup: list[str], passed_ms: int, aborts: bool
) -> None:
    node = FakeNode()
    node.machine.tables.feature_level.raise_to(node.machine.level)
    node.run(node.peer(), *setup)
    [peer] = watching(node, "k")
    node.driver.now_ms += passed_ms
    node.send(peer, "MULTI", inside, "EXEC")
    settle(node)
    assert is_aborted(peer.taken()) == aborts


def test_watch_of_a_key_that_has_expired_only_by_the_clock_does_not_abort() -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "SET k 1 PX 100")
    node.driver.now_ms += 200
    assert not is_aborted(node.run(peer, "WATCH j k", "MULTI", "INCR k", "EXEC"))


def test_execs_scripts_and_plain_writes_all_go_on_while_the_others_keep_coming() -> None:
    node = FakeNode()
    lines = {
        node.peer(): ["WATCH a", "MULTI", "INCR a", "EXEC"],
        node.peer(): ["WATCH b", "MULTI", "INCR b", "EXEC"],
        node.peer(): ["EVAL return(redis.call('INCR','c')) 0"],
        node.peer(): ["EVAL return(redis.call('INCR','d')) 0"],
        node.peer(): ["INCR e"],
    }
    for _ in range(60):
        for peer, its_lines in lines.items():
            if not peer.pending and not peer.holds:
                assert not any(isinstance(reply, NullArray) for reply in peer.taken())
                node.send(peer, *its_lines)
            node.turn()
        node.commit(1)
    assert min(node.machine.databases[0].get(key) or 0 for key in (b"a", b"b", b"c", b"d", b"e")) >= 5


# -- failovers ---------------------------------------------------------------------------------------------------------


@ON_EACH_NODE
@EACH_KIND
def test_exec_aborts_if_a_second_watch_went_to_another_leader(
    cluster: FakeCluster, name: str, inside: list[str]
) -> None:
    peer = cluster.nodes[name].peer()
    for leader, key in (("n1", "j"), ("n3", "k")):
        cluster.elect(leader)
        cluster.tell_all()
        assert say(cluster, name, peer, f"WATCH {key}") == [OK]
    cluster.elect("n1")
    cluster.tell_all()
    say(cluster, "n1", None, "SET k 1")
    assert is_aborted(say(cluster, name, peer, "MULTI", *inside, "EXEC"))


@ON_EACH_NODE
@pytest.mark.parametrize("surviving", [0, 1])
def test_exec_in_flight_at_a_failover_has_the_outcome_of_its_entry(
    cluster: FakeCluster, name: str, surviving: int
) -> None:
    peer = cluster.nodes[name].peer()
    say(cluster, name, peer, "WATCH k")
    cluster.nodes[name].send(peer, "MULTI", "INCR k", "EXEC")
    cluster.turn()
    link = link_from(cluster, "n2")
    link.carry()
    cluster.turn()
    assert len(cluster.nodes["n1"].driver.queued) == 1
    link.cut()
    cluster.elect("n3", surviving=surviving)
    cluster.tell_all()
    cluster.settle()
    assert is_aborted(peer.taken()) == (not surviving)
    assert say(cluster, name, peer, "GET k") == [b"1" if surviving else None]


def test_exec_whose_entry_is_refused_is_not_retried_unchecked() -> None:
    node = FakeNode()
    node.lead("n1", 1, is_leader=True)
    [peer] = watching(node, "k")
    node.send(peer, "MULTI", "INCR done", "EXEC")
    node.turn()
    node.send(node.peer(), "SET k 1")
    node.refuse(NotApplied(1, 1))
    node.driver.log.clear()
    for _ in range(3):
        settle(node)
        node.fire_timers()
    assert is_aborted(peer.taken())


def test_watch_outlasts_a_leader_that_cannot_propose_for_a_moment(cluster: FakeCluster) -> None:
    peers = {name: cluster.nodes[name].peer() for name in ("n1", "n2")}
    for name, peer in peers.items():
        say(cluster, name, peer, f"WATCH {name}")
        cluster.nodes[name].send(peer, "MULTI", f"INCR {name}", "EXEC")
    cluster.nodes["n1"].replica.router.admit_again()
    cluster.settle()
    assert [peer.taken()[-1] for peer in peers.values()] == [[1], [1]]


def test_watch_of_a_followers_client_outlasts_the_followers_snapshot(cluster: FakeCluster) -> None:
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    say(cluster, "n2", peer, "WATCH k")
    fresh = Machine(follower.machine.table, 16, random.Random)
    follower.machine.replace_by(fresh)
    assert not is_aborted(say(cluster, "n2", peer, "MULTI", "INCR k", "EXEC"))


def test_exec_aborts_after_the_leader_has_replaced_its_state() -> None:
    node = FakeNode()
    [peer] = watching(node, "k")
    node.machine.replace_by(Machine(node.machine.table, 16, random.Random))
    assert is_aborted(node.run(peer, "MULTI", "INCR k", "EXEC"))


# -- reads, and watches that are left ----------------------------------------------------------------------------------


@pytest.mark.parametrize("rest", [[], ["MULTI", "PING", "EXEC"]])
def test_read_after_watch_is_not_stale_on_a_follower_that_is_behind(rest: list[str]) -> None:
    cluster = cluster_led_by_n1(read_mode="stale")
    cluster.settle()
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    leader.send(leader.peer(), "SET k 1")
    cluster.turn()
    cluster.commit()
    peer = follower.peer()
    follower.send(peer, "GET k", "WATCH k", "GET k", *rest)
    for _ in range(6):
        cluster.pass_time()
        cluster.turn()
        link_from(cluster, "n2").carry()
        cluster.end_rounds()
    assert cluster.log[cluster.applied["n2"]].kind == EntryKind.COMMANDS
    assert peer.taken()[:3] == [None, OK, b"1"]


@ON_EACH_NODE
def test_watch_of_a_client_that_leaves_before_the_reply_is_removed(cluster: FakeCluster, name: str) -> None:
    cluster.nodes["n1"].driver.has_inherited_entries = True
    node = cluster.nodes[name]
    peer = node.peer()
    node.send(peer, "WATCH k")
    assert peer.pending
    peer.is_closed = True
    node.connections.disconnected(peer)
    cluster.settle()
    assert count_watches(cluster) == 0


def test_leader_removes_the_watches_of_a_follower_that_has_restarted(cluster: FakeCluster) -> None:
    say(cluster, "n2", None, "WATCH a")
    say(cluster, "n3", None, "WATCH b")
    link_from(cluster, "n2").cut()
    cluster.nodes["n2"].replica.begin_incarnation("n2", 2)
    say(cluster, "n2", None, "SET c 1")
    assert cluster.nodes["n1"].machine.leader_watches.nodes() == {b"n3/"}


@ON_EACH_NODE
@pytest.mark.parametrize("inside", ["INCR own:1", "GET own:1"])
def test_user_who_may_use_only_some_commands_and_keys_can_watch(cluster: FakeCluster, name: str, inside: str) -> None:
    say(cluster, "n1", None, "ACL SETUSER app on >secret ~own:* +watch +multi +exec +incr +get")
    lines = ["AUTH app secret", "WATCH own:1", "WATCH own:2", "MULTI", inside, "EXEC"]
    assert not is_aborted(say(cluster, name, None, *lines))


def test_leader_refuses_a_forwarded_exec_when_its_memory_is_full(cluster: FakeCluster) -> None:
    peer = cluster.nodes["n2"].peer()
    say(cluster, "n2", peer, "SET k 1", "WATCH k")
    say(cluster, "n1", None, "CONFIG SET maxmemory 1")
    [*_, reply] = say(cluster, "n2", peer, "MULTI", "SET j 1", "EXEC")
    assert str(texts([reply])[0]).startswith("EXECABORT Transaction discarded because of: OOM")
    assert count_watches(cluster) == 0


def test_tracking_client_gets_no_invalidation_for_a_key_that_it_only_watches() -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "HELLO 3", "CLIENT TRACKING ON", "WATCH k")
    node.run(node.peer(), "SET k 1")
    assert peer.taken() == []


@pytest.mark.parametrize("mode", ["", " BCAST PREFIX k"])
def test_follower_invalidates_a_cached_key_before_it_answers_its_watch(cluster: FakeCluster, mode: str) -> None:
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    peer = follower.peer()
    say(cluster, "n2", peer, "HELLO 3", f"CLIENT TRACKING ON{mode}", "GET k")
    # The watch begins after this write, which the follower has not applied.
    leader.send(leader.peer(), "SET k 1")
    leader.turn()
    cluster.commit()
    assert say(cluster, "n2", peer, "WATCH k other")[:2] == [INVALIDATION, OK]


def test_leader_sends_an_invalidation_before_it_answers_a_watch_of_the_same_turn() -> None:
    node = FakeNode()
    peer = node.peer()
    node.run(peer, "HELLO 3", "CLIENT TRACKING ON", "GET k")
    node.send(node.peer(), "SET k 1")
    node.turn()
    node.commit()
    assert peer.taken() == []
    node.send(peer, "WATCH k")
    assert peer.taken() == [INVALIDATION, OK]


@pytest.mark.parametrize("seed", range(20))
def test_contending_increments_lose_no_update_whatever_happens_to_the_cluster(cluster: FakeCluster, seed: int) -> None:
    rng = random.Random(seed)
    awaited = {(node, node.peer()): 0 for node in cluster.nodes.values() for _ in range(2)}
    overwritten: list[Reply] = []
    for step in range(1200):
        # Calm stretches let transactions through, which every failover would abort.
        moves(cluster, rng) if step % 100 < 80 else cluster.step()
        node, peer = client = rng.choice([*awaited])
        if len(peer.replies) < awaited[client]:
            continue
        replies, lines = peer.taken(), ["WATCH k", "GET k"]
        if len(replies) == 2 and replies[0] == OK and isinstance(replies[1], bytes | None):
            peer.name = replies[1] or b""
            lines = ["MULTI", f"GETSET k {step}", *rng.choice([[], [], [SCRIPT]]), "EXEC"]
        elif replies and isinstance(replies[-1], list):
            overwritten.append(replies[-1][0])
            assert (overwritten[-1] or b"") == peer.name
        elif len(replies) == 2:
            lines = ["UNWATCH", "PING", "PING"]
        awaited[client] = len(lines)
        node.send(peer, *lines)
    assert len(overwritten) >= 3
