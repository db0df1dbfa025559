"""The reply of a long command is measured, encoded and freed in pieces, like the command itself."""

from __future__ import annotations

import pytest

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.dispatch.slicing import long_replies
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.long_reply import LongReply
from kvservice.state_machine import reply_budget
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from tests.kvservice.commands.long_calls import IN_ANY_ORDER, IN_ORDER, short
from tests.kvservice.dispatch.slicing.long_work import SIZE, finish, model, pausing_node
from tests.kvservice.fake_node import START_MS, resp

WRITES = [
    "XREADGROUP GROUP fresh bob STREAMS stream >",
    f"XAUTOCLAIM stream busy bob 0 0 COUNT {SIZE}",
    f"ZMPOP 1 zset MAX COUNT {SIZE}",
    f"SPOP set {SIZE}",
    f"LPOP list {SIZE}",
]
BLOCKING = ["XREADGROUP GROUP fresh bob BLOCK 0 STREAMS stream >", "XREAD BLOCK 0 STREAMS stream 0"]
READS = ["XREAD STREAMS stream 0", f"XPENDING stream busy - + {SIZE}", "MULTI;XRANGE stream - +;EXEC"]


def longest_array(reply) -> int:
    return max([len(reply), *map(longest_array, reply)]) if isinstance(reply, list) else 0


def replay(machine, line: str) -> None:
    machine.begin_entry(1, 1, START_MS, resp(line))
    machine.replay(resp(line))
    machine.end_entry()


@pytest.mark.parametrize("lines", WRITES + READS + BLOCKING)
def test_large_array_reply_is_delivered_in_small_pieces(lines: str, monkeypatch) -> None:
    lengths = []
    monkeypatch.setattr(reply_budget, "size_of", lambda reply: lengths.append(longest_array(reply)) or 0)
    monkeypatch.setattr(long_replies, "AHEAD_BYTES_MAX", 0)
    node = pausing_node()
    client = node.peer()
    client.fd = 9
    node.send(client, *lines.split(";"))
    finish(node)
    assert len(encode_resp2(client.replies)) > SIZE
    assert max([*lengths, longest_array(client.replies)]) < LONG_FROM


@pytest.mark.parametrize("line", WRITES)
def test_follower_frees_unneeded_large_reply_of_replicated_command_in_small_pieces(line: str, monkeypatch) -> None:
    machine, replies = pausing_node().machine, []
    monkeypatch.setattr(type(machine.digests), "answered", lambda _digests, some: replies.extend(some))
    replay(machine, line)
    assert 0 < max(map(longest_array, replies)) < LONG_FROM


def test_follower_keeps_large_reply_for_blocked_client() -> None:
    machine, replies = pausing_node().machine, {}
    machine.tables.of(BlockedClientTable).on_end = replies.__setitem__
    replay(machine, "REDAN.WAIT.XREADGROUP name 0 XREADGROUP GROUP fresh bob BLOCK 0 STREAMS stream >")
    assert longest_array(replies[b"name"]) == SIZE


@pytest.mark.parametrize("line", ["XPENDING stream busy", "XINFO STREAM stream FULL"])
def test_xpending_and_xinfo_with_many_consumers_yield_to_event_loop(line: str) -> None:
    node = pausing_node()
    stream, client = node.machine.databases[0].get(b"stream"), node.peer()
    for number in range(SIZE):
        stream.add_consumer(stream.groups[b"busy"], b"%d" % number, 0)
    node.send(client, line)
    assert finish(node)[1] > 15
    assert isinstance(client.taken()[0], (list, dict))


def test_every_reply_that_is_built_in_steps_reports_its_size_in_advance() -> None:
    """Without it, the read cannot tell that it has to pause inside a transaction."""
    sizes = {}
    for line in (*IN_ORDER, *IN_ANY_ORDER, f"SRANDMEMBER ints -{SIZE}"):
        args = line.encode().split()
        if type(reply := TABLE.spec_for(args).start(model().context, args)) is LongReply:
            sizes[short(line)] = reply.size
    assert len(sizes) > 40
    assert [line for line, size in sizes.items() if size < LONG_FROM] == []
