"""The estimates that decide whether a log entry exceeds a limit give exactly the totals of 0.4.0.

Do not update a number here: another total needs a new feature level, as in test_limits_of_entries.py.
"""

import json

import pytest

from kvservice.commands.search import indexes
from kvservice.documents.limits import VISITS_MAX, Budget
from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.state_machine.tables.subscriptions import Subscriptions
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.state_machine.tables.watched_keys import WatchTable
from tests.harness.process import NodeProcess
from tests.kvservice.search.indexed_node import IndexedNode
from tests.released.releases import having, label, unpack

ITEMS = [{"n": number, "on": True, "name": "x" * number, "list": [1, 2, 3]} for number in range(100)]
SHORT = {"items": ITEMS, "numbers": [*range(1000)], "places": ["1,2", "3,4"], "tag": "red"}
LONG = SHORT | {"text": "word " * 20_000}
HASH = {"n": "1", "tag": "red,green", "place": "1,2", "text": "word " * 20_000}

DELETION_UNITS = [
    (HASH, "n NUMERIC tag TAG place GEO missing TAG", 20),
    (HASH, "text TEXT", 29),
    (HASH, "tag NUMERIC text TEXT", 10),
    (SHORT, "$.tag TAG $.missing TAG", 39),
    (SHORT, "$.places GEO", 23),
    (SHORT, "$.numbers NUMERIC", 101),
    (SHORT, "$.numbers VECTOR FLAT 6 TYPE FLOAT32 DIM 1000 DISTANCE_METRIC L2", 101),
    (SHORT, "$..name TEXT $.items[?(@.n>50)].n NUMERIC", 2484),
    (LONG, "$.text TEXT $.tag TAG", 1362),
]
JSON_VISITS_AND_BYTES = {
    "JSON.ARRAPPEND k $..list 4 5": (6125, 113698),
    "JSON.ARRINDEX k $..list 3": (5828, 0),
    "JSON.ARRINSERT k $.numbers 0 LONG": (7319, 226597),
    "JSON.ARRLEN k $..list": (4928, 0),
    "JSON.ARRPOP k $..list": (6012, 113198),
    "JSON.ARRTRIM k $.numbers 1 5": (2795, 109418),
    "JSON.CLEAR k $.items[*].*": (3473, 112708),
    "JSON.DEBUG MEMORY k $.items": (972, 9341),
    "JSON.DEL k $.items[?(@.n>50&&@.on)]": (3141, 107467),
    "JSON.FORGET k $.items[?(@.list==$.items[0].list)]": (4829, 103959),
    "JSON.GET k INDENT __ NEWLINE _ SPACE _ $.items $.tag": (2504, 28347),
    "JSON.MERGE k $ LONG": (6326, 113298),
    "JSON.MGET k k missing $..n": (9851, 380),
    "JSON.MSET k $.new 1 other $ LONG": (5396, 113306),
    "JSON.NUMINCRBY k $..n 1": (5815, 113300),
    "JSON.NUMMULTBY k $.numbers[1,2,2000] 2": (2837, 113298),
    "JSON.OBJKEYS k $.items[*]": (2890, 1100),
    "JSON.OBJLEN k $.items[10:20]": (1139, 0),
    "JSON.RESP k": (13921, 106084),
    "JSON.SET k $.tag LONG": (6275, 226591),
    'JSON.STRAPPEND k $..name "more"': (5921, 118848),
    "JSON.STRLEN k $.text": (1680, 0),
    "JSON.TOGGLE k $..on": (5812, 113398),
    "JSON.TYPE k $..*": (7828, 0),
}


def node_with(value):
    if value is HASH:
        return IndexedNode([b"HSET", b"k", *[word.encode() for pair in HASH.items() for word in pair]])
    return IndexedNode([b"JSON.SET", b"k", b"$", json.dumps(value).encode()])


def indexed(value, schema):
    node = node_with(value)
    assert node.say(f"FT.CREATE i ON {'HASH' if value is HASH else 'JSON'} SCHEMA {schema}") == "OK"
    return node


def visits_and_bytes(line, monkeypatch):
    """Return the totals of the last budget, because a long command starts over with a new one."""
    node, budgets, build = node_with(LONG), [], Budget.__init__
    monkeypatch.setattr(Budget, "__init__", lambda budget, *more: budgets.append(budget) or build(budget, *more))
    reply = node.say([(json.dumps(LONG) if word == "LONG" else word).encode() for word in line.split()])
    assert reply == "OK" or not isinstance(reply, str)
    return budgets[-1]._visits, budgets[-1]._output_bytes


@pytest.mark.parametrize(("value", "schema", "units"), DELETION_UNITS)
def test_dropindex_with_dd_needs_exactly_the_released_units_of_work(value, schema, units, monkeypatch):
    node = indexed(value, schema)
    monkeypatch.setattr(indexes, "DELETION_UNITS_MAX", units - 1)
    assert "too large for DD" in node.say("FT.DROPINDEX i DD")
    monkeypatch.setattr(indexes, "DELETION_UNITS_MAX", units)
    assert node.say("FT.DROPINDEX i DD") == "OK"


@pytest.mark.slow
@pytest.mark.parametrize("archive", having("dropindex-killed.tgz"), ids=label)
def test_replay_of_dropindex_on_both_sides_of_its_limit_leaves_the_keys_that_the_release_left(archive, tmp_path):
    unpack(archive, tmp_path)
    left = json.loads(archive.with_suffix(".json").read_text())
    with NodeProcess(tmp_path) as node, node.client() as client:
        assert {prefix: len(client.keys(f"{prefix}*")) for prefix in left} == left


@pytest.mark.parametrize(
    "name", [spec.name.upper() for spec in TABLE.with_subcommands() if spec.group == "json" and spec.is_data]
)
def test_every_json_command_counts_the_released_visits_and_bytes(name, monkeypatch):
    [line] = [line for line in JSON_VISITS_AND_BYTES if line.split()[0] == name]
    assert visits_and_bytes(line, monkeypatch) == JSON_VISITS_AND_BYTES[line]


def test_json_budget_notices_its_limit_500_visits_after_its_last_check():
    budget = Budget()
    budget.visit(VISITS_MAX)
    budget.visit(499)
    with pytest.raises(RequestError, match="would visit more"):
        budget.visit()


def test_state_tables_count_the_released_bytes_towards_their_limits():
    node = IndexedNode()
    node.client.is_trusted = True
    lease, table_of = node.say("REDAN.LEASE.GRANT 60000"), node.machine.tables.of
    node.say(f"REDAN.LEASE.SET {lease} key v", f"REDAN.LOCK lock {lease} ''", "REDAN.VERSION.GIVE key")
    node.say("REDAN.ONCE id DEL missing", "REDAN.WATCH watch one two")
    for line in ("BLPOP list 0", "SUBSCRIBE news sport"):
        node.submit(line, peer=node.peer())
    node.until(lambda: table_of(BlockedClientTable).bytes_used and table_of(Subscriptions).bytes_used)
    assert table_of(LeaseTable).bytes_used == 403
    assert table_of(LeaseTable).locks.bytes_used == 304
    assert table_of(VersionTable).bytes_used == 303
    assert node.machine.request_ids.bytes_used == 202
    assert table_of(WatchTable).bytes_used == 911
    assert table_of(BlockedClientTable).bytes_used == 610
    assert table_of(Subscriptions).bytes_used == 291


@pytest.mark.parametrize(("value", "entries"), [("7" * 3, 76), ("7" * 6, 48), ("7" * 12, 25), ("x" * 70, 3)])
def test_approximate_trim_removes_as_many_entries_as_the_released_estimate_puts_into_a_node(value, entries):
    node = IndexedNode()
    node.say(*[f"XADD s {number}-0 {f'f {value} ' * 15}" for number in range(1, 101)])
    assert node.say(f"XTRIM s MAXLEN ~ 0 LIMIT {entries}") == entries
