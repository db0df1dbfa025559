"""A short command, or the same one from many clients, takes no multiple of the stored data in memory."""

from __future__ import annotations

import pytest

from kvservice.commands.base import write_replies
from kvservice.commands.generic import sort
from kvservice.commands.streams import repeats
from kvservice.settings.size_limits import GRPC_MESSAGE_BYTES
from kvservice.state_machine.speculation import Speculation
from kvservice.state_machine.tables.registry import FeatureLevel
from tests.kvservice.dispatch.limits.test_predicted_growth import CALLING, MB, SMALL_NODE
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
    node.machine.tables.of(FeatureLevel).raise_to(7)
    assert node.machine.tables.level == 7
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


POPS = {
    "lpop": "LPOP list {}",
    "rpop": "RPOP list {}",
    "lmpop": "LMPOP 1 list LEFT COUNT {}",
    "blmpop": "BLMPOP 0 1 list LEFT COUNT {}",
    "spop": "SPOP set {}",
    "zpopmin": "ZPOPMIN ranks {}",
    "zpopmax": "ZPOPMAX ranks {}",
    "zmpop": "ZMPOP 1 ranks MIN COUNT {}",
    "bzmpop": "BZMPOP 0 1 ranks MIN COUNT {}",
}


def test_every_pop_with_a_count_is_tested():
    specs = FakeNode().machine.table.specs
    assert {spec.name for spec in specs if "pop" in spec.name and "'count'" in repr(spec.arguments)} == set(POPS)


@pytest.mark.parametrize("name", POPS)
def test_pop_of_too_many_elements_is_refused_and_takes_none(monkeypatch, name):
    monkeypatch.setattr(write_replies, "POPPED_MAX", 3)
    node = IndexedNode("RPUSH list a b c d", "SADD set a b c d", "ZADD ranks 1 a 2 b 3 c 4 d")
    assert "pops at most 3" in node.say(POPS[name].format(4))
    assert [node.say(line) for line in ("LLEN list", "SCARD set", "ZCARD ranks")] == [4, 4, 4]
    assert isinstance(node.say(POPS[name].format(1)), list)
    assert isinstance(node.say(POPS[name].format(1000)), list)
    assert node.say("DBSIZE") == 2


REMOVING = {
    **{name: (line.format(4), line.format(3)) for name, line in POPS.items()},
    "spop of a part": ("SPOP more 4", "SPOP more 3"),
    "hgetdel": ("HGETDEL hash FIELDS 4 a b c d", "HGETDEL hash FIELDS 4 a b c c"),
    "hgetex": ("HGETEX hash PXAT 1 FIELDS 4 a b c d", "HGETEX hash PXAT 1 FIELDS 3 a b c"),
}


def with_long_elements():
    """Return a node with collections of elements of 1,000 bytes."""
    a, b, c, d, e = (letter * 1000 for letter in "abcde")
    return IndexedNode(
        f"RPUSH list {a} {b} {c} {d}",
        f"SADD set {a} {b} {c} {d}",
        f"SADD more {a} {b} {c} {d} {e}",
        f"ZADD ranks 1 {a} 2 {b} 3 {c} 4 {d}",
        f"HSET hash a {a} b {b} c {c} d {d}",
    )


def count_elements(node):
    return sum(node.say(line) for line in ("LLEN list", "SCARD set", "SCARD more", "ZCARD ranks", "HLEN hash"))


@pytest.mark.parametrize("name", REMOVING)
def test_command_that_would_remove_more_than_a_reply_takes_is_refused_and_removes_nothing(monkeypatch, name):
    monkeypatch.setattr(write_replies, "REMOVED_BYTES_MAX", 3500)
    node, (too_long, fitting) = with_long_elements(), REMOVING[name]
    assert "removes and returns at most 3500 bytes" in node.say(too_long)
    assert count_elements(node) == 21
    assert isinstance(node.say(fitting), list)
    assert count_elements(node) == 18


@pytest.mark.parametrize("name", REMOVING)
def test_entries_below_level_8_remove_any_number_of_bytes(monkeypatch, name):
    monkeypatch.setattr(write_replies, "REMOVED_BYTES_MAX", 3500)
    node = with_long_elements()
    node.machine.tables.of(FeatureLevel).value = 7
    assert isinstance(node.say(REMOVING[name][0]), list)
    assert count_elements(node) == 17


@pytest.mark.parametrize(("command", "is_refused"), [("LPOP", False), ("RPOP", True)])
def test_only_the_popped_end_of_a_list_counts(monkeypatch, command, is_refused):
    monkeypatch.setattr(write_replies, "REMOVED_BYTES_MAX", 1500)
    node = IndexedNode(f"RPUSH list a b {VALUE} {VALUE}")
    assert isinstance(node.say(f"{command} list 2"), str) == is_refused


@pytest.mark.parametrize("name", POPS)
def test_single_element_of_any_length_is_popped(monkeypatch, name):
    monkeypatch.setattr(write_replies, "REMOVED_BYTES_MAX", 10)
    node = with_long_elements()
    assert isinstance(node.say(POPS[name].format(1)), list)
    assert count_elements(node) == 20


def test_longest_reply_of_removed_elements_fits_into_a_grpc_message():
    assert write_replies.REMOVED_BYTES_MAX + MB < GRPC_MESSAGE_BYTES


def test_blocked_pop_that_would_take_too_many_elements_is_refused_when_they_arrive(monkeypatch):
    monkeypatch.setattr(write_replies, "POPPED_MAX", 3)
    node = IndexedNode()
    peer = node.peer()
    node.submit("BLMPOP 0 1 list LEFT COUNT 9", peer=peer)
    node.say("RPUSH list a b c d")
    assert "pops at most 3" in str(texts(peer.taken()))
    assert node.say("LLEN list") == 4


@pytest.fixture
def large_entries(monkeypatch):
    """A node with twelve entries of 1 MB, of which a reply takes five. The first six are pending."""
    node = IndexedNode(*[[b"XADD", b"s", b"%d-1" % number, b"f", b"v" * MB] for number in range(1, 13)])
    node.say("XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 6 STREAMS s >")
    monkeypatch.setattr(write_replies, "ENTRIES_BYTES_MAX", 4.5 * MB)
    return node


def ids_in(entries):
    return [int(entry[0].split(b"-")[0]) for entry in entries]


@pytest.mark.parametrize(
    ("options", "first"), [("STREAMS s >", 7), ("STREAMS s 0", 1), ("CLAIM 0 STREAMS s >", 1), ("NOACK STREAMS s >", 7)]
)
def test_xreadgroup_delivers_fewer_large_entries_than_its_count_and_is_refused_without_one(
    large_entries, options, first
):
    before = large_entries.say("XINFO GROUPS s")
    assert "use COUNT" in large_entries.say(f"XREADGROUP GROUP g c {options}")
    assert large_entries.say("XINFO GROUPS s") == before
    _key, entries = large_entries.say(f"XREADGROUP GROUP g c COUNT 100 {options}")
    assert ids_in(entries) == [*range(first, first + 5)]


def test_xautoclaim_of_large_entries_stops_early_and_its_cursor_leads_to_the_rest(large_entries):
    cursor, entries, _deleted = large_entries.say("XAUTOCLAIM s g new 0 0")
    assert (cursor, ids_in(entries)) == (b"6-1", [1, 2, 3, 4, 5])
    assert len(large_entries.say("XAUTOCLAIM s g new 0 0 JUSTID")[1]) == 6


def test_xclaim_of_too_many_large_entries_is_refused(large_entries):
    assert "fewer IDs" in large_entries.say("XCLAIM s g new 0 1-1 2-1 3-1 4-1 5-1 6-1")
    assert large_entries.say("XPENDING s g - + 9 new") == []
    assert ids_in(large_entries.say("XCLAIM s g new 0 1-1 2-1 3-1 4-1 5-1")) == [1, 2, 3, 4, 5]


def test_sort_stores_a_page_of_a_long_list_beside_other_data():
    node = IndexedNode("RPUSH list" + " 1" * (sort.LOOKUPS_MAX + 1), "SET of:1 found", process_memory_max=512 * MB)
    for number in range(10):
        node.say([b"SET", b"other:%d" % number, b"v" * 10 * MB])
    assert node.say("SORT list LIMIT 0 10 GET of:* STORE page") == 10


def test_sort_stores_no_more_than_the_leader_assumes_for_a_short_result(monkeypatch):
    monkeypatch.setattr(sort, "FEW_STORED_BYTES_MAX", 1000)
    node = IndexedNode("RPUSH list 1 1", f"SET of:1 {'v' * 5000}")
    assert "stores at most 9192 bytes" in node.say("SORT list GET of:* STORE page")
    assert node.say("SORT list LIMIT 0 1 GET of:* STORE page") == 1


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
