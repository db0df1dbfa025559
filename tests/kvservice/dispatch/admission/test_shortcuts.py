"""Every shortcut gives the answer of the general path, for each command of the table and under each rule."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from kvservice.commands.base.growth import Extending
from kvservice.dispatch.admission.plain_commands import why_not_batched
from kvservice.dispatch.limits.growth import StoredSizes
from kvservice.errors import Loading, RequestError
from kvservice.grpc.request_ids import once
from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.slots import slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.simulation.fronts import replies_in
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.commands.declared_keys import SPECS, calls_of, key_positions, renamed, varies_in_one_build
from tests.kvservice.dispatch.test_every_route import comparable
from tests.kvservice.gateway.paired_nodes import SteppedNode
from tests.kvservice.state_machine.test_slot_check import prepare

NOT_BATCHED = {
    "it runs Lua, on the leader and between two entries": (
        "eval eval_ro evalsha evalsha_ro fcall fcall_ro function|load function|restore script|load"
    ),
    "it is about the scripts and libraries, which the Lua engine follows": (
        "function|delete function|dump function|flush function|list script|exists script|flush script|show"
    ),
    "it may have to wait for an index": (
        "ft.aggregate ft.aliasadd ft.aliasdel ft.aliasupdate ft.alter ft.create ft.dropindex ft.info ft.search "
        "ft.tagvals"
    ),
    "it changes whole databases": "flushall flushdb swapdb",
    "it uses no data, and takes long": "pfselftest",
    "it may replace the table of the uses of keys, which a running batch has borrowed": "restore",
    "only the leader learns of every use of a key": "object|freq object|idletime",
}
DATA = [spec for spec in TABLE.with_subcommands() if spec.is_data and not spec.subcommands]
BATCHED = [spec for spec in DATA if why_not_batched(spec) is None]
EXTENDING = [spec for spec in DATA if type(spec.sizes_after) is Extending]
NEIGHBOURS = [[b"SET", b"a:{t}n", b"1"], [b"INCR", b"a:{t}n"]]
LINES = ("PING", "PING text", "ECHO text", "TIME", "PUBLISH a:1 text", "PUBLISH b:1 text", "SPUBLISH a:1 text")


def calls_for(spec):
    own = [call for line in LINES if TABLE.spec_for(call := line.encode().split()) is spec]
    if own or spec not in SPECS:
        name = spec.name.upper().encode().split(b"|")
        return own or [[*name, *[b"a"] * (spec.arity_min - len(name))]]
    return calls_of(spec)[: sized(1, 3)]


def is_small(spec, call):
    """Return whether a call passes its check of growth, and adds little to an empty database."""
    try:
        if spec.check_growth is not None:
            spec.check_growth(call, lambda _key: 0, 100_000)
        sizes = spec.sizes_after(call, StoredSizes(Database(0, Clock()))) if spec.sizes_after else {}
    except RequestError:
        return False
    return sum(sizes.values()) < 100_000 and not (spec.has_key_patterns and b"GET" in map(bytes.upper, call))


def test_data_commands_that_are_not_batched_are_known_and_have_a_reason():
    found = {}
    for spec in DATA:
        if (reason := why_not_batched(spec)) is not None:
            found.setdefault(reason, []).append(spec.name)
    assert {reason: " ".join(sorted(names)) for reason, names in found.items()} == NOT_BATCHED


@pytest.mark.slow
@pytest.mark.parametrize("rules", ["", "~a:* &a:* +@all"])
def test_every_other_data_command_is_batched_alone_and_in_a_transaction(rules):
    left = []
    with closing(SteppedNode(has_front=True)) as node:
        operator, client = node.connect(), node.connect()
        if rules:
            log_in(rules)(node, client)
        for spec in BATCHED:
            calls = calls_of(spec) if spec in SPECS else calls_for(spec)
            call = renamed(next(call for call in calls if is_small(spec, call)), lambda key: b"a:" + key)
            if spec.blocking is not None or (spec.has_key_patterns and rules):
                # A blocking command waits for the next test. Patterns read keys that the command does not name.
                continue
            for commands in ([call], [[b"MULTI"], call, [b"EXEC"]]):
                node.ask(operator, "FLUSHALL")
                before = client.connection.parsed_bytes
                client.send([*NEIGHBOURS, *commands])
                settled(node, client)
                left += [repr(commands)[:200]] * (client.connection.parsed_bytes > before)
    assert not left, "\n".join(left)


@pytest.mark.parametrize("line", ["BLMPOP 0 1 q LEFT", "BZMPOP 0 1 z MIN", "XREAD BLOCK 0 STREAMS x 0"])
def test_blocking_command_that_counts_its_keys_is_batched_if_it_finds_data(line):
    with closing(SteppedNode(has_front=True)) as node:
        client = node.connect()
        node.ask(client, "LPUSH q a", "ZADD z 1 a", "XADD x 1 f v")
        client.send([line.encode().split()])
        assert (settled(node, client)[:1], client.connection.parsed_bytes) == (b"*", 0)


@pytest.mark.parametrize("spec", EXTENDING, ids=lambda spec: spec.name)
def test_write_that_extends_a_string_passes_its_check_of_growth_exactly_if_the_length_fits(spec):
    for call in calls_of(spec):
        try:
            length = spec.sizes_after.length_min(call)
            spec.check_growth(call, lambda _key: 0, 1 << 62)
        except RequestError:
            continue
        spec.check_growth(call, lambda _key: 0, max(length, 0))


def settled(node, client):
    for _ in range(4):
        if node.gate is not None:
            node.gate._poll()
        node.settle()
    return client.taken()


def asking(*lines):
    def apply(node, client):
        for line in lines:
            client.send([line.encode().split()])
            settled(node, client)
            node.node.fire_timers()
            assert not settled(node, client).startswith(b"-"), line

    return apply


def operating(*lines):
    return lambda node, _client: asking(*lines)(node, node.connect())


def log_in(rules):
    return asking(f"ACL SETUSER app on nopass resetchannels {rules}", "AUTH app any")


def loading(node, _client):
    node.node.replica.status.refusal = Loading()


def full_disk(node, _client):
    node.node.replica.this_node.disk.writes_refused_for = ("n2",)
    node.node.replica.room.update_limits()


def sharded(node, _client):
    prepare(node.node).machine.shards.owned[slot_of(b"away")] = 0


def on_replica(node, client):
    client.connection.is_on_replica = True
    client.connection.update_flags()


def following_an_import(node, _client):
    node.node.machine.imports.is_read_only = True


def stalled(node, _client):
    node.node.driver.is_stalled = True


def watched_by_monitor(node, _client):
    node.monitor = node.connect()
    asking("MONITOR")(node, node.monitor)


def first_allowed(position, key):
    return (b"b:" if position else b"a:") + key


RULES = {
    "none": (asking(), {}),
    "ACL on commands": (log_in("~* &* +@all -@write +set +incr -ttl -xinfo|stream"), {}),
    "ACL on keys": (log_in("~a:* &* +@all"), {}),
    "ACL on reading and writing": (log_in("%R~* %W~a:* &* +@all"), {}),
    "ACL on channels": (log_in("~* &a:* +@all"), {}),
    "no password": (operating("CONFIG SET requirepass secret"), {"is_new_client": True}),
    "key size": (asking("CONFIG SET key-bytes-max 8"), {"rename": lambda at, key: key + b"." * (8 if at else 0)}),
    "value size": (asking("CONFIG SET key-bytes-max 1024 value-bytes-max 1024"), {}),
    "level": (asking(), {"level": OLDEST_SERVING_LEVEL}),
    "maxmemory": (asking("SET k v", "CONFIG SET maxmemory 1"), {}),
    "disk full": (full_disk, {}),
    "pause": (operating("CLIENT PAUSE 100000 WRITE"), {"is_new_client": True}),
    "loading": (loading, {}),
    "stalled": (stalled, {}),
    "subscriber mode": (asking("SUBSCRIBE news"), {}),
    "is a monitor": (asking("MONITOR"), {}),
    "has a monitor": (watched_by_monitor, {}),
    "cross-slot": (sharded, {}),
    "other shard": (sharded, {"rename": lambda _at, key: b"{away}" + key}),
    "replica": (on_replica, {}),
    "read-only": (following_an_import, {}),
}


def forms_of(call):
    yield [call]
    yield [*NEIGHBOURS, call, *NEIGHBOURS]
    yield [[b"MULTI"], NEIGHBOURS[0], call, [b"EXEC"]]
    yield [once(TABLE, call, f"id{hash(tuple(call))}")]
    yield [[b"EVAL", b"return 1", b"%d" % len(keys := [call[at] for at in key_positions(call)]), *keys]]


def answers(node, rule):
    """Yield what a node answers, logs and shows to a monitor for each form of each command."""
    apply, options = RULES[rule]
    client = node.connect()
    apply(node, client)
    for spec in BATCHED:
        # A blocking command would hold its client. A random pick depends on the index of its entry.
        if spec.blocking is not None or spec.name == "spop":
            continue
        for plain in calls_for(spec):
            positions = key_positions(plain)
            rename = options.get("rename", first_allowed)
            call = [rename(positions.index(at), word) if at in positions else word for at, word in enumerate(plain)]
            for commands in forms_of(call):
                if options.get("is_new_client"):
                    client.connection.close(after_replies=False)
                    client = node.connect()
                client.connection.is_trusted = True
                logged = len(node.node.driver.log)
                client.send(commands)
                replies = [*map(comparable, replies_in(settled(node, client))[0])]
                if varies_in_one_build(spec):
                    replies = [reply if type(reply) is tuple else type(reply) for reply in replies]
                shown = node.monitor.taken().count(b"\r\n+") if hasattr(node, "monitor") else 0
                yield commands, replies, b"".join(entry.payload for entry in node.node.driver.log[logged:]), shown


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES)
def test_front_and_shortcuts_in_python_answer_like_the_general_path(rule):
    level = RULES[rule][1].get("level", NEWEST_LEVEL)
    with ExitStack() as stack:
        front, python, general = [
            stack.enter_context(closing(SteppedNode(has_front=has_front, level=level)))
            for has_front in (True, False, False)
        ]
        general.node.replica.shortcuts.are_open = lambda: False
        for *found, expected in zip(*[answers(node, rule) for node in (front, python, general)], strict=True):
            assert found == [expected, expected]
