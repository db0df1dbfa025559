"""Any node serves any key: order, transactions, blocked clients and errors, also while slots move and links end."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvservice.commands.internal import request_ids
from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.shard_plans import GOAL
from kvservice.commands.internal.transactions import EXEC, LEADER_WATCH, LEADER_WATCH_MORE, WATCH, WATCH_MORE
from kvservice.errors import DeadlinePassed, Moved, ShuttingDown
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.protocol.reply import NULL_ARRAY, OK, QUEUED, ErrorReply
from kvservice.protocol.session import Routing
from kvservice.shards import relay_messages
from kvservice.shards.relay import Relay, Round
from kvservice.shards.relay_messages import REPLY, REQUEST
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.scripts import script_digest
from kvservice.state_machine.tables.watched_keys import WatchTable
from tests.kvservice.shards.fake_shards import Network, Node


class Cluster(Network):
    """Three shards. The key ``a`` is on shard 0, ``b`` on shard 1 and ``c`` on shard 2."""

    def __init__(self, *, is_sharded: bool = True) -> None:
        super().__init__()
        self.prepare()
        self.by_number = [self.home, self.add(1, "one", "b:1"), self.add(2, "two", "c:1")]
        for node in self.by_number:
            node.replica.runner.wall_clock_ms = lambda node=node: node.driver.now_ms
            node.driver.log_time = SimpleNamespace(seen=lambda _stamp_ms: None)
            node.ask(*raising(3))
        self.run(0.5)
        self.goal = bytearray(SLOTS)
        if is_sharded:
            self.move(b=1, c=2)

    def plan(self, **owners: int) -> None:
        for key, number in owners.items():
            self.goal[slot_of(key.encode())] = number
        self.set_goal(bytes(self.goal), 0, 1, 2)

    def move(self, **owners: int) -> None:
        self.plan(**owners)
        for _ in range(50):
            self.run(0.1)
            if self.home.table.plan.is_done:
                return
        raise AssertionError([node.shards.mover.waiting_for for node in self.by_number])

    def step(self, seconds: float) -> None:
        """Let each node take one turn, and deliver the messages that are under way."""
        for node in self.by_number:
            node.now_s += seconds
            due = [timer for timer in node.timers if timer[0] <= node.now_s]
            node.timers[:] = [timer for timer in node.timers if timer[0] > node.now_s]
            for _due_s, act in due:
                act()
            node.turn()
            node.commit()
            node.end_round()
        for _ in range(len(self.in_flight)):
            self.in_flight.popleft()()

    def client(self, number: int = 0, routing: Routing = Routing.RELAYED) -> Client:
        return Client(self.by_number[number], routing)

    def count(self, table: type) -> list[int]:
        return [len(node.machine.tables.of(table)) for node in self.by_number]

    def count_watches(self) -> list[int]:
        for node in self.by_number:
            node.replica.watches.tidy()
        self.settle()
        return [len(node.machine.leader_watches) + len(node.machine.tables.of(WatchTable)) for node in self.by_number]

    def cut(self, number: int) -> None:
        """End the link from shard 0 to another shard."""
        self.home.shards.links.to(number).close("cut")


class Client:
    def __init__(self, node: Node, routing: Routing) -> None:
        self.node, self.session = node, node.peer()
        self.session.routing = routing

    def send(self, *lines: str) -> None:
        self.node.send(self.session, *lines)

    def __call__(self, *lines: str, seconds: float = 0.0) -> list:
        """Send commands, and return the replies that have come after some time; of an error, its first word."""
        if lines:
            self.send(*lines)
        self.node.network.run(seconds)
        return [each.cause.resp_prefix if isinstance(each, ErrorReply) else each for each in self.session.taken()]

    def leave(self) -> None:
        self.session.is_closed = True
        self.node.connections.disconnected(self.session)
        self.node.network.settle()


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def test_long_pipeline_waits_for_an_unreachable_shard_only_twice(cluster: Cluster) -> None:
    client = cluster.client()
    client.session.sends_pipelines = True
    cluster.silent.add("b:1")
    cluster.cut(1)
    assert client(*["LTRIM b 0 9"] * 1000, seconds=6) == ["CLUSTERDOWN"] * 1000


def test_pipeline_is_split_across_shards_and_answered_in_order(cluster: Cluster) -> None:
    lines = ["SET a 1", "SET b 2", "NOSUCH", "INCR b", "ECHO x", "SET c 5", "MGET a b", "SELECT 3", "INCR c", "GET b"]
    assert cluster.client(1)(*lines) == [OK, OK, "ERR", 3, b"x", OK, "CROSSSLOT", OK, 1, None]
    assert [[key for key, _ in node.machine.databases[0].items()] for node in cluster.by_number] == [
        [b"a"],
        [b"b"],
        [b"c"],
    ]


@pytest.mark.parametrize("routing", [Routing.RELAYED, Routing.REDIRECTED])
@pytest.mark.parametrize(
    "lines", ["SUBSCRIBE c{}", "SSUBSCRIBE {{a}}{}", "PUBLISH c {}", "SET a {};CLIENT ID;SELECT 0"]
)
def test_pipeline_on_sharded_node_is_batched_into_few_log_entries(
    cluster: Cluster, routing: Routing, lines: str
) -> None:
    client, log = cluster.client(0, routing), cluster.home.driver.log
    pipeline, before = [line for number in range(20) for line in lines.format(number).split(";")], len(log)
    replies = client(*pipeline, seconds=0.5)
    assert len(replies) == len(pipeline)
    assert not [reply for reply in replies if isinstance(reply, str)]
    assert len(log) - before <= 2


def test_commands_sent_after_cross_shard_command_wait_and_stay_in_order(cluster: Cluster) -> None:
    client = cluster.client()
    for line in ("SET b 1", "GET a", "INCR b", "ECHO x"):
        client.send(line)
    assert client() == [OK, None, 2, b"x"]


def test_commands_are_forwarded_between_shards_only_while_several_shards_are_active() -> None:
    cluster = Cluster(is_sharded=False)
    assert not cluster.home.replica.connections.has_other_shards
    cluster.move(b=1)
    assert cluster.home.replica.connections.has_other_shards
    cluster.goal = bytearray(SLOTS)
    cluster.set_goal(bytes(SLOTS), 0)
    cluster.run(2)
    assert not cluster.home.replica.connections.has_other_shards


@pytest.mark.parametrize("number", range(3))
def test_incr_is_applied_exactly_once_while_its_slot_moves(cluster: Cluster, number: int) -> None:
    client, replies, sent = cluster.client(number), [], 0
    for owner in (2, 0, 1):
        cluster.goal[slot_of(b"b")] = owner
        version = b"%d" % cluster.home.table.plan.goal_version
        goal = [GOAL, version, bytes(cluster.goal), b"0", b"1", b"2"]
        cluster.home.replica.client.ask(0, [goal], lambda _replies: None)
        # Commands are sent between all steps of the move.
        for step in range(120):
            client.send("INCR b", "INCR b")
            sent += 2
            cluster.step(0.001 * (step % 2))
        replies += client(seconds=1)
        assert cluster.by_number[owner].table.owned[slot_of(b"b")]
    assert replies == [*range(1, sent + 1)]


def test_forwarded_command_is_not_retried_once_later_command_on_same_slot_has_run(cluster: Cluster) -> None:
    relay, moved, answers = cluster.home.shards.relay, ErrorReply(Moved(str(slot_of(b"b")))), []
    table = cluster.home.machine.table
    relay.send = lambda _round, _shard, _commands, answered: answered([moved, OK])
    commands = [relay.routed(table.spec_for(args), args) for args in ([b"SET", b"b", b"1"], [b"SET", b"b", b"2"])]
    Round(relay, cluster.home.peer(), commands, answers.extend).send()
    cluster.settle()
    assert [answers[0].cause.resp_prefix, answers[1]] == ["TRYAGAIN", OK]


def test_losing_connection_to_other_shard_retries_reads_and_reports_writes_as_possibly_applied(
    cluster: Cluster,
) -> None:
    client = cluster.client()
    client.send("INCR b", "GET b", "INCR c")
    cluster.cut(1)
    assert client(seconds=1) == ["UNKNOWN", b"1", 1]


def test_unreachable_shard_fails_only_commands_on_its_keys(cluster: Cluster) -> None:
    client = cluster.client()
    del cluster.nodes["b:1"]
    cluster.cut(1)
    assert cluster.client()("SET c 1") == [OK]
    assert client("SET b 1", "SET c 2", seconds=1) == []
    assert client(seconds=2) == ["CLUSTERDOWN", OK]


def test_transaction_forwarded_to_unavailable_shard_waits_until_it_serves_again(cluster: Cluster) -> None:
    client, status = cluster.client(), cluster.by_number[1].replica.status
    status.refusal = ShuttingDown()
    assert client("MULTI", "INCR b", "EXEC", seconds=0.3) == []
    status.refusal = None
    assert client(seconds=0.3) == [OK, QUEUED, [1]]


@pytest.mark.parametrize("key", "ab")
@pytest.mark.parametrize("inside", [["INCR {key}"], [], ["SELECT 0", "INCR {key}"]], ids=["write", "empty", "mixed"])
def test_exec_on_any_shard_runs_only_if_watched_key_is_unchanged(cluster: Cluster, key: str, inside: list[str]) -> None:
    client, lines = cluster.client(), ["MULTI", *(line.format(key=key) for line in inside), "EXEC"]
    assert isinstance(client(f"WATCH {key}", f"WATCH {{{key}}}2", *lines)[-1], list)
    client(f"WATCH {key}")
    cluster.client(2)(f"SET {key} 7")
    assert client(*lines)[-1] is NULL_ARRAY
    assert cluster.count_watches() == [0, 0, 0]


@pytest.mark.parametrize("event", ["cut", "move", "move and back", "cut and watch more"])
def test_exec_aborts_if_connection_to_other_shard_dropped_or_slot_moved_after_watch(
    cluster: Cluster, event: str
) -> None:
    client = cluster.client()
    client("WATCH b")
    if event.startswith("cut"):
        cluster.cut(1)
    else:
        cluster.move(b=0)
    if event == "move and back":
        cluster.move(b=1)
    more = ["WATCH {b}2"] if "more" in event else []
    assert client(*more, "MULTI", "INCR b", "EXEC", "GET b", seconds=1)[-2:] == [NULL_ARRAY, None]
    assert cluster.count_watches() == [0, 0, 0]


@pytest.mark.parametrize("key", "ab")
@pytest.mark.parametrize("is_pipelined", [False, True])
def test_watch_on_any_shard_is_removed_on_unwatch_or_disconnect(cluster: Cluster, key: str, is_pipelined: bool) -> None:
    client = cluster.client()
    if is_pipelined:
        client(f"WATCH {key}", "UNWATCH")
    else:
        client(f"WATCH {key}")
        assert sum(cluster.count_watches()) == 1
        cluster.home.replica.connections.disconnected(client.session)
        cluster.settle()
    relay = cluster.home.shards.relay
    assert (cluster.count_watches(), relay._watch_links, relay._watch_slots) == ([0, 0, 0], {}, {})


def test_pipelined_watch_and_unwatch_across_shards_leave_no_watch_behind(cluster: Cluster) -> None:
    for node in cluster.by_number:
        node.machine.on_defect = lambda spec, error: pytest.fail(f"{spec.name}: {error!r}")
    client = cluster.client()
    for lines in (("WATCH b", "UNWATCH"), ("WATCH a", "UNWATCH"), ("WATCH b", "WATCH {b}2", "UNWATCH") * 2):
        assert client(*lines, seconds=2) == [OK] * len(lines)
    assert cluster.client(1)("WATCH b") == [OK]
    [(name, *_rest)] = cluster.by_number[1].machine.leader_watches.records()
    assert cluster.by_number[1].ask(b"REDAN.LEADER.UNWATCH", name, name) == OK
    assert cluster.count_watches() == [0, 0, 0]


@pytest.mark.parametrize("key", "ab")
def test_optimistic_transaction_on_any_shard_takes_one_entry_and_none_without_a_write(
    cluster: Cluster, key: str
) -> None:
    client, owner = cluster.client(), cluster.by_number["ab".index(key)]
    for rest, entries in (([f"INCR {key}"], 1), ([f"GET {key}"], 0), ([], 0)):
        before = len(owner.payloads())
        client(f"WATCH {key}", f"GET {key}")
        assert isinstance(client("MULTI", *rest, "EXEC")[-1], list)
        client(f"WATCH {key}")
        client("UNWATCH")
        assert cluster.count_watches() == [0, 0, 0]
        assert len(owner.payloads()) - before == entries


@pytest.mark.parametrize("inside", ["INCR b", "GET b"])
def test_watch_that_0_7_0_relays_with_the_replicated_commands_is_kept_on_the_leader(cluster, inside, monkeypatch):
    names = {LEADER_WATCH: WATCH, LEADER_WATCH_MORE: WATCH_MORE, EXEC.reading: EXEC.writing}
    request_of = Relay._request_of

    def as_released(*args):
        request = request_of(*args)
        request.commands = [[names.get(name, name), *rest] for name, *rest in request.commands]
        return request

    monkeypatch.setattr(Relay, "_request_of", as_released)
    client = cluster.client()
    for written, is_broken in (("{b}3", False), ("b", True), ("{b}2", True)):
        assert client("WATCH b", "WATCH {b}2") == [OK, OK]
        assert len(cluster.by_number[1].machine.leader_watches) == 1
        cluster.client(2)(f"SET {written} 7")
        reply = client("MULTI", inside, "EXEC")[-1]
        assert reply is NULL_ARRAY if is_broken else isinstance(reply, list)
    assert cluster.count_watches() == [0, 0, 0]


def test_cached_script_moves_with_slot_to_shard_that_already_owns_slots(cluster: Cluster) -> None:
    client, source = cluster.client(), "return(redis.call('INCR',KEYS[1]))"
    assert client(f"EVAL {source} 1 b") == [1]
    cluster.move(b=2)
    digest = script_digest(source.encode()).decode()
    assert client("MULTI", f"EVALSHA {digest} 1 b", "INCR {b}2", "EXEC")[-1] == [2, 1]


def test_shard_routing_handles_sort_destination_named_like_an_option(cluster: Cluster) -> None:
    client = cluster.client()
    assert client("RPUSH {by}l 2 1", "SORT {by}l STORE by STORE far", "EXISTS far") == [2, "CROSSSLOT", 0]
    script = "return(redis.call('SORT',KEYS[1],'STORE','store','ALPHA'))"
    replies = client("RPUSH {store}l b a", f"EVAL {script} 1 {{store}}l", "LRANGE store 0 -1")
    assert replies == [2, 2, [b"a", b"b"]]


def test_blpop_keeps_waiting_on_new_owner_after_each_slot_move() -> None:
    cluster = Cluster(is_sharded=False)
    client = cluster.client()
    assert client("BLPOP b 0", "ECHO later") == []
    for owner in (1, 2, 0, 1):
        cluster.move(b=owner)
        assert client(seconds=0.2) == []
        assert cluster.count(BlockedClientTable) == [number == owner for number in range(3)]
    assert cluster.client(2)("RPUSH b x") == [1]
    assert client() == [[b"b", b"x"], b"later"]


def test_blocked_client_survives_repeated_short_outages_of_owner_shard(cluster: Cluster) -> None:
    client = cluster.client()
    assert client("BLPOP b 0") == []
    for owner in (2, 1, 2, 1):
        # The slot arrives, but the node that the client is connected to has no link to its owner for a while.
        links = cluster.home.shards.links
        links.to = lambda number, to=links.to, owner=owner: None if number == owner else to(number)
        cluster.plan(b=owner)
        assert client(seconds=1) == []
        del links.to
        assert client(seconds=3) == []
    assert cluster.client(2)("RPUSH b x") == [1]
    assert client() == [[b"b", b"x"]]


def test_blocking_xread_misses_no_entry_added_while_shards_are_disconnected(cluster: Cluster) -> None:
    reader = cluster.client()
    cluster.client(1)("XADD b 1 f old")
    reader("XREAD BLOCK 0 STREAMS b $")
    cluster.silent.add("b:1")
    cluster.cut(1)
    cluster.client(1)("XADD b 2 f new")
    cluster.silent.clear()
    cluster.home.shards.links.stop()
    cluster.home.shards.start()
    assert reader(seconds=1) == [[b"b", [[b"2-0", [b"f", b"new"]]]]]


@pytest.mark.parametrize("key", "ab")
@pytest.mark.parametrize(("how", "reply"), [("TIMEOUT", NULL_ARRAY), ("ERROR", "UNBLOCKED")])
def test_client_unblock_ends_blpop_forwarded_to_other_shard(
    cluster: Cluster, key: str, how: str, reply: object
) -> None:
    client = cluster.client()
    client(f"BLPOP {key} 0")
    assert cluster.client()(f"CLIENT UNBLOCK {client.session.id} {how}") == [1]
    assert (client(), cluster.count(BlockedClientTable)) == ([reply], [0, 0, 0])


def test_element_popped_on_other_shard_before_client_unblock_is_delivered(cluster: Cluster) -> None:
    client, owner = cluster.client(), cluster.by_number[1]
    client("BLPOP b 0")
    owner.run(owner.peer(), "RPUSH b x")
    assert cluster.client()(f"CLIENT UNBLOCK {client.session.id} ERROR") == [1]
    assert client() == [[b"b", b"x"]]


@pytest.mark.parametrize("event", ["disconnect", "cut"])
def test_blpop_forwarded_to_other_shard_pops_nothing_after_client_or_shard_disconnects(
    cluster: Cluster, event: str
) -> None:
    client = cluster.client()
    client("BLPOP b 0")
    if event == "cut":
        cluster.cut(1)
        assert client() == ["UNKNOWN"]
    else:
        client.leave()
    assert cluster.client(2)("RPUSH b x", "LLEN b") == [1, 1]


@pytest.mark.parametrize("key", "ab")
@pytest.mark.parametrize(
    ("add", "pop", "count"),
    [
        ("RPUSH {0} x y", "BLPOP {0} 0", "LLEN {0}"),
        ("RPUSH {0} x y", "BLMPOP 0 1 {0} RIGHT COUNT 2", "LLEN {0}"),
        ("ZADD {0} 1 x 2 y", "BZPOPMIN {0} 0", "ZCARD {0}"),
        ("ZADD {0} 1 x 2 y", "BZMPOP 0 1 {0} MAX", "ZCARD {0}"),
    ],
)
def test_popped_element_is_put_back_if_client_disconnects_before_delivery(
    cluster: Cluster, key: str, add: str, pop: str, count: str
) -> None:
    client, owner = cluster.client(), cluster.by_number["ab".index(key)]
    client(pop.format(key))
    owner.send(owner.peer(), add.format(key))
    owner.turn()
    owner.commit()
    client.leave()
    assert cluster.client(2)(count.format(key)) == [2]
    assert (client(), any(cluster.home.shards.relay._sent.values())) == ([], False)


def test_popped_elements_are_put_back_if_node_that_forwarded_the_blpop_is_unreachable(cluster: Cluster) -> None:
    clients, owner = [cluster.client(), cluster.client()], cluster.client(1)
    assert [client("BLPOP b 0") for client in clients] == [[], []]
    cluster.silent.add("b:1")
    assert owner("RPUSH b x y z", "LRANGE b 0 -1") == [3, [b"z"]]
    cluster.run(4)
    assert (owner("LRANGE b 0 -1"), [client() for client in clients]) == ([[b"x", b"y", b"z"]], [["UNKNOWN"]] * 2)


def test_undelivered_element_is_put_back_on_new_owner_after_slot_move(cluster: Cluster) -> None:
    client, link, late = cluster.client(), cluster.home.shards.links.to(1), []
    client("BLPOP b 0")
    receive, link._on_message = link._on_message, lambda *it: late.append(it) if it[1] == REPLY else receive(*it)
    cluster.client(1)("RPUSH b x y")
    client.leave()
    cluster.move(b=2)
    link._on_message = receive
    receive(*late.pop())
    cluster.settle()
    assert cluster.client(1)("LRANGE b 0 -1") == [[b"x", b"y"]]


@pytest.mark.parametrize("line", ["BLPOP b 100", "XREAD BLOCK 100000 STREAMS b $"])
def test_blocking_command_timeout_keeps_counting_across_slot_moves(line: str) -> None:
    cluster = Cluster(is_sharded=False)
    client, since_s = cluster.client(), cluster.home.now_s
    client(line)
    for owner in (1, 2, 0):
        cluster.run(3)
        waited_ms = (cluster.home.now_s - since_s) * 1000
        cluster.move(b=owner)
        cluster.run(0.2)
        # The time of the logs stands still here.
        [wait] = cluster.by_number[owner].machine.tables.of(BlockedClientTable).all()
        left_ms = wait.due_ms - cluster.home.driver.now_ms
        assert 100_000 - (cluster.home.now_s - since_s) * 1000 <= left_ms <= 100_001 - waited_ms


def test_write_in_flight_to_shard_being_removed_is_resent_to_new_owner_of_its_slot(cluster: Cluster) -> None:
    client, links, late = cluster.client(), cluster.home.shards.links, []
    link = links.to(2)
    send, link.send = link.send, lambda *it: late.append(it) if it[0] == REQUEST else send(*it)
    client("INCR c")
    cluster.goal[slot_of(b"c")] = 1
    cluster.set_goal(bytes(cluster.goal), 0, 1)
    cluster.run(2)
    assert cluster.home.table.plan.shard(2).state == "retired"
    send(*late.pop())
    assert client(seconds=0.3) == [1]
    assert (links.to(2), cluster.home.map.problems) == (None, {})


def test_write_with_idempotency_key_is_applied_once_when_retried_across_shards_and_slot_moves(cluster: Cluster) -> None:
    table = cluster.home.machine.table
    command = request_ids.wrapped(table, b"id", [b"INCR", b"b"])
    for number in range(3):
        client = cluster.client(number)
        client.session.is_trusted = True
        client.node.replica.connections.submit(client.session, [command], None)
        assert client() == [1]
        cluster.move(b=number)


def test_nothing_is_relayed_to_a_shard_before_it_has_reported_its_level(cluster: Cluster, monkeypatch) -> None:
    client, report_of = cluster.client(), cluster.home.map.report_of
    with monkeypatch.context() as patch:
        patch.setattr(cluster.home.map, "report_of", lambda number: None if number == 2 else report_of(number))
        assert client("INCR c", seconds=6) == ["CLUSTERDOWN"]
    assert client("GET c") == [None]


def test_script_forwarded_to_other_shard_runs_with_permissions_and_database_of_its_caller(cluster: Cluster) -> None:
    client = cluster.client(2)
    assert cluster.client()("ACL SETUSER reader on nopass ~* +@all -set", seconds=1) == [OK]
    client("AUTH reader x", "SELECT 4", "INCR b")
    replies = client("EVAL return(redis.call('GET',KEYS[1])) 1 b", "EVAL return(redis.call('SET',KEYS[1],2)) 1 b")
    assert replies == [b"1", "ERR"]
    assert client("SET b 3", "GET b") == ["NOPERM", b"1"]
    assert cluster.by_number[1].machine.databases[4].get(b"b") == 1


def test_blpop_forwarded_to_other_shard_fails_with_noperm_when_permission_is_revoked(cluster: Cluster) -> None:
    admin, client = cluster.client(), cluster.client(2)
    admin("ACL SETUSER worker on nopass ~* +@all", seconds=1)
    assert client("AUTH worker x", "BLPOP b 0") == [OK]
    assert admin("ACL SETUSER worker -blpop", seconds=1) == [OK]
    assert (client(), cluster.count(BlockedClientTable)) == (["NOPERM"], [0, 0, 0])


@pytest.mark.parametrize(
    ("lines", "is_closed"),
    [
        (["CLIENT TRACKING ON"], True),
        (["CLIENT TRACKING ON OPTIN"], False),
        (["CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES", "GET b"], True),
        (["CLIENT TRACKING ON", "GET b", "CLIENT TRACKING ON OPTIN"], True),
    ],
)
def test_client_with_tracked_keys_is_disconnected_when_cluster_becomes_sharded(
    lines: list[str], is_closed: bool
) -> None:
    cluster = Cluster(is_sharded=False)
    # The plain port allows tracking only until the cluster is prepared.
    client = cluster.client(routing=Routing.LOCAL)
    client("HELLO 3", *lines)
    client.session.routing = Routing.RELAYED
    assert client.session.tracking is not None
    cluster.move(b=1)
    client("GET b")
    assert client.session.is_closed == is_closed


def test_sharded_cluster_disconnects_non_cluster_client_that_opts_in_to_caching_a_key(cluster: Cluster) -> None:
    client = cluster.client()
    assert client("CLIENT TRACKING ON BCAST PREFIX optin") == ["ERR"]
    assert client("CLIENT TRACKING ON OPTIN", "SET b 1", "GET b") == [OK, OK, b"1"]
    assert client("CLIENT CACHING YES", "GET b") == ["ERR"], "the read that it would cache is not answered"
    assert client.session.is_closed


def test_stale_read_forwarded_to_other_shard_works_while_that_shard_has_no_leader(cluster: Cluster) -> None:
    client = cluster.client()
    client("SET b 1")
    cluster.by_number[1].driver.reads_at_once = False
    cluster.by_number[1].lead(None, 9)
    assert cluster.client()("GET b") == []
    client.session.is_stale = True
    assert client("GET b") == [b"1"]


@pytest.mark.parametrize(("stale_shard", "replies"), [(0, [b"1"]), (1, [])])
def test_read_forwarded_to_other_shard_uses_consistency_setting_of_forwarding_node(
    cluster: Cluster, stale_shard: int, replies
) -> None:
    cluster.client()("SET b 1")
    node = cluster.by_number[stale_shard]
    node.replica.read_modes.is_stale_by_default = True
    cluster.by_number[1].driver.reads_at_once = False
    cluster.by_number[1].lead(None, 9)
    assert cluster.client()("GET b") == replies


def test_shard_at_maxmemory_rejects_only_writes_to_its_own_keys(cluster: Cluster) -> None:
    cluster.home.replica.status.maxmemory = 1
    cluster.home.replica.status.is_room_limited = True
    cluster.home.replica.room.make_room = lambda *_: False
    assert cluster.client()("SET a 1", "SET b 1") == cluster.client(2)("SET a 1", "SET b 1") == ["OOM", OK]


def test_command_is_not_forwarded_to_other_shard_after_its_deadline(cluster: Cluster) -> None:
    client, status = cluster.client(), cluster.by_number[1].replica.status
    client.session.due_s, status.refusal = cluster.home.now_s + 0.2, ShuttingDown()
    assert client("SET b 1", "SET c 1", seconds=0.5) == [DeadlinePassed.resp_prefix, OK]
    status.refusal = None
    assert cluster.client()("GET b", seconds=0.5) == [None]


def test_large_commands_and_replies_are_sent_between_shards_in_pieces(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(relay_messages, "PIECE_BYTES", 7)
    assert cluster.client()(f"SET b {'x' * 100}", "GET b") == [OK, b"x" * 100]


def test_relayed_read_is_refused_and_a_pop_is_answered_if_the_other_shard_is_short_of_memory(cluster: Cluster) -> None:
    client, value = cluster.client(), b"x" * 1_000_000
    assert client(f"SET b {value.decode()}", "MGET b b b") == [OK, [value] * 3]
    budget = cluster.by_number[1].this_node.budget
    budget.read_resident_bytes = lambda: budget.limit_bytes - 4_000_000
    assert (client("MGET b b b"), client("GETDEL b")) == (["OOM"], [value])


def test_reply_that_cannot_be_encoded_for_other_shard_fails_only_its_own_request(cluster: Cluster) -> None:
    client = cluster.client()
    script = b"redis.call('INCR', KEYS[1]) local t = 1 for i = 1, 5000 do t = {map = {a = t}} end return t"
    cluster.home.connections.submit(client.session, [[b"EVAL", script, b"1", b"b"]], None)
    assert client("GET b", seconds=0.1) == ["UNKNOWN", b"1"]


def test_command_returns_tryagain_when_send_queue_to_other_shard_is_full(cluster: Cluster) -> None:
    cluster.home.shards.links.to(1).stream.queued_bytes = relay_messages.QUEUED_BYTES_MAX + 1
    assert cluster.client()("SET b 1", "SET c 1") == ["TRYAGAIN", OK]


def test_cluster_mode_port_serves_own_slots_and_returns_moved_for_others(cluster: Cluster) -> None:
    client = cluster.client(1, Routing.REDIRECTED)
    assert client("SET b 1", "SET a 1", "GET b", "MULTI", "GET c", "EXEC") == [
        OK,
        "MOVED",
        b"1",
        OK,
        "MOVED",
        "EXECABORT",
    ]


def test_command_on_cluster_mode_port_waits_if_its_slot_is_about_to_move_to_this_shard(cluster: Cluster) -> None:
    source, client = cluster.by_number[1], cluster.client(2, Routing.REDIRECTED)
    source.replica.status.refusal = ShuttingDown()
    cluster.plan(b=2)
    assert client("SET b 1", "GET c", seconds=0.1) == []
    assert client(seconds=0.3) == ["MOVED", None]
    # The map says that the slot was given.
    client.node.map.owners[slot_of(b"b")] = 2
    assert client("SET b 1", seconds=0.5) == []
    source.replica.status.refusal = None
    source.table.changed()
    assert client(seconds=1.4) == [OK]
