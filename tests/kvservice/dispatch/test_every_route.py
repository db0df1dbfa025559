"""Every command has the same reply and effects on every route and in every form as when sent alone to the leader.

No command is listed here, so a new one is covered as soon as it is in the command table.
"""

from __future__ import annotations

import os
from array import array
from collections import Counter
from contextlib import ExitStack, closing
from functools import cache, cached_property, partial
from itertools import count, islice, product
from random import Random
from types import SimpleNamespace

import pytest

from kvservice.commands.internal import txn
from kvservice.dispatch import batch
from kvservice.grpc.request_ids import once
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol import reply_codec
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply, Status
from kvservice.protocol.session import Routing
from kvservice.settings.values import HostPort
from kvservice.simulation.fronts import replies_in
from kvservice.simulation.rules import digest_of
from kvservice.state_machine.slot_check import OF_ALL_KEYS
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.commands.declared_keys import (
    SPECS,
    calls_of,
    key_positions,
    renamed,
    respelled,
    stores_before,
    varies_in_one_build,
)
from tests.kvservice.dispatch.api_clients import FAILED, PROTOCOLS, ApiClients
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster
from tests.kvservice.fake_node import START_MS, FakeNode
from tests.kvservice.gateway.paired_nodes import SteppedNode
from tests.kvservice.shards.fake_shards import Network

pytestmark = pytest.mark.slow

CALLS = 2 * int(os.environ.get("TEST_CONVERSATIONS", "1"))
TAG = b"{t}"
FREE_PORT = {"grpc_addr": HostPort("127.0.0.1", 0)}
LFU = {"maxmemory": 1 << 30, "maxmemory_policy": "allkeys-lfu", **FREE_PORT}
LONG_WORD = b"x" * 70_000
"""An argument that is too long for the compiled RESP server to handle."""
CALLING = b"return redis.pcall(unpack(ARGV))"
EXTREME_REPLIES = [
    b"local t = {} t.map = {a = t} return t",
    b"local t = {} for i = 1, 330 do t = {map = {a = t}} end return t",
    b"local t = {} for i = 1, 340 do t = {t} end return t",
    b"local t = {} for i = 1, 30000 do t[i] = i end return t",
    b"return {2^63, -2^63, 0/0, {double = 1/0}, {big_number = string.rep('9', 5000)}, string.rep('x', 2^21)}",
    b"return {{err = string.rep('\\255', 70000)}, {ok = ''}, {set = {[true] = true}}, {map = {[{}] = {}}}}",
]
REQUEST_IDS = count()
OPEN = ExitStack()


class Route:
    """A client, the nodes behind it, and listeners on the node that has the keys."""

    tracks_use = True

    def __init__(self, nodes: list[FakeNode], entry: FakeNode, owner: FakeNode) -> None:
        self.nodes, self.owner, self._entry = nodes, owner, entry
        for node in nodes:
            node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
            node.replica.runner.wall_clock_ms = lambda: START_MS
            node.machine.on_defect = lambda spec, error: pytest.fail(f"{spec.name}: {error!r}")
        self.client, self._operator = entry.peer(), owner.peer()
        self.client.is_trusted = True
        self._subscriber, self._tracker = owner.peer(), owner.peer()
        self._tracker.protocol = 3
        for peer, line in (
            (self._operator, "CONFIG SET notify-keyspace-events KEA"),
            (self._subscriber, "PSUBSCRIBE __key*"),
            (self._tracker, "CLIENT TRACKING ON BCAST"),
        ):
            owner.send(peer, line)
            self.settle()
            assert not isinstance(peer.taken()[-1], ErrorReply)

    def settle(self) -> None:
        raise NotImplementedError

    def ask(self, commands) -> bytes:
        """Send commands as one pipeline, and return the replies in RESP."""
        self._entry.connections.submit(self.client, commands, None)
        self.settle()
        return encode_resp2(self.client.taken())

    def reply_to(self, call):
        """Return a reply as the node has made it, before any protocol encodes it."""
        peer = self._entry.peer()
        peer.protocol = 3
        self._entry.connections.submit(peer, [call], None)
        self.settle()
        return peer.taken()[0]

    @cached_property
    def apis(self) -> ApiClients:
        return OPEN.enter_context(closing(ApiClients(self._entry, self.settle)))

    def prepare(self, writes) -> None:
        self.owner.connections.submit(self._operator, [[b"FLUSHALL"], *writes], None)
        self.settle()
        for peer in (self._operator, self._subscriber, self._tracker):
            peer.taken()
        for db in self.owner.machine.databases[:2] if self.tracks_use else ():
            db.access.cells[:] = array("I", [0]) * len(db.access.cells)

    def effects(self) -> dict:
        machine = self.owner.machine
        found = {
            "data": digest_of(machine.databases, START_MS),
            "notifications": encode_resp2(self._subscriber.taken()),
            "invalidations": {line for line in encode_resp2(self._tracker.taken()).split() if line.startswith(TAG)},
        }
        if self.tracks_use:
            found["used keys"] = [at for at, cell in enumerate(machine.databases[0].access.cells) if cell]
        return found


class Leader(Route):
    def __init__(self) -> None:
        node = FakeNode(**LFU)
        super().__init__([node], node, node)

    def settle(self) -> None:
        self.owner.turn()
        while self.owner.driver.queued or self.owner.driver.reads:
            self.owner.commit()
            self.owner.end_round()
            self.owner.turn()


class Front(Route):
    """The leader, reached through a socket and the compiled RESP server."""

    def __init__(self) -> None:
        self._node = OPEN.enter_context(closing(SteppedNode(has_front=True, **LFU)))
        self._connection = self._node.connect()
        self._connection.connection.is_trusted = True
        super().__init__([self._node.node], self._node.node, self._node.node)

    def settle(self) -> None:
        self._node.settle()

    def ask(self, commands) -> bytes:
        self._connection.send(commands)
        received = b""
        while len(replies_in(received)[0]) < len(commands):
            self._node.gate._poll()
            self.settle()
            received += (more := self._connection.taken())
            assert more or sum(map(len, commands[0])) > len(LONG_WORD) or self._connection.connection.query_buffer_bytes
        return received


class Follower(Route):
    """A follower that forwards each call."""

    def __init__(self, **options) -> None:
        self._cluster = cluster = FakeCluster(2, **(options or LFU))
        cluster.elect("n1")
        cluster.tell_all()
        super().__init__([*cluster.nodes.values()], cluster.nodes["n2"], cluster.nodes["n1"])

    def settle(self) -> None:
        self._cluster.settle()

    def effects(self) -> dict:
        leader, follower = (node.machine for node in self.nodes)
        assert digest_of(follower.databases, START_MS) == digest_of(leader.databases, START_MS)
        assert follower.is_equal(leader)
        return super().effects()


class FollowerWithBatches(Follower):
    """A follower that sends batches. It would send none under an eviction policy that tracks the use of keys."""

    tracks_use = False

    def __init__(self) -> None:
        super().__init__(sends_batches=True)


class Relay(Route):
    """The plain port of a node of another shard."""

    def __init__(self) -> None:
        self._network = network = Network(**FREE_PORT)
        network.prepare()
        owner = network.add(1, "one", "b:1", **LFU)
        for node in network.nodes.values():
            node.driver.log_time = SimpleNamespace(seen=lambda _stamp_ms: None)
        network.run(1)
        network.set_goal(bytes(slot == slot_of(TAG) for slot in range(SLOTS)), 0, 1)
        network.run(3)
        owner.peer, peer = lambda: self._on_cluster_port(peer()), owner.peer
        super().__init__([*network.nodes.values()], network.home, owner)
        self.client.routing = Routing.RELAYED

    @staticmethod
    def _on_cluster_port(peer):
        peer.routing = Routing.REDIRECTED
        return peer

    def settle(self) -> None:
        self._network.run(0.1)


def alone(route: Route, call):
    return replies_in(route.ask([call]))[0][0]


def in_multi(route: Route, call):
    return replies_in(route.ask([[b"MULTI"], call, [b"EXEC"]]))[0][2][0]


def in_a_script(route: Route, call):
    return alone(route, [b"EVAL", CALLING, b"1", TAG, *call])


def with_a_request_id(route: Route, call):
    request = [*once(TABLE, call, f"id{next(REQUEST_IDS)}")]
    reply = alone(route, request)
    if request != call:
        assert comparable(alone(route, request)) == comparable(reply), "a retry gets another reply"
    return reply


def in_a_txn_with_a_request_id(route: Route, call):
    commands = [[b"UNLINK", TAG + b"none"], call]
    return with_a_request_id(route, txn.composed([], [*map(TABLE.spec_for, commands)], commands, []))[1][1]


ROUTES = [Leader, Follower, FollowerWithBatches, Relay, Front]
FORMS = [alone, in_multi, in_a_script, with_a_request_id, in_a_txn_with_a_request_id]


@cache
def route_of(kind) -> Route:
    return kind()


@pytest.fixture(scope="module", autouse=True)
def closing_sockets():
    yield
    forget_routes()


def forget_routes() -> None:
    OPEN.close()
    route_of.cache_clear()


def comparable(reply):
    """Remove what Lua cannot keep: the difference between the two nulls, and integers above 2^53."""
    if isinstance(reply, list):
        return [*map(comparable, reply)]
    if isinstance(reply, ErrorReply):
        return "error", reply.cause.text.partition(" script: ")[0]
    if isinstance(reply, int) and abs(reply) >= 2**53:
        return "large"
    return None if reply is NULL_ARRAY else reply.text if isinstance(reply, Status) else reply


def tagged(call):
    return renamed(call, lambda key: TAG + key)


def scenarios(spec):
    """Yield writes and a call: ordinary ones, one with a leading zero, and one with a long last argument."""
    rng = Random(spec.name)
    calls = [*map(tagged, calls_of(spec)[:CALLS])]
    calls += islice(respelled(calls[0]), 1)
    if len(calls[0]) > spec.name.count("|") + 1 and len(calls[0]) - 1 not in key_positions(calls[0]):
        calls.append([*calls[0][:-1], LONG_WORD])
    for call in calls:
        yield [*map(tagged, stores_before(spec, rng))], call


def applies(kind, form, spec, call) -> bool:
    if form is in_a_script and ("noscript" in spec.flags or (spec.blocking and spec.blocking.waits)):
        return False
    if varies_in_one_build(spec) and not kind.tracks_use:
        return False
    is_with_one_slot = key_positions(call) and spec.name not in OF_ALL_KEYS and not spec.has_key_patterns
    return bool(is_with_one_slot) or kind is not Relay


def outcome(kind, form, spec, writes, call) -> dict:
    route = route_of(kind)
    route.prepare(writes)
    reply, effects = comparable(form(route, call)), route.effects()
    if form is in_a_txn_with_a_request_id or isinstance(reply, tuple):
        # The UNLINK beside the command also uses a key, and some routes reject an invalid call before any key is used.
        effects.pop("used keys", None)
    if varies_in_one_build(spec) or spec.name == "spop":
        return {"reply": type(reply)} | ({} if spec.is_write else effects)
    return {"reply": reply} | effects


@pytest.mark.parametrize("spec", SPECS, ids=lambda spec: spec.name)
def test_command_behaves_same_on_leader_follower_and_other_shard(spec) -> None:
    for writes, call in scenarios(spec):
        if spec.blocking is not None and outcome(Leader, in_multi, spec, writes, call)["reply"] is None:
            continue
        expected = outcome(Leader, alone, spec, writes, call)
        for kind in ROUTES:
            # The route through a follower includes a leader.
            for form in FORMS if kind is Follower else sized([alone], FORMS):
                if applies(kind, form, spec, call):
                    found = outcome(kind, form, spec, writes, call)
                    differences = {
                        name: (found[name], expected.get(name)) for name in found if found[name] != expected.get(name)
                    }
                    assert not differences, f"{kind.__name__} {form.__name__} {call!r:.200}: {differences!r:.600}"


def counts_of(kind, form, writes, call) -> Counter:
    """Return what all nodes together add to INFO commandstats and errorstats for a call."""
    route, counts = route_of(kind), Counter()
    route.prepare(writes)
    for node in route.nodes:
        node.replica.stats.reset()
    form(route, call)
    for node in route.nodes:
        for spec, its in node.replica.stats.public_commands():
            counts.update({spec.name: its.calls, f"{spec.name} failed": its.failed + its.rejected})
        counts.update(node.replica.stats.errors)
    return +counts


@pytest.mark.parametrize("spec", SPECS, ids=lambda spec: spec.name)
def test_all_nodes_together_count_a_command_as_one_node_does(spec) -> None:
    for writes, call in islice(scenarios(spec), CALLS):
        if spec.blocking is not None and outcome(Leader, in_multi, spec, writes, call)["reply"] is None:
            continue
        for kind, form in product((Follower, FollowerWithBatches, Relay), (alone, in_multi, in_a_script)):
            if applies(kind, form, spec, call):
                found, expected = counts_of(kind, form, writes, call), counts_of(Leader, form, writes, call)
                assert found == expected, f"{kind.__name__} {form.__name__} {call!r:.200}"


@pytest.mark.parametrize("spec", SPECS, ids=lambda spec: spec.name)
def test_command_behaves_same_over_grpc_and_http_as_over_resp(spec) -> None:
    plain = route_of(Leader)
    for writes, call in [*scenarios(spec)][CALLS - 1 :]:
        if spec.blocking is not None and outcome(Leader, in_multi, spec, writes, call)["reply"] is None:
            continue
        plain.prepare(writes)
        reply, effects = plain.reply_to(call), plain.effects()
        is_exact = not (varies_in_one_build(spec) or spec.name == "spop")
        kinds = [kind for kind in sized((Follower,), (Leader, Follower, Relay)) if applies(kind, alone, spec, call)]
        for kind, (send, render), form in product(kinds, PROTOCOLS.items(), ("alone", "id", "transaction")):
            route, where = route_of(kind), f"{kind.__name__} {send.__name__} {form} {call!r:.200}"
            route.prepare(writes)
            request_id = "" if form == "alone" else f"id{next(REQUEST_IDS)}"
            ask = partial(send, route.apis, call, request_id, in_a_transaction=form == "transaction")
            found, found_effects = ask(), route.effects()
            if isinstance(reply, ErrorReply):
                assert (found, found_effects["data"]) == (FAILED, effects["data"]), where
            elif is_exact:
                assert (found, found_effects) == (render(reply), effects), where
            else:
                assert found != FAILED, where
            if request_id and spec.is_write:
                assert (ask(), route.effects()["data"]) == (found, found_effects["data"]), where


@pytest.mark.parametrize("source", EXTREME_REPLIES, ids=range(len(EXTREME_REPLIES)))
def test_huge_or_deeply_nested_script_reply_fails_only_its_own_grpc_or_http_call(source: bytes) -> None:
    script = [b"EVAL", b"redis.call('INCR', KEYS[1]) " + source, b"1", TAG]
    for kind, send in product((Leader, Follower, Relay), PROTOCOLS):
        route, request_id = route_of(kind), f"id{next(REQUEST_IDS)}"
        route.prepare([])
        for each in ("", request_id, request_id):
            send(route.apis, script, each, in_a_transaction=False)
        assert route.ask([[b"GET", TAG]]) == b"$1\r\n2\r\n"


def check_extreme_reply(source: bytes, kinds) -> None:
    for name in (b"EVAL_RO", b"EVAL"):
        for kind in kinds:
            route = route_of(kind)
            route.prepare([])
            writing = b"redis.call('INCR', KEYS[1]) " if name == b"EVAL" else b""
            received = route.ask([[name, writing + source, b"1", TAG]])
            is_unknown = received.startswith(b"-UNKNOWN")
            assert is_unknown or received == route_of(Leader).ask([[name, source, b"1", TAG]])
            assert route.ask([[b"GET", TAG]]) == (b"$1\r\n1\r\n" if writing else b"$-1\r\n")


@pytest.mark.parametrize("source", EXTREME_REPLIES, ids=range(len(EXTREME_REPLIES)))
def test_huge_or_deeply_nested_script_reply_is_delivered_or_fails_only_its_own_call(source: bytes) -> None:
    check_extreme_reply(source, [kind for kind in ROUTES if kind is not Front])


def test_helper_of_tests_detects_deeply_nested_reply_that_cannot_be_sent_to_follower(monkeypatch) -> None:
    # Without its limit, and with one more frame for each level, the encoder exceeds Python's recursion limit.
    pack = reply_codec._pack
    monkeypatch.setattr(reply_codec, "_pack", lambda reply, _frames_left: pack(reply, 10_000))
    check_extreme_reply(EXTREME_REPLIES[0], [Follower, Relay])
    monkeypatch.setattr(batch, "encode_for_peer", lambda replies, _peer: reply_codec.encode_replies(replies))
    try:
        with pytest.raises(RecursionError):
            check_extreme_reply(EXTREME_REPLIES[0], [Follower])
    finally:
        forget_routes()
