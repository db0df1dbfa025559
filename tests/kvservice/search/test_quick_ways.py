"""The quick ways to make rows, to read returned fields and to find a page give what the plain ones give."""

import json
from math import inf
from random import Random

import pytest

from kvservice.commands.search import results
from kvservice.search import matches, postings, rows
from kvservice.search.definitions import parse_definition
from kvservice.search.field_values import InvalidValueError
from kvservice.search.work import Work
from kvservice.structures import Document, Hash
from tests.kvservice.search.indexed_node import IndexedNode

KINDS = ["TAG", "TAG SEPARATOR ,", "TAG CASESENSITIVE", "TEXT", "TEXT SORTABLE", "NUMERIC", "GEO"]
KINDS += ["VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"]
PATHS = ["$.a", "$.b", "$.a.b", "$.b.b", "a", "$.a[*]", "$.a.*", "$.a.b[*]", "$..[*]", "$[*]", "$.a[0]", "$['\"']", "$"]
PARTS = ["The", "of", "sails", "ΩΣ", "İ", "Ærø", "1", "2.5", ",", " ", "\t", "\n", "\\", "-", "_", "\x1f", "\xa0"]


def random_text(rng):
    return rng.choice(["1,2", "-7", "12345678", *["".join(rng.choices(PARTS, k=rng.randrange(6)))] * 5])


def random_value(rng, depth=0):
    if depth < 3 and rng.random() < (0.25 if depth else 0.9):
        return {name: random_value(rng, depth + 1) for name in 'ab"' if rng.random() < 0.8}
    if depth < 3 and rng.random() < 0.3:
        return [random_value(rng, depth + 1) for _ in range(rng.randrange(3))]
    return rng.choice([None, True, False, 0, -7, 2.0, 2**63 + 1, 1e300, [1, 2.5], *[random_text(rng)] * 7])


def random_json(rng):
    return json.dumps(random_value(rng), separators=(",", ":"), ensure_ascii=False).encode()


def random_hash(rng):
    value = Hash()
    for name in rng.sample([b"a", b"b", b"c"], 2):
        value.put(name, random_text(rng).encode() + rng.choice([b"", b"", b"\xff", b"\xc3 x"]))
    return value


def row_or_error(schema, value):
    try:
        return schema.row_of(value, Work())
    except InvalidValueError as error:
        return str(error)


@pytest.mark.parametrize("on", ["JSON", "HASH"])
def test_quick_rows_of_random_keys_equal_the_general_ones(on, monkeypatch):
    rng = Random(on)
    for _ in range(250):
        paths = rng.choices(PATHS if on == "JSON" else "ab", k=rng.randint(1, 2))
        fields = " ".join(f"{path} AS f{at} {rng.choice(KINDS)}" for at, path in enumerate(paths))
        schema = rows.Schema(parse_definition(f"ON {on} SCHEMA {fields}".encode().split()))
        values = [Document(random_json(rng)) if on == "JSON" else random_hash(rng) for _ in range(15)]
        quick = [row_or_error(schema, value) for value in values]
        with monkeypatch.context() as patch:
            patch.setattr(rows, "QUICK_BYTES", 0)
            patch.setattr(rows, "LIST_BYTES_MAX", 0)
            assert quick == [row_or_error(schema, value) for value in values], fields


def test_returned_members_equal_the_matches_of_their_paths(monkeypatch):
    rng, node = Random(0), IndexedNode("FT.CREATE i ON JSON SCHEMA $.none TAG")
    # One unusual document would keep its whole piece from the quick way.
    monkeypatch.setattr(results, "RESULTS_PIECE", 2)
    node.say(*([b"JSON.SET", b"%d" % key, b"$", random_json(rng)] for key in range(50)))
    for _ in range(60):
        paths = " ".join(rng.sample(PATHS, 2))
        command = f"FT.SEARCH i * LIMIT 0 50 RETURN 2 {paths} DIALECT {rng.choice('23')}".encode().split()
        quick = node.say(command)
        with monkeypatch.context() as patch:
            patch.setattr(results, "QUICK_BYTES", 0)
            assert (quick[0], quick) == (50, node.say(command)), command


def test_page_equals_that_of_a_plain_sort(monkeypatch):
    for name, small in {"PIECE": 4, "FEW_ROWS": 0, "SELECTED_MAX": 20}.items():
        monkeypatch.setattr(matches, name, small)
    monkeypatch.setattr(postings, "ROWS_PIECE", 25)
    rng, node = Random(0), IndexedNode("FT.CREATE i SCHEMA n NUMERIC s TAG SORTABLE t TAG")
    texts = ["", "a", "b", "same start 1", "same start 2"]
    choices = {"n": [-inf, -1, 0, 0.5, inf], "s": texts, "t": texts}
    records = {}
    for number in rng.sample(range(1000), 80):
        key = rng.choice([b"%d", b"same start %d"]) % number
        records[key] = {name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.7}
        node.say([b"HSET", key, b"x", b"", *[str(word).encode() for pair in records[key].items() for word in pair]])
    for name in choices:
        for direction in ("ASC", "DESC"):
            is_descending = direction == "DESC"
            present = [(record[name], key) for key, record in records.items() if name in record]
            keys = [key for _value, key in sorted(present, reverse=is_descending)]
            keys += sorted(records.keys() - keys, reverse=is_descending)
            for offset in range(0, 85, 5):
                found = node.say(f"FT.SEARCH i * NOCONTENT SORTBY {name} {direction} LIMIT {offset} 5")
                assert found == [80, *keys[offset : offset + 5]], (name, direction, offset)


def test_memory_for_sorting_depends_on_the_page_and_not_on_the_matches(monkeypatch):
    monkeypatch.setattr(matches, "PIECE", 10)
    node = IndexedNode("FT.CREATE i SCHEMA t TAG")
    node.fill(300, lambda number: f"t {number:01000}")
    node.machine.context.replies.bytes_max = 50_000
    assert node.say("FT.SEARCH i * NOCONTENT SORTBY t LIMIT 20 1") == [300, b"k:20"]
    assert "too large" in node.say("FT.SEARCH i * NOCONTENT SORTBY t LIMIT 200 1")
