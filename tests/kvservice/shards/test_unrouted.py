"""A node that has not applied the newest shard plan never returns MOVED without an address, and omits no shard."""

from __future__ import annotations

import pytest

from kvservice.errors import Moved
from kvservice.gateway import connection
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.reply import OK, QUEUED
from kvservice.protocol.session import Routing
from kvservice.state_machine.tables.scripts import script_digest
from tests.kvservice.dispatch.forwarding.fake_cluster import WireLink
from tests.kvservice.gateway import paired_nodes
from tests.kvservice.shards.test_relay import Client, Cluster


class Lagging(Cluster):
    """Shard 0 has a follower, which forwards its calls but applies the log only when it is told to."""

    wire: WireLink | None = None

    def __init__(self) -> None:
        super().__init__(is_sharded=False)
        assert self.client()("SET a 1", "SET b 2", "SET c 3") == [OK] * 3
        self.follower = self.add(0, "home", "f:1")
        self.wire = WireLink(self.follower, self.home, "f")
        self.follower.driver.reads_at_once = False
        self.follower.replica.forwarder.dial = lambda _leader: self.wire
        self.follower.lead("a", 1)
        self.wire.open()

    def catch_up(self) -> None:
        for entry in self.home.driver.log[self.follower.machine.index :]:
            self.follower.replica.runner.apply(entry, None)
            while self.follower.machine.is_paused:
                self.follower.timers.pop()[1]()
        self.settle()

    def settle(self) -> None:
        for _ in range(20):
            super().settle()
            if self.wire is not None:
                self.wire.carry()
        super().settle()

    def lag_behind_an_add(self, known: str) -> Client:
        """Put ``b`` and ``c`` on their shards, and return a client of the follower, which knows only so much."""
        if known == "two shards":
            self.goal[slot_of(b"b")] = 1
            self.set_goal(bytes(self.goal), 0, 1)
            self.run(2)
            assert self.home.table.plan.is_done
        if known != "no plan":
            self.catch_up()
        self.move(b=1, c=2)
        return Client(self.follower, Routing.RELAYED)

    def replies_to(self, client: Client, *lines: str) -> list:
        early = client(*lines, seconds=0.3)
        self.catch_up()
        return early + client(seconds=0.5)


@pytest.mark.slow
@pytest.mark.parametrize("known", ["no plan", "one shard", "two shards"])
@pytest.mark.parametrize(
    ("lines", "replies"),
    [
        (["INCR c", "INCR a", "NOSUCH", "INCR c", "GET b", "ECHO x"], [4, 2, "ERR", 5, b"2", b"x"]),
        (["MULTI", "INCR c", "EXEC", "EVAL return(redis.call('INCR',KEYS[1])) 1 c"], [OK, QUEUED, [4], 5]),
        (["DBSIZE"], [3]),
        (["KEYS *"], [[b"a", b"b", b"c"]]),
        (["FLUSHALL", "SET c 7", "DBSIZE", "GET b"], [OK, OK, 1, None]),
        (
            ["SCRIPT LOAD return(1)", f"EVALSHA {script_digest(b'return(1)').decode()} 1 c"],
            [script_digest(b"return(1)"), 1],
        ),
    ],
    ids=["keys", "wrapped", "dbsize", "keys of all", "flush", "script"],
)
def test_follower_with_outdated_slot_map_serves_commands_for_all_shards(
    known: str, lines: list[str], replies: list
) -> None:
    cluster = Lagging()
    assert cluster.replies_to(cluster.lag_behind_an_add(known), *lines) == replies


def test_pipelined_commands_rerouted_to_new_shard_run_in_database_selected_when_sent() -> None:
    cluster = Lagging()
    client = cluster.lag_behind_an_add("one shard")
    lines = ["INCR b", "SELECT 1", "INCR c", "SELECT 2", "GET b"]
    assert cluster.replies_to(client, *lines) == [3, OK, 1, OK, None]
    assert client("INCR c") == [1]
    assert cluster.client()("GET b", "GET c", "SELECT 1", "GET b", "GET c") == [b"3", b"3", OK, None, b"1"]


def test_flushdb_before_a_select_empties_only_its_own_database() -> None:
    cluster = Lagging()
    client = cluster.lag_behind_an_add("one shard")
    assert cluster.client()("SELECT 1", "SET a 4", "SET b 5") == [OK] * 3
    assert cluster.replies_to(client, "FLUSHDB", "SELECT 1") == [OK, OK]
    assert cluster.client()("GET a", "GET b", "SELECT 1", "GET a", "GET b") == [None, None, OK, b"4", b"5"]


def test_scan_through_follower_with_outdated_slot_map_finds_every_key() -> None:
    cluster = Lagging()
    client, cursor, found = cluster.lag_behind_an_add("one shard"), b"", []
    while cursor != b"0":
        [[cursor, some]] = cluster.replies_to(client, f"SCAN {int(cursor or 0)}")
        found += some
    assert sorted(found) == [b"a", b"b", b"c"]


@pytest.mark.parametrize(("line", "error"), [("FLUSHALL", "UNKNOWN"), ("DBSIZE", "TRYAGAIN")])
def test_command_spanning_all_shards_is_not_retried_once_later_pipelined_write_has_run(line: str, error: str) -> None:
    cluster = Lagging()
    assert cluster.replies_to(cluster.lag_behind_an_add("one shard"), line, "SET {a}2 5") == [error, OK]
    assert cluster.client()("GET {a}2") == [b"5"]


def test_follower_that_never_receives_slot_map_returns_tryagain() -> None:
    client = Lagging().lag_behind_an_add("no plan")
    assert client("INCR b", "INCR a", seconds=3) == ["TRYAGAIN", 2]


def test_client_waiting_for_slot_map_does_not_disturb_replies_of_other_client() -> None:
    cluster = Lagging()
    assert cluster.lag_behind_an_add("no plan")("INCR b") == []
    assert Client(cluster.follower, Routing.RELAYED)("ECHO x", "SELECT 1") == [b"x", OK]


def test_lagging_follower_returns_moved_only_once_it_knows_the_slot_owner() -> None:
    cluster = Lagging()
    cluster.lag_behind_an_add("one shard")
    client = Client(cluster.follower, Routing.REDIRECTED)
    assert client("DBSIZE") == [1]
    assert client("GET b", "GET a", seconds=0.3) == []
    cluster.catch_up()
    cluster.run(0.1)
    moved, value = client.session.taken()
    assert (type(moved.cause), value) == (Moved, b"1")


def test_reads_that_are_waiting_while_shard_is_added_still_see_keys_of_all_shards() -> None:
    cluster = Cluster(is_sharded=False)
    client, node = cluster.client(), cluster.home.driver
    client("SET a 1", "SET b 2")
    node.reads_at_once = False
    client.send("GET b", "DBSIZE", "GET a")
    cluster.home.turn()
    node.reads_at_once, late = True, node.reads.pop()
    cluster.move(b=1)
    node.reads.append(late)
    assert client("INCR b") == [b"2", 2, b"1", 3]


def test_writes_queued_by_c_extension_reach_new_owner_if_their_slot_moves_before_they_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster()
    monkeypatch.setattr(connection, "denies", lambda _config, _address: False)
    monkeypatch.setattr(paired_nodes, "FakeNode", lambda **_settings: cluster.home)
    node = paired_nodes.SteppedNode(has_front=True)
    client, connections, owned = node.connect(), cluster.home.connections, cluster.home.table.owned
    # The front admits them as it did before the plan.
    connections.has_other_shards, owned[slot_of(b"b")] = False, 1
    node.ask(client, "GET a")
    parsed_bytes = client.connection.parsed_bytes
    for lines in ["INCR a", "INCR b", "MULTI", "INCR b", "EXEC"], ["INCR a", "INCR b"]:
        client.send([line.encode().split() for line in lines])
        node.turn()
    connections.has_other_shards, owned[slot_of(b"b")] = True, 0
    cluster.settle()
    node.settle()
    assert client.connection.parsed_bytes == parsed_bytes
    assert client.taken() == b":1\r\n:1\r\n+OK\r\n+QUEUED\r\n*1\r\n:2\r\n:2\r\n:3\r\n"
    node.close()
