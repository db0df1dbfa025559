"""The commands of a pipeline share log entries and ReadIndex rounds, and their replies stay in order.

A new command is covered once it is in the table. It must either share them, or be listed here with the reason why not.
"""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.protocol.reply import Encoded, ErrorReply
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.state_machine.tables.subscriptions import Subscriptions
from replication.feature_level import NEWEST_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.commands.declared_keys import SPECS, calls_of
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, link_from, moves
from tests.kvservice.fake_node import START_MS, Peer, texts

REPEATS = 12
COST_MAX = 3
"""Log entries and read rounds for one pipeline."""
MUST_WAIT = {
    "blocks": "blpop brpop blmove brpoplpush blmpop bzpopmin bzpopmax bzmpop wait waitaof",
    "reads many keys in slices, while later writes of the pipeline must not be visible": "keys scan",
    "runs alone like all commands on an index, because a query may wait for it and must not see later writes": (
        "ft.search ft.aggregate ft.tagvals ft.info ft.create ft.alter ft.dropindex "
        "ft.aliasadd ft.aliasupdate ft.aliasdel"
    ),
    "reports on the commands before it, and must not see those after it": (
        "info role client|info client|list acl|log slowlog latency memory config|resetstat function|stats "
        "cluster|countkeysinslot cluster|getkeysinslot debug save bgsave bgrewriteaof sync"
    ),
    "changes how commands are admitted, run or answered": (
        "auth hello reset quit monitor shutdown client|tracking client|no-touch client|pause client|unpause "
        "config|set config|rewrite acl|setuser acl|deluser acl|load acl|save"
    ),
    "acts on other clients, which may be waiting for the commands before it": (
        "client|kill client|unblock script|kill function|kill"
    ),
    "begins on the leader once the commands before it are applied; its EXEC runs alone too": "watch",
    "waits for a leader to be known": (
        "sentinel|get-master-addr-by-name sentinel|master sentinel|masters sentinel|replicas sentinel|slaves "
        "sentinel|sentinels"
    ),
}
WAITING = {name for names in MUST_WAIT.values() for name in names.split()}
LIBRARY = "#!lua name=l{0}\nredis.register_function('f{0}',function()end)"
LINES = {
    **{name: f"{name} c{{0}}" for name in ("subscribe", "psubscribe", "ssubscribe")},
    **{f"{it}unsubscribe": f"{it}subscribe c{{0}} d;{it}unsubscribe d;{it}unsubscribe" for it in ("", "p", "s")},
    "select": "select {0}",
    "multi": "multi;incr n;get n;exec",
    "exec": "get a;multi;set a {0};exec",
    "discard": "multi;set a {0};discard",
    "client|reply": "client reply skip;incr n",
    "client|caching": "client caching yes;get a",
    "eval": "eval return(redis.call('incr','n')) 0",
    "eval_ro": "eval_ro return({0}) 0",
    "script|load": "script load return({0})",
    "xread": "xread streams s 0",
    "xreadgroup": "xreadgroup group g c streams s >",
}  # fmt: skip
"""Pipelines for commands that need particular arguments or neighbours. {0} is the number of the repetition."""
LEAVES = [leaf for spec in TABLE.specs for leaf in spec.subcommands.values() or [spec]]


class Cluster(FakeCluster):
    """Three nodes led by n1, which count their read rounds."""

    def __init__(self, *, sends_batches: bool = True) -> None:
        super().__init__(sends_batches=sends_batches)
        self.rounds = 0
        for node in self.nodes.values():
            node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
            node.replica.runner.wall_clock_ms = lambda: START_MS
            node.machine.on_defect = lambda spec, error: pytest.fail(f"{spec.name}: {error!r}")
            node.replica.runner.read = self._counting(node.replica.runner.read)
        self.elect("n1")
        self.tell_all()
        self.settle()

    def _counting(self, read):
        def counted(batch) -> None:
            self.rounds += 1
            read(batch)

        return counted

    def client(self, name: str) -> Peer:
        peer = self.nodes[name].peer()
        peer.protocol = 3
        return peer

    def finish(self, *peers: Peer, seconds: float = 0.0) -> None:
        for _ in range(200):
            self.settle()
            self.pass_time(seconds)
            if not any(peer.pending or peer.holds for peer in peers):
                return
        raise AssertionError("a pipeline is not answered")

    def run(self, name: str, peer: Peer, commands) -> int:
        """Send a pipeline, and return how many log entries and read rounds it takes."""
        before = len(self.log) + self.rounds
        self.nodes[name].connections.submit(peer, commands, None)
        self.finish(peer)
        return len(self.log) + self.rounds - before

    def counts(self) -> dict[bytes, int]:
        return self.nodes[self.leader].machine.tables.of(Subscriptions).totals


def commands_of(text: str) -> list[list[bytes]]:
    return [line.encode().split() for line in text.split(";")]


def received(peer: Peer) -> tuple[list[bytes], bytes]:
    """Return the replies, and the pushes. Messages may follow later replies, but not later confirmations."""
    encoded = [each if type(each) is Encoded else encode_resp3([each]) for each in peer.taken()]
    return [each for each in encoded if each[:1] != b">"], b"".join(each for each in encoded if each[:1] == b">")


def repeat_of(spec, number: int) -> list[list[bytes]]:
    if spec.name in LINES:
        return commands_of(LINES[spec.name].format(number))
    if spec.name == "function|load":
        return [[b"function", b"load", b"replace", LIBRARY.format(number).encode()]]
    if spec in SPECS:
        calls = calls_of(spec)
        return [calls[number % len(calls)]]
    words = spec.name.encode().split(b"|")
    return [[*words, *[b"1"] * (spec.arity_min - len(words))]]


def must_wait(spec) -> bool:
    return not spec.name.endswith("|help") and not WAITING.isdisjoint({spec.name, spec.name.partition("|")[0]})


def test_command_lists_used_by_pipeline_tests_contain_only_existing_commands():
    assert {spec.name for spec in TABLE.with_subcommands()} >= WAITING | LINES.keys()


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
def test_pipelined_commands_share_log_entries_unless_listed_as_exempt(node):
    cluster, costly = Cluster(), []
    for spec in [spec for spec in LEAVES if not must_wait(spec)]:
        for between in ([], commands_of("set k v"), commands_of("get k")):
            peer = cluster.client(node)
            if spec.name == "client|caching":
                cluster.run(node, peer, commands_of("client tracking on optin"))
                peer.taken()
            commands = [args for number in range(REPEATS) for args in (*between, *repeat_of(spec, number))]
            cost = cluster.run(node, peer, commands)
            replies = [reply for reply in peer.taken() if type(reply) is not Encoded]
            assert len(replies) == len(commands), spec.name
            if spec.name in LINES and spec.name != "xreadgroup":
                assert not [reply for reply in replies if isinstance(reply, ErrorReply)], spec.name
            if cost > COST_MAX:
                costly.append(f"{spec.name} after {between}: {cost}")
            cluster.nodes[node].connections.disconnected(peer)
            cluster.settle()
    assert not costly, "\n".join(costly)


ORDERED = (
    "publish a 0;subscribe a;set k 1;publish a 1;psubscribe a*;publish a 2;client setname x;select 1;get k;unsubscribe;"
    "publish a 3;select 0;get k;punsubscribe a*;publish a 4;pubsub numsub a;client getname"
)


@pytest.mark.parametrize("sends_batches", [True, False])
@pytest.mark.parametrize("node", ["n1", "n2"])
def test_pipeline_gets_same_replies_and_pubsub_messages_as_separate_commands(node, sends_batches):
    cluster = Cluster(sends_batches=sends_batches)
    peer = cluster.client(node)
    for args in commands_of(ORDERED):
        cluster.run(node, peer, [args])
    one_by_one = received(peer)
    assert one_by_one[1].count(b"message\r\n") == 4
    # Each PUBLISH after a change of subscription waits for it.
    assert cluster.run(node, peer, commands_of(ORDERED)) == 5
    assert received(peer) == one_by_one


@pytest.mark.parametrize("count", ["publish x m", "pubsub numsub x", "multi;pubsub numsub x;exec"])
@pytest.mark.parametrize("is_one_read", [True, False])
def test_subscriber_count_includes_pipelined_subscribe_even_if_another_client_overtakes_it(count, is_one_read):
    cluster = Cluster()
    peer, other = cluster.client("n2"), cluster.client("n2")
    connections = cluster.nodes["n2"].connections
    # This call goes into a batch. The other client's is forwarded because of APPEND, and overtakes it.
    for text in [f"set k v;subscribe x;{count}"] if is_one_read else ["set k v;subscribe x", count]:
        connections.submit(peer, commands_of(text), None)
    connections.submit(other, commands_of("append k v;subscribe y"), None)
    cluster.finish(peer, other)
    assert received(peer)[0][-1].endswith(b":1\r\n")


@pytest.mark.parametrize("count", ["publish x m", "pubsub numsub x", "multi;publish x m;exec"])
def test_subscriber_count_excludes_earlier_unsubscribe_even_if_another_client_overtakes_it(count):
    cluster = Cluster()
    peer, other = cluster.client("n2"), cluster.client("n2")
    connections = cluster.nodes["n2"].connections
    cluster.run("n2", peer, commands_of("subscribe x"))
    received(peer)
    # Without its subscription, the client may use the fast paths again.
    for text in ("set k v;unsubscribe x", count):
        connections.submit(peer, commands_of(text), None)
    connections.submit(other, commands_of("append k v;subscribe y"), None)
    cluster.finish(peer, other)
    assert received(peer)[0][-1].endswith(b":0\r\n")


def test_resp2_subscribe_restricts_later_commands_in_same_pipeline():
    cluster = Cluster()
    peer = cluster.nodes["n2"].peer()
    assert cluster.run("n2", peer, commands_of("set k v;subscribe a;get k;ping;unsubscribe;get k;ping")) == 1
    _ok, _subscribed, refused, *rest = texts(peer.taken())
    assert refused.startswith("ERR Can't execute 'get'")
    assert rest == [[b"pong", b""], [[b"unsubscribe", b"a", 0]], b"v", "PONG"]


def test_follower_confirms_subscribe_only_after_applying_it_locally():
    cluster = Cluster(sends_batches=False)
    peer = cluster.client("n2")
    cluster.nodes["n1"].send(cluster.client("n1"), "publish a early")
    cluster.nodes["n2"].send(peer, "subscribe a", "subscribe b")
    link_from(cluster, "n2").carry()
    cluster.turn()
    cluster.commit()
    link_from(cluster, "n2").carry()
    cluster.pass_time()
    assert cluster.counts() == {b"ca": 1, b"cb": 1}
    assert peer.taken() == []
    cluster.finish(peer)
    assert peer.taken() == [[[b"subscribe", b"a", 1]], [[b"subscribe", b"b", 2]]]


def test_forwarded_commands_keep_their_selected_database_while_queued_on_leader():
    cluster = Cluster(sends_batches=False)
    peer = cluster.client("n2")
    # The leader holds the writes until it has answered the read.
    cluster.run("n2", peer, commands_of("get k;select 1;set k a;select 2;set k b;select 3;get k"))
    databases = cluster.nodes["n1"].machine.databases
    assert [databases[number].get(b"k") for number in range(4)] == [None, b"a", b"b", None]


def test_pipelined_dumps_of_large_value_are_not_batched_into_one_log_entry():
    cluster = Cluster()
    peer = cluster.client("n1")
    cluster.run("n1", peer, [[b"rpush", b"long", *[b"x"] * (LONG_FROM + 1)], [b"set", b"short", b"x"]])
    assert cluster.run("n1", peer, commands_of("dump short;dump short;dump short")) == 1
    assert cluster.run("n1", peer, commands_of("dump long;dump long;dump long")) == 3


@pytest.mark.parametrize("seed", range(sized(20, 40)))
def test_pipelined_subscriptions_are_answered_in_order_and_counted_despite_faults(seed):
    cluster, rng = Cluster(), Random(seed)
    nodes = {cluster.client(name): name for name in ("n1", "n2", "n2", "n3")}
    sent = {peer: [] for peer in nodes}
    lines = [
        "subscribe {}",
        "subscribe {}",
        "unsubscribe {}",
        "append k{} x",
        "get {}",
        "echo {}",
        "eval return(1) 0 {}",
    ]
    for _ in range(150):
        moves(cluster, rng)
        if rng.random() < 0.3:
            peer = rng.choice([*nodes])
            pipeline = [rng.choice(lines).format(rng.choice("abcd")) for _ in range(rng.randint(1, 5))]
            sent[peer] += pipeline
            cluster.nodes[nodes[peer]].send(peer, *pipeline)
    cluster.tell_all()
    for _ in range(4):
        cluster.finish(*nodes, seconds=3)
    expected = {}
    for peer, pipeline in sent.items():
        names = set()
        for line, reply in zip(pipeline, peer.taken(), strict=True):
            word, name = line.encode().split()[:2]
            if word.endswith(b"subscribe"):
                names = names | {name} if word == b"subscribe" else names - {name}
                assert reply == [[word, name, len(names)]]
        cluster.run("n1", cluster.client("n1"), commands_of("publish a m;publish b m;publish c m;publish d m"))
        assert {name for name in (b"a", b"b", b"c", b"d") if b"\r\n%b\r\n" % name in b"".join(peer.replies)} == names
        for each in nodes:
            each.replies[:] = [reply for reply in each.replies if type(reply) is not Encoded]
        for name in names:
            expected[b"c" + name] = expected.get(b"c" + name, 0) + 1
    assert cluster.counts() == expected
