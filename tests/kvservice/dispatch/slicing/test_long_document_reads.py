"""A long read of documents needs no log entry, holds no other client, and shows the documents as of its start."""

from __future__ import annotations

import json

import pytest

from kvservice.commands.documents import long_reads
from kvservice.dispatch.slicing.long_replies import JOBS_MAX
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2
from kvservice.state_machine.context import LONG_ELEMENTS
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.search.indexed_node import IndexedNode

DOCUMENT = json.dumps([{"a": ["x" * 500]}] * 3000).encode()
READS = [
    *(f"JSON.{name} k $.*" for name in ("GET", "TYPE", "STRLEN", "ARRLEN", "OBJLEN", "OBJKEYS", "RESP")),
    "JSON.GET k .[0].missing",
    "JSON.ARRINDEX k $ 1",
    "JSON.DEBUG MEMORY k $.*",
    "JSON.MGET k missing $.*",
    f"JSON.MGET {'missing ' * LONG_ELEMENTS}k $[0]",
]


@pytest.fixture
def node() -> IndexedNode:
    """A node with a large document, on which every pause of a job ends its slice."""
    node = IndexedNode([b"JSON.SET", b"k", b"$", DOCUMENT])
    node.replica.runner.scheduler.budget_ns = 0
    return node


def test_every_read_of_documents_has_a_long_case():
    reads = {spec.name for spec in TABLE.specs if spec.group == "json" and "readonly" in spec.flags}
    assert {line.split()[0].lower() for line in READS} == reads


@pytest.mark.parametrize("line", READS, ids=lambda line: line[:25])
def test_long_read_of_documents_needs_no_entry_and_is_overtaken_by_a_write(node, line):
    node.submit("MULTI", line, "EXEC")
    node.until(lambda: len(node.client.replies) == 3)
    expected, entries = node.client.taken()[-1], len(node.driver.log)
    node.submit(line)
    node.turn()
    assert node.say("DEL k", peer=node.peer()) == 1
    assert node.client.replies == []
    node.until(lambda: node.client.replies)
    assert encode_resp2(node.client.taken()) == encode_resp2(expected)
    assert len(node.driver.log) == entries + 1
    assert node.machine.replies.kept_bytes == 0


def test_long_read_of_a_document_between_writes_keeps_its_place_and_runs_after_their_entry(node):
    node.submit("JSON.ARRAPPEND k . 1", "JSON.ARRLEN k", "JSON.SET k $ []", "JSON.ARRLEN k")
    node.until(lambda: len(node.client.replies) == 4)
    assert node.client.replies[1::2] == [3001, 0]
    assert node.replica.runner.jobs.pauses > 0


def test_few_long_reads_of_documents_run_together_and_closed_clients_give_up_their_turn(node):
    peers, jobs = [node.peer() for _ in range(8)], node.replica.runner.jobs
    for peer in peers:
        node.submit("JSON.ARRLEN k", peer=peer)
    for _ in range(len(peers)):
        next_slices(node)
    assert len(jobs._paused) == JOBS_MAX
    for peer in peers[:-1]:
        peer.is_closed = True
    node.until(lambda: peers[-1].replies)
    assert (peers[-1].replies, jobs._paused, node.machine.replies.kept_bytes) == ([3000], [], 0)


def test_waiting_reads_keep_a_bounded_amount_of_replaced_documents(node):
    budget = node.machine.replies
    budget.bytes_max = len(DOCUMENT)
    node.submit(*["JSON.ARRAPPEND k . 1", "JSON.ARRLEN k"] * 4)
    kept = []
    node.until(lambda: kept.append(budget.kept_bytes) or len(node.client.replies) == 8)
    assert node.client.replies[1::2] == [3001, 3002, 3003, 3004]
    assert 0 < max(kept) <= 2 * len(DOCUMENT)


def test_waiting_reads_of_one_document_count_it_once_and_need_no_entry(node):
    node.machine.replies.bytes_max = len(DOCUMENT)
    entries = len(node.driver.log)
    node.replica.runner.turn.budget_ns = 1 << 50
    assert node.say(*["JSON.ARRLEN k"] * 4) == 3000
    assert len(node.driver.log) == entries


@pytest.mark.parametrize("line", READS[:-1], ids=lambda line: line[:25])
def test_entry_does_not_attempt_every_read_of_a_pipeline(line, monkeypatch):
    document = json.dumps([{"a": ["x" * 500]}] * 10).encode()
    node = IndexedNode([b"JSON.SET", b"k", b"$", document])
    expected = encode_resp2(node.run(node.client, line)) * 20
    in_entry, budget = [], long_reads.Budget
    monkeypatch.setattr(long_reads, "ENTRY_BYTES_MAX", len(document) * 3 // 2)
    monkeypatch.setattr(
        long_reads, "Budget", lambda *args: in_entry.append(node.machine.context.applying) or budget(*args)
    )
    node.submit("SET a b", *[line] * 20)
    node.until(lambda: len(node.client.replies) == 21)
    assert (encode_resp2(node.client.taken()[1:]), sum(in_entry)) == (expected, 2)
    node.submit("MULTI", "SET a b", *[line] * 20, "EXEC")
    node.until(lambda: len(node.client.replies) == 23)
    assert encode_resp2(node.client.taken()[-1][1:]) == expected
