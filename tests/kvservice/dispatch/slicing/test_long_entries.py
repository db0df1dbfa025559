"""Long commands run in slices. The result is the same as without pauses, and no client sees a partial state."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.reply import OK, PONG, Pending
from kvservice.protocol.session import Hold
from replication.core.messages import Entry, EntryKind
from tests.harness.inprocess import InProcess
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.harness.sizes import sized
from tests.kvservice.commands.long_calls import short
from tests.kvservice.dispatch.slicing.long_work import (
    AHEAD,
    IN_THE_ENTRY,
    NAMES,
    SIZE,
    UNLIKE_REDIS,
    assert_a_follower_agrees,
    commands,
    finish,
    model,
    next_slices,
    pausing_node,
)
from tests.kvservice.fake_node import START_MS, FakeNode, resp

AT_THE_SPEED_OF_C = "It goes through strings or blocks at the speed of C: 3 to 110 ms for a million elements."
OF_THE_NODE = "It goes through scripts, functions or channels, which are no collection."
OF_A_SCRIPT = "A script is suspended between slices, and the commands that it calls pause."
AS_ITS_POP = "It is the pop without waiting."
IN_ONE_PIECE = {
    **dict.fromkeys(["getrange", "substr", "setrange", "bitcount", "bitpos", "bitop", "bitfield"], AT_THE_SPEED_OF_C),
    **dict.fromkeys(["bitfield_ro", "pfadd", "pfcount", "pfmerge", "pfdebug", "lcs", "copy"], AT_THE_SPEED_OF_C),
    **dict.fromkeys(["lindex", "lpos", "lset", "linsert", "lrem", "ltrim", "xadd", "xtrim"], AT_THE_SPEED_OF_C),
    **dict.fromkeys(["digest", "xgroup|destroy"], AT_THE_SPEED_OF_C),
    **dict.fromkeys(["script|exists", "script|load", "script|flush", "publish", "spublish"], OF_THE_NODE),
    **dict.fromkeys([f"function|{name}" for name in ("dump", "list", "flush", "restore")], OF_THE_NODE),
    **dict.fromkeys([f"pubsub|{name}" for name in ("channels", "numsub", "shardchannels", "shardnumsub")], OF_THE_NODE),
    **dict.fromkeys(["eval", "evalsha", "fcall", "eval_ro", "evalsha_ro", "fcall_ro"], OF_A_SCRIPT),
    **dict.fromkeys(["blpop", "brpop", "blmpop", "bzmpop"], AS_ITS_POP),
}
"""Commands whose cost grows, and why they have no pauses of their own."""


def test_every_command_that_slows_with_data_size_runs_in_steps_or_is_listed_as_exempt() -> None:
    specs = [spec for spec in TABLE.with_subcommands() if spec.is_data and not spec.subcommands]
    growing = [spec for spec in specs if spec.complexity.split(" where ")[0] not in ("O(1)", "O(log(N))")]
    tried = {TABLE.spec_for(line.encode().split()).name for line in AHEAD + IN_THE_ENTRY + UNLIKE_REDIS} | {"restore"}
    # These pause where they count their work. The oracle lacks them, so see test_json_limits and test_index_limits.
    tried |= {spec.name for spec in specs if spec.group in ("json", "search")}
    assert {spec.name for spec in growing if spec.start is None and spec.begin is None} - tried == set(IN_ONE_PIECE)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    """A leader that does not run long writes speculatively."""
    monkeypatch.setattr("kvservice.dispatch.slicing.speculator.Speculator.run_ahead", lambda *_: False)
    return pausing_node()


@pytest.fixture(scope="module")
def redis() -> Iterator[Oracle]:
    """A redis-server that keeps the test keys in database 1, from where they are copied."""
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    with Oracle() as own:
        own.send([[b"SELECT", b"1"], *commands()])
        yield own


def refill(redis: Oracle) -> None:
    """Reset database 0 to a copy of the test keys."""
    script = b"for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', 0) end"
    redis.send([[b"SELECT", b"0"], [b"FLUSHDB"], [b"SELECT", b"1"], [b"EVAL", script, b"0"], [b"SELECT", b"0"]])


@pytest.mark.parametrize("line", (AHEAD + IN_THE_ENTRY)[:: sized(4, 1)], ids=short)
def test_command_that_is_split_into_steps_gives_same_result_as_in_redis(
    node: FakeNode, redis: Oracle, line: str
) -> None:
    peer = node.peer()
    peer.fd = 9
    node.send(peer, line)
    assert finish(node)[1] > 15
    refill(redis)
    assert [encode_resp2(peer.taken())] == redis.send([line.encode().split()])
    looks = [
        "DBSIZE",
        "OBJECT ENCODING to",
        "HLEN hash",
        "XLEN stream",
        "XPENDING stream busy",
        "XPENDING stream fresh",
    ]
    for key in ("to", "list", "set", "set2", "zset", "zset2", "geo"):
        kind = redis.send([[b"TYPE", key.encode()]])[0]
        how = {b"+zset": "ZRANGE {} 0 -1 WITHSCORES", b"+set": "SORT_RO {} ALPHA", b"+list": "LRANGE {} 0 -1"}
        looks.append(how.get(kind.strip(), "TYPE {}").format(key))
    ours = InProcess()
    ours.context.db = node.machine.databases[0]
    # Sets of words and lists have no small encoding in Redis 7.0.
    for look in looks if line.startswith(("Z", "G", "H")) else looks[:1] + looks[2:]:
        args = look.encode().split()
        reply = TABLE.spec_for(args).run(ours.context, args) if look != "DBSIZE" else ours.context.db.key_count
        assert [encode_resp2([reply])] == redis.send([args]), look


@pytest.mark.parametrize("line", AHEAD + IN_THE_ENTRY + UNLIKE_REDIS, ids=short)
def test_command_gives_same_reply_and_data_whether_run_in_steps_or_at_once(node: FakeNode, line: str) -> None:
    whole = pausing_node()
    whole.replica.runner.long_entries.first_slice_ns = 1 << 60
    paused_peer, whole_peer = node.peer(), whole.peer()
    paused_peer.fd, paused_peer.protocol = 9, 3
    for member, peer in ((node, paused_peer), (whole, whole_peer)):
        member.replica.runner.wall_clock_ms = lambda: START_MS
        member.send(peer, line)
    assert (finish(node)[1] > 15, finish(whole)[1]) == (True, 0)
    assert encode_resp3(paused_peer.taken()) == encode_resp3(whole_peer.taken())
    assert_a_follower_agrees(node)


@pytest.mark.parametrize("key", ["hash", "list", "set", "zset", "stream"])
def test_restore_command_yields_to_event_loop_for_every_collection_type(node: FakeNode, key: str) -> None:
    peer = node.peer()
    payload = model().run(b"DUMP", key.encode())
    node.connections.submit(peer, [[b"RESTORE", b"to", b"5000", payload]], None)
    assert finish(node)[1] > 3
    assert peer.taken() == [OK]
    assert len(node.machine.databases[0].get(b"to")) == len(model().databases[0].get(key.encode()))


@pytest.mark.parametrize("line", ["KEYS m*", "SCAN 0 COUNT 99999", "DUMP zset", f"MGET {NAMES}"], ids=short)
def test_long_read_only_transaction_yields_to_event_loop(node: FakeNode, line: str) -> None:
    peer = node.peer()
    node.send(peer, "MULTI", line, "EXEC")
    assert finish(node)[1] > 15
    assert peer.taken()[-1] == [model().say(line)]
    assert node.payloads() == []


def begun(node: FakeNode, *lines: str) -> None:
    """Start applying an entry with these commands, and leave it paused."""
    node.send(node.peer(), *lines)
    node.turn()
    node.commit()
    next_slices(node)
    assert node.machine.is_paused


@pytest.mark.parametrize("lines", [[f"DEL {NAMES}"], ["MULTI", *[f"DEL {name}" for name in NAMES.split()], "EXEC"]])
def test_reads_never_see_a_half_applied_long_write(node: FakeNode, lines: list[str]) -> None:
    reader, writer, prober = node.peer(), node.peer(), node.peer()
    begun(node, *lines)
    # A transaction pauses after each of its commands.
    for _ in range(12 if len(lines) > 1 else 0):
        next_slices(node)
    assert node.machine.databases[0].get(b"m60") is None
    assert node.machine.databases[0].get(b"m9000") is not None
    node.send(reader, "MGET m60 m9000", "PING")
    node.send(writer, "SETNX m9000 later")
    node.send(prober, "PING", "CLIENT UNPAUSE")
    next_slices(node)
    assert (reader.taken(), writer.taken(), prober.taken()) == ([], [], [PONG, OK])
    node.replica.runner.scheduler.budget_ns = 1 << 60
    finish(node)
    assert (reader.taken(), writer.taken()) == ([[None, None], PONG], [1])
    assert not node.replica.pauses.is_paused


def test_keys_command_started_before_long_delete_still_returns_the_deleted_keys(node: FakeNode) -> None:
    reader = node.peer()
    node.send(reader, "KEYS m*")
    begun(node, f"DEL {NAMES}")
    assert reader.taken() == []
    finish(node)
    assert len(reader.taken()[0]) == SIZE


def test_debug_digest_waits_for_half_applied_long_write_to_finish(node: FakeNode) -> None:
    digests = []
    begun(node, f"DEL {NAMES}")
    for _ in range(2):
        pending = Pending()
        pending.then(digests.append)
        node.replica.dataset_walks.digest(pending)
        finish(node)
    assert digests == [digests[1]] * 2


def test_follower_keeps_forwarding_commands_while_it_applies_a_long_write(node: FakeNode) -> None:
    node.lead("n2", 2)
    node.driver.reads_at_once = False
    entry = Entry(2, 1, EntryKind.COMMANDS, START_MS, resp("SUNIONSTORE set set set2"))
    assert node.replica.runner.apply(entry, None)
    usual, stale = node.peer(), node.peer()
    stale.is_stale = True
    stale.update_flags()
    node.send(usual, "SET a b", "GET a")
    node.send(stale, "SCARD set")
    assert (node.replica.forwarder.calls_pending, stale.taken()) == (1, [])
    while node.machine.is_paused:
        next_slices(node)
    assert stale.taken() == [SIZE + 200]


def test_blocked_client_is_served_even_if_its_pop_is_very_large(node: FakeNode) -> None:
    waiter = node.peer()
    node.send(waiter, "BZMPOP 0 1 to MIN COUNT 99999")
    node.turn()
    node.commit()
    node.send(node.peer(), "COPY zset to")
    finish(node)
    assert len(waiter.taken()[0][1]) == SIZE


def test_client_that_sent_blpop_during_a_long_write_stays_blocked_when_that_write_ends(node: FakeNode) -> None:
    peer = node.peer()
    node.driver.reads_at_once = False
    begun(node, f"DEL {NAMES}")
    node.send(peer, "BLPOP queue 0", "PING")
    node.lead("n2", 2)
    node.replica.holds.release(peer, Hold.LONG_ENTRY)
    while node.machine.is_paused:
        next_slices(node)
    assert (peer.holds, [*peer.backlog]) == ((Hold.REPLY,), [[[b"PING"]]])


def test_tracking_client_with_noloop_gets_invalidation_even_if_it_pings_during_long_write(node: FakeNode) -> None:
    caching = node.peer()
    caching.protocol = 3
    node.run(caching, "SET cached 1", "CLIENT TRACKING ON NOLOOP", "GET cached")
    begun(node, f"DEL {NAMES} cached")
    node.send(caching, "PING")
    finish(node)
    assert caching.taken()[-1] == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$6\r\ncached\r\n"
