"""A short command, or the same one from many clients, takes no multiple of the stored data in memory."""

from __future__ import annotations

import pytest

from kvservice.commands.generic import sort
from kvservice.commands.streams import repeats
from kvservice.state_machine.speculation import Speculation
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import LEVEL_7
from tests.kvservice.dispatch.leader.test_predicted_growth import CALLING, MB, SMALL_NODE
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.fake_node import FakeNode, texts
from tests.kvservice.search.indexed_node import IndexedNode

VALUE = "v" * 1000
DATA = [
    f"XADD s 1-1 f {VALUE}",
    f"XADD s 2-1 f {VALUE}",
    "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
    "RPUSH one a",
    "RPUSH many" + " a" * 20,
    f"HSET of:a field {VALUE}",
]
REPEATING = {
    "stream": "XREAD STREAMS" + " s" * 20 + " 0" * 20,
    "pending entries": "XREADGROUP GROUP g c STREAMS" + " s" * 20 + " 0" * 20,
    "entries that become pending": "XREADGROUP GROUP g new STREAMS" + " s" * 20 + " >" + " 0" * 19,
    "claimed entries": "XREADGROUP GROUP g new CLAIM 0 STREAMS" + " s" * 20 + " >" * 20,
    "id": "XCLAIM s g new 0" + " 1-1" * 20,
    "forced id": "XCLAIM s g new 0" + " 2-1" * 20 + " FORCE LASTID 9-9",
    "element": "SORT many BY nosort GET of:*->field",
    "pattern": "SORT_RO one BY nosort" + " GET of:*->field" * 20,
}


@pytest.fixture
def low_limits(monkeypatch):
    monkeypatch.setattr(repeats, "REPEATED_BYTES_MAX", 10_000)
    monkeypatch.setattr(sort, "REPEATED_BYTES_MAX", 10_000)


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize("kind", REPEATING)
@pytest.mark.parametrize("form", ["alone", "in a transaction", "in a script"])
def test_reply_that_repeats_too_much_is_refused_and_nothing_changes(kind, form):
    node, call = IndexedNode(*DATA), REPEATING[kind].encode().split()
    before = node.say("XINFO STREAM s FULL")
    forms = {"alone": [call], "in a transaction": ["MULTI", call, "EXEC"]}
    assert "repeat" in str(node.say(*forms.get(form, [[b"EVAL", CALLING, b"0", *call]])))
    assert node.say("XINFO STREAM s FULL") == before


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize("kind", REPEATING)
def test_reply_that_repeats_much_is_given_as_released_below_level_8(kind):
    node = FakeNode()
    node.machine.tables.of(FeatureLevel).raise_to(LEVEL_7)
    assert node.machine.tables.level == LEVEL_7
    peer = node.peer()
    for line in (*DATA, REPEATING[kind]):
        node.send(peer, line)
        node.turn()
        node.end_round()
        node.commit()
    assert str(texts(peer.taken())[len(DATA)]).count(VALUE) >= 20


@pytest.mark.usefixtures("low_limits")
@pytest.mark.parametrize(
    "line",
    [
        "XREADGROUP GROUP g c STREAMS s s 0 >",
        "XREAD COUNT 1 STREAMS s s s 0 1 2",
        "XCLAIM s g new 0" + " 1-1" * 20 + " JUSTID",
        "XCLAIM s g new 0 1-1 1-1",
    ],
)
def test_reply_that_repeats_little_is_given_for_a_long_stream(line):
    assert isinstance(IndexedNode(*DATA, *[f"XADD s * f {VALUE}"] * 20).say(line), list)


def test_sort_keeps_one_copy_of_a_value_that_many_patterns_find():
    reply = IndexedNode(*DATA).say("SORT_RO one BY nosort" + " GET of:*->field" * 20)
    assert (len(reply), len(set(map(id, reply)))) == (20, 1)


def test_sort_ro_with_very_many_results_is_refused_and_a_part_of_them_is_not():
    node, gets = IndexedNode("RPUSH list" + " 1" * 2100), " GET #" * 2100
    assert "too many elements" in node.say("SORT_RO list" + gets)
    assert len(node.say("SORT_RO list LIMIT 0 2" + gets)) == 4200


def test_sort_of_more_elements_than_there_is_memory_to_sort_is_refused():
    node = IndexedNode("RPUSH list 1", **SMALL_NODE)
    node.db.get(b"list").extend([b"1"] * 1_200_000)
    assert "OOM this command" in node.say("SORT list LIMIT 0 1")
    assert node.say("SORT list BY nosort LIMIT 0 1") == [b"1"]


def test_command_info_with_very_many_names_is_refused():
    assert "at most" in IndexedNode().say("COMMAND INFO" + " get" * 3000)


@pytest.fixture
def speculated(monkeypatch) -> list[Speculation]:
    began, run = [], Speculation.run
    monkeypatch.setattr(Speculation, "run", lambda self, delegate: (began.append(self), run(self, delegate)))
    return began


def test_write_that_is_refused_for_its_size_does_not_run_speculatively(speculated):
    node = IndexedNode("RPUSH list" + " 1" * 2100, **SMALL_NODE)
    assert "OOM this command" in node.say("SORT list" + " GET #" * 2100)
    assert not speculated


def test_large_results_of_many_clients_are_not_built_at_the_same_time(speculated):
    node = IndexedNode(maxmemory=8 * MB)
    for first in range(0, 12_000, 2000):
        node.say([b"SADD", b"set", *[b"m%099d" % number for number in range(first, first + 2000)]])
    node.replica.runner.scheduler.budget_ns = 0
    peers = [node.peer() for _ in range(3)]
    for number, peer in enumerate(peers):
        node.submit(f"SORT set ALPHA STORE k{number}", peer=peer)
    next_slices(node)
    assert len(speculated) == 1
    node.until(lambda: node.fire_timers() or all(peer.replies for peer in peers))
    assert [peer.taken() for peer in peers] == [[12_000]] * 3
