"""Through another shard and through a slot move, a put-back undoes no deletion, and a move is never undone."""

import pytest

from kvservice.commands.internal.feature_level import raising
from kvservice.shards.relay_messages import OFFER, REPLY
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.popped_keys import RECEIPT_MS
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.shards.test_relay import Cluster
from tests.kvservice.state_machine.snapshot_copies import loaded_from

MOVE = "BLMOVE b {b}mine LEFT RIGHT 0"
LISTS = ("LRANGE b 0 -1", "LRANGE {b}mine 0 -1")


@pytest.fixture
def cluster():
    cluster = Cluster()
    for node in cluster.by_number:
        node.ask(*raising(NEWEST_LEVEL))
    cluster.run(0.5)
    return cluster


def withhold(cluster, kind):
    """Keep messages of a kind from shard 1 from reaching shard 0; return the function that delivers them."""
    link, late = cluster.home.shards.links.to(1), []
    receive, link._on_message = link._on_message, lambda *it: late.append(it) if it[1] == kind else receive(*it)

    def deliver():
        link._on_message = receive
        receive(*late.pop())
        cluster.settle()

    return deliver


@pytest.mark.parametrize(("line", "ttl_ms"), [("DEL b", -2), ("PEXPIRE b 5000", 5000), ("DEL {b}other", -1)])
@pytest.mark.parametrize("moves", ["never", "before", "after", "away and back"])
@pytest.mark.parametrize("kind", [OFFER, REPLY], ids=["offered", "sent"])
def test_element_that_returns_from_another_shard_shares_the_fate_of_its_key(cluster, kind, moves, line, ttl_ms):
    client, other = cluster.client(), cluster.client(2)
    client("BLPOP b 0")
    deliver = withhold(cluster, kind)
    other("RPUSH b job")
    if moves in ("before", "away and back"):
        cluster.move(b=2)
    other(line)
    if moves in ("after", "away and back"):
        cluster.move(b=2 if moves == "after" else 1)
    for node in cluster.by_number:
        assert loaded_from(node.machine).tables.digest == node.machine.tables.digest
    client.leave()
    deliver() if kind == REPLY else cluster.cut(1)
    cluster.run(1)
    assert other("PTTL b") == [ttl_ms]


def test_receipt_for_a_sent_element_is_dropped_after_its_time(cluster):
    owner = cluster.by_number[1]
    assert cluster.client()("RPUSH b job", "BLPOP b 0") == [1, [b"b", b"job"]]
    assert len(owner.machine.tables.of(BlockedClientTable).popped.receipts) == 1
    owner.driver.now_ms += RECEIPT_MS
    cluster.client()("SET b 1")
    assert (owner.machine.tables.of(BlockedClientTable).digest, owner.machine.databases[0].blocked_clients) == (0, None)


@pytest.mark.parametrize("event", ["stays", "leaves", "cut", "slot moves"])
def test_relayed_move_runs_only_once_the_node_of_its_client_has_answered(cluster, event):
    client, other = cluster.client(), cluster.client(2)
    client(MOVE)
    deliver = withhold(cluster, OFFER)
    assert other("RPUSH b job", *LISTS) == [1, [b"job"], []]
    if event == "leaves":
        client.leave()
    elif event == "slot moves":
        cluster.move(b=2)
    cluster.cut(1) if event == "cut" else deliver()
    cluster.run(1)
    if event in ("stays", "slot moves"):
        assert (client(), other(*LISTS)) == ([b"job"], [[], [b"job"]])
    else:
        assert other(*LISTS, "BLPOP b 0") == [[b"job"], [], [b"b", b"job"]]


def test_relayed_move_is_not_undone_if_its_client_leaves_before_the_reply(cluster):
    client, other = cluster.client(), cluster.client(2)
    client(MOVE)
    deliver = withhold(cluster, REPLY)
    other("RPUSH b job")
    client.leave()
    deliver()
    assert other(*LISTS) == [[], [b"job"]]
