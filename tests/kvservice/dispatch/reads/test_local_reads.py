"""Which reads a node with a read lease answers at once, through the compiled front and without it."""

from __future__ import annotations

import time
from contextlib import closing
from unittest.mock import patch

import pytest

from kvservice.dispatch.execution.lag import FORWARD_ENTRIES, FORWARD_MS
from kvservice.errors import ShuttingDown
from kvservice.protocol.reply import OK
from kvservice.protocol.session import CONNECTION, REMOTE, Kind
from tests.harness.waiting import until
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.reads.lease_holder import Holder
from tests.kvservice.fake_node import START_MS, resp
from tests.kvservice.gateway.paired_nodes import SteppedNode


class HoldingNode(SteppedNode):
    """A node whose fallbacks wait in the fake node, so that a test can tell them from local reads."""

    def __init__(self, *, has_front, **options):
        super().__init__(has_front=has_front, read_mode="follower-lease", **options)
        self.node.driver.reads_at_once = False
        self.node.replica.forwarder.batches.is_usable = lambda: True
        self.holder = Holder(self.node)
        self.ask(self.connect(), "SET a 1", "SET b 2", "HSET h f v", "SADD s m", "SET brief v PX 1000")

    def propose(self, *lines):
        """Leave an entry with another client's commands unapplied."""
        self.connect().send([line.encode().split() for line in lines])
        self.turn()
        assert self.node.driver.queued

    def read(self, lines, client=None):
        """Return whether some reads were answered at once, and their replies. The counters must agree."""
        client, stats, lines = client or self.connect(), self.node.stats, lines.split(";")
        stats.reset()
        client.send([line.encode().split() for line in lines])
        self.turn()
        early = client.taken()
        self.settle()
        late = client.taken()
        stats.collect()
        assert (stats.local_reads > 0, stats.fallback_reads > 0) == (not late, bool(late)) or early
        return not late, early + late


@pytest.fixture(params=[pytest.param(True, id="front"), pytest.param(False, id="python")])
def follower(request):
    with closing(HoldingNode(has_front=request.param)) as node:
        yield node


KEYED = ["GET b", "MGET none b", "STRLEN b", "EXISTS h b", "HGETALL h", "SINTER s s", "GET b; HGET h f; TYPE s"]
NOT_KEYED = ["TTL b", "PTTL b", "DBSIZE", "SCAN 0", "KEYS b", "MULTI; GET b; EXEC", "OBJECT ENCODING b"]


@pytest.mark.parametrize("read", KEYED)
def test_follower_answers_read_at_once_while_entry_changes_other_keys(follower, read):
    follower.holder.has_lease = False
    is_local, expected = follower.read(read)
    assert not is_local
    follower.holder.has_lease = True
    follower.propose("SET a 3")
    assert follower.read(read) == (True, expected)
    assert follower.node.stats.local_reads == read.count(";") + 1


def test_follower_does_not_rely_on_its_lease_for_a_read_after_watch(follower):
    client, router = follower.connect(), follower.node.replica.router
    follower.ask(client, "WATCH b")
    with patch.object(router, "is_forwarding", True), patch.object(router, "update_batching", lambda: True):
        assert follower.read("GET b")[0]
        assert not follower.read("GET b", client)[0]


@pytest.mark.parametrize("read", KEYED)
@pytest.mark.parametrize("write", ["DEL b h s", "MULTI; DEL b; DEL s h; EXEC", "FLUSHDB"])
def test_follower_waits_for_round_while_entry_may_change_key_of_read(follower, read, write):
    follower.propose(*write.split(";"))
    is_local, replies = follower.read(read)
    assert (is_local, follower.node.stats.fallback_reads) == (False, read.count(";") + 1)
    assert follower.read(read) == (True, replies)


def test_reads_of_pipeline_keep_their_order_if_only_some_are_current(follower):
    follower.propose("SET a 3")
    assert follower.read("GET b; GET a; GET b") == (False, b"$1\r\n2\r\n$1\r\n3\r\n$1\r\n2\r\n")
    assert follower.node.stats.local_reads + follower.node.stats.fallback_reads == 3


def test_read_behind_write_of_its_own_connection_waits_for_it(follower):
    assert follower.read("SET a 3; GET b") == (False, b"+OK\r\n$1\r\n2\r\n")
    assert follower.node.stats.fallback_reads == 1


@pytest.mark.parametrize("read", NOT_KEYED)
def test_only_leader_answers_read_at_once_that_depends_on_more_than_its_keys(follower, read):
    is_local, expected = follower.read(read)
    assert not is_local
    follower.holder.is_leader = True
    follower.propose("SET b 2")
    assert follower.read(read) == (True, expected)


@pytest.mark.parametrize("read", ["GET b", "SCAN 0"])
def test_leader_waits_for_round_until_it_has_applied_all_that_it_has_committed(follower, read):
    follower.holder.is_leader, follower.holder.has_applied_all = True, False
    assert not follower.read(read)[0]


@pytest.mark.parametrize("is_leader", [False, True])
@pytest.mark.parametrize("read", ["GET b", "SINTER s s", "SCAN 0", "MULTI; GET b; EXEC"])
def test_every_read_makes_node_ask_for_lease(follower, read, is_leader):
    follower.holder.is_leader, follower.holder.has_read = is_leader, False
    follower.ask(follower.connect(), "SET a 1", "PING")
    assert not follower.holder.has_read
    follower.read(read)
    assert follower.holder.has_read


def test_follower_judges_expiry_by_time_of_leader_and_not_by_its_own_clock(follower):
    follower.node.replica.runner.wall_clock_ms = lambda: START_MS + 5000
    assert follower.read("GET brief") == (True, b"$1\r\nv\r\n")
    follower.node.replica.runner.wall_clock_ms = lambda: START_MS - 5000
    follower.holder.now_ms = follower.node.driver.now_ms = START_MS + 1001
    # Only an entry can show that the key has expired.
    assert follower.read("GET brief") == (False, b"$-1\r\n")


def test_read_with_invalid_count_of_keys_gets_its_usual_error(follower):
    follower.propose("SET a 3")
    client = follower.connect()
    assert follower.ask(client, "SINTERCARD x s") == b"-ERR numkeys should be greater than 0\r\n"


@pytest.mark.parametrize(("kind", "is_stale"), [(Kind.CALL, False), (Kind.OWN, None), (REMOTE, False)])
def test_read_that_must_not_depend_on_clocks_takes_round_even_on_leader(follower, kind, is_stale):
    node, peer = follower.node, follower.node.peer()
    follower.holder.is_leader, peer.kind, peer.is_stale = True, kind, is_stale
    node.send(peer, "GET b")
    node.turn()
    assert not peer.taken()
    node.end_round()
    assert peer.taken() == [b"2"]


@pytest.mark.parametrize("read", ["GET b", "HGET h f"])
def test_read_waits_for_round_if_lease_ended_while_process_was_stopped_within_poll(read):
    with closing(HoldingNode(has_front=True)) as stepped:
        first, second, reader = (stepped.connect() for _ in range(3))

        def stop():
            stopped_s = time.monotonic()
            until(lambda: time.monotonic() > stopped_s + 0.001, "the next millisecond of the real clock")
            stepped.holder.has_lease = False
            reader.socket.sendall(resp(read)[1:])
            return 2

        second.connection.fast_path_protocol = stop
        first.socket.sendall(resp("GET b"))
        # So much input that the front routes it before it reads from the next client.
        second.socket.sendall(resp("PING") * 1000)
        reader.send_bytes(resp(read)[:1])
        stepped.turn()
        assert (first.taken(), reader.taken()) == (b"$1\r\n2\r\n", b"")
        stepped.settle()
        assert reader.taken()


def with_index_behind(node):
    node.replica.indexing.is_running = node.replica.indexing._is_urgent = True


@pytest.mark.parametrize(
    "change",
    [
        with_index_behind,
        lambda node: setattr(node.driver, "lag_entries", FORWARD_ENTRIES + 1),
        lambda node: setattr(node.replica.lag, "lag_ms", FORWARD_MS),
        lambda node: setattr(node.replica.lag, "is_disk_slow", True),
        lambda node: setattr(node.replica.status, "refusal", ShuttingDown()),
    ],
    ids=["index behind", "entries behind", "time behind", "slow disk", "stopping"],
)
def test_node_gives_up_its_lease_if_writers_would_have_to_wait_for_it(change):
    stepped = HoldingNode(has_front=False)
    assert stepped.holder.should_hold_lease()
    change(stepped.node)
    assert not stepped.holder.should_hold_lease()


def test_leader_learns_of_keys_that_follower_reads_without_any_request():
    cluster = cluster_led_by_n1(sends_batches=True, read_mode="follower-lease", maxmemory_policy="allkeys-lfu")
    n1, n2 = cluster.nodes["n1"], cluster.nodes["n2"]
    n1.send(n1.peer(), "SET hot v", "SET cold v")
    cluster.settle()
    Holder(n2)
    reader = n2.peer()
    reader.kind = CONNECTION
    for _ in range(200):
        n2.send(reader, "GET hot")
    assert reader.taken() == [b"v"] * 200
    cluster.step()
    cluster.step()
    asker = n1.peer()
    n1.send(asker, "OBJECT FREQ hot", "OBJECT FREQ cold")
    cluster.settle()
    hot, cold = asker.taken()
    assert hot > cold


@pytest.mark.parametrize("read", KEYED + NOT_KEYED)
def test_read_follows_forwarded_write_when_follower_has_just_caught_up(read):
    cluster = cluster_led_by_n1(sends_batches=True, read_mode="follower-lease")
    cluster.settle()
    n2 = cluster.nodes["n2"]
    Holder(n2)
    client, lines = n2.peer(), read.split(";")
    client.kind = CONNECTION
    n2.driver.lag_entries = FORWARD_ENTRIES + 1
    n2.send(client, "SET b 2")
    assert client.forwarded_calls == 1
    n2.driver.lag_entries = 0
    n2.send(client, *lines)
    cluster.settle()
    replies = client.taken()
    n2.send(client, *lines)
    cluster.settle()
    assert replies == [OK, *client.taken()]
