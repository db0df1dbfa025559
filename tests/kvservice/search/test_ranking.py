"""Scores equal a plain BM25, every query with words is ranked, and ranking waits for the whole cluster's upgrade."""

import json
from itertools import pairwise
from math import inf, log
from operator import attrgetter
from random import Random

import pytest

from kvservice.commands.search.reading import ViewJob
from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.search import filters, ranking
from kvservice.search.content import unpack
from kvservice.search.defaults import DIALECTS
from tests.harness.sizes import sized
from tests.kvservice.search.indexed_node import IndexedNode
from tests.kvservice.search.test_index_users import FORMS

STEMS = {"sail": "sail", "sails": "sail", "sailing": "sail", "boat": "boat", "boats": "boat", "oar": "oar", "x": "x"}
WEIGHTS = {"title": 2.5, "body": 1}
TEXTS = "FT.CREATE i SCHEMA s TEXT t TAG", "HSET a s 'oar and boat' t x", "HSET b s 'oar oar' t y"
BY_KEY, BY_SCORE = [b"a", b"b"], [b"b", b"a"]
ASKING = ["oar SCORER BM25STD", "oar WITHSCORES", "~oar", "oar=>{$weight:2}"]
SCHEMA = {"title": "TEXT WEIGHT 2.5", "body": "TEXT", "t": "TAG", "n": "NUMERIC"}


def word_scores(records, fields, forms):
    """Return the plain BM25 of each key that has one of some forms in one of some fields."""
    lengths = {key: sum(word != "the" for name in WEIGHTS for word in record[name]) for key, record in records.items()}
    average, frequencies = sum(lengths.values()) / len(records), {}
    for key, record in records.items():
        if found := [WEIGHTS[name] for name in fields for word in record[name] if word in forms]:
            frequencies[key] = sum(found)
    rarity = log(1 + (len(records) - len(frequencies) + 0.5) / (len(frequencies) + 0.5))
    return {
        key: rarity * 2.2 * frequency / (frequency + 1.2 * (0.25 + 0.75 * lengths[key] / average))
        for key, frequency in frequencies.items()
    }


def random_condition(rng, records):
    """Return the text of a condition, and the score of each key that matches it."""

    def keys_where(test):
        return {key: 0 for key, record in records.items() if test(record)}

    def texts_of(record):
        return [[word for word in record[name] if word != "the"] for name in fields]

    fields, (word, other) = rng.sample([*WEIGHTS], rng.randint(1, 2)), rng.choices([*STEMS], k=2)
    scope = f"@{'|'.join(fields)}:"
    match rng.randrange(8):
        case 0:
            return "@t:{a}", keys_where(lambda record: record["t"] == "a")
        case 1:
            return "@n:[2 6]", keys_where(lambda record: 2 <= record["n"] <= 6)
        case 2:
            return f"{scope}oa*", keys_where(lambda record: any("oar" in text for text in texts_of(record)))
        case 3 | 4:
            found = keys_where(lambda record: any((word, other) in pairwise(text) for text in texts_of(record)))
            first, second = word_scores(records, fields, [word]), word_scores(records, fields, [other])
            return f'{scope}"{word} {other}"', {key: first[key] + second[key] for key in found}
    return scope + word, word_scores(records, fields, [form for form in STEMS if STEMS[form] == STEMS[word]])


def random_query(rng, records, depth=4):
    """Like ``random_condition``, with operators. Parentheses make it mean the same in all dialects."""
    if not depth or rng.random() < 0.15:
        return random_condition(rng, records)
    (text, scores), operator = random_query(rng, records, depth - 1), rng.choice("&&|||~-=")
    if operator == "~":
        return f"~({text})", {key: scores.get(key, 0) for key in records}
    if operator == "-":
        return f"-({text})", {key: 0 for key in records if key not in scores}
    if operator == "=":
        weight = rng.choice([0, 0.5, 3])
        return f"({text})=>{{$weight:{weight}}}", {key: weight * score for key, score in scores.items()}
    other_text, others = random_query(rng, records, depth - 1)
    keys = scores.keys() | others.keys() if operator == "|" else scores.keys() & others.keys()
    sums = {key: scores.get(key, 0) + others.get(key, 0) for key in keys}
    return f"({text}){operator.replace('&', ' ')}({other_text})", sums


@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize(("key_type", "has_postings"), [("HASH", True), ("JSON", True), ("HASH", False)])
def test_scores_equal_plain_bm25_of_the_matching_parts_over_keys_that_have_not_expired(
    dialect, key_type, has_postings, monkeypatch
):
    monkeypatch.setattr(ranking, "SCORED_PIECE", 7)
    rng, records, root = Random(f"{dialect} {key_type}"), {}, "$." if key_type == "JSON" else ""
    schema = " ".join(f"{root}{name} AS {name} {kind}" for name, kind in SCHEMA.items())
    node = IndexedNode(f"FT.CREATE i ON {key_type} SCHEMA {schema}")
    if not has_postings:
        drop_postings(node)
    for _ in range(sized(15, 300)):
        for key in [f"k:{number}" for number in rng.sample(range(40), 4)]:
            texts = {name: rng.choices([*STEMS, "the"], k=rng.choice([1, 3, 20])) for name in WEIGHTS}
            records[key] = dict(texts, t=rng.choice("ab"), n=rng.randrange(9))
            stored = records[key] | {name: ",".join(text) for name, text in texts.items()}
            fields = " ".join(f"{name} {value}" for name, value in stored.items())
            node.say(f"JSON.SET {key} $ '{json.dumps(stored)}'" if root else f"HSET {key} {fields}")
        del records[key]
        node.say(rng.choice([f"DEL {key}", f"PEXPIRE {key} 5"]))
        node.driver.now_ms += 10
        node.say("SET time passes")
        text, expected = random_query(rng, records)
        query = f"i '{text}' DIALECT {dialect}"
        _total, *found = node.say(f"FT.SEARCH {query} NOCONTENT WITHSCORES LIMIT 0 99")
        scores = dict(zip(map(bytes.decode, found[::2]), found[1::2], strict=True))
        assert scores == pytest.approx(expected), query
        assert node.updater().index.has_words == has_postings
        assert node.say(f"FT.SEARCH {query} NOCONTENT LIMIT 0 99")[1:] == found[::2]
        assert [*scores] == sorted(scores, key=lambda key: (-scores[key], key))
        assert node.say(f"FT.SEARCH {query} NOCONTENT WITHSCORES LIMIT 1 2")[1:] == found[2:6]
        _total, *best = node.say(f"FT.AGGREGATE {query} ADDSCORES SORTBY 2 @__score DESC MAX 3 LOAD 1 @__key")
        assert [part for row in best for part in (row[b"__key"], float(row[b"__score"]))] == pytest.approx(found[:6])


def test_overflowing_weight_and_empty_word_add_nothing_to_keys_that_they_do_not_match():
    node = IndexedNode("FT.CREATE i SCHEMA s TEXT u TEXT", "HSET a s boat", "HSET b s oar u ''")
    options = "NOCONTENT WITHSCORES DIALECT 2 PARAMS 2 p ''"
    _total, *of_oar = node.say(f"FT.SEARCH i oar {options}")
    heavy = "boat" + "=>{$weight:1e300}" * 2000
    assert node.say(f"FT.SEARCH i oar|{heavy} {options}") == [2, b"a", inf, *of_oar]
    assert node.say(f"FT.SEARCH i oar|@u:$p {options}") == [1, *of_oar]


def keys_found(node, query):
    return [key for key in node.say(f"FT.SEARCH i {query} NOCONTENT") if isinstance(key, bytes)]


@pytest.mark.parametrize("query", ["oar", *ASKING])
def test_query_with_words_is_ranked_unless_it_has_sortby(query):
    node = IndexedNode(*TEXTS)
    assert keys_found(node, query) == BY_SCORE
    assert keys_found(node, f"{query} SORTBY t") == BY_KEY
    assert node.say("CONFIG GET search-default-scorer") == {b"search-default-scorer": b"BM25STD"}


def drop_postings(node):
    node.say("FT.SEARCH i * LIMIT 0 0")
    node.updater().wants_words = False
    node.updater().index.drop_words()


def test_without_postings_a_narrow_query_is_ranked_and_reads_only_a_sample_of_the_other_keys(monkeypatch):
    node = IndexedNode(*TEXTS, *[f"HSET other:{number} s boats t z" for number in range(200)], "HSET c s boats t x")
    query = "'@t:{x|y} (oar|boat)' DIALECT 2"
    ranked = keys_found(node, query)
    assert ranked == [b"b", b"a", b"c"]
    drop_postings(node)
    monkeypatch.setattr(ranking, "SAMPLED_ROWS", 10)
    read = []
    monkeypatch.setattr(filters, "unpack", lambda packed: read.append(packed) or unpack(packed))
    assert keys_found(node, query) == ranked
    assert not node.updater().index.has_words
    assert 20 <= len(read) < 50


def test_default_dialect_applies_on_every_node_until_it_is_removed():
    node = IndexedNode(*TEXTS, "CONFIG SET search-default-scorer bm25std search-default-dialect 2")
    other, query = IndexedNode(), "@t:{$p} PARAMS 2 p y"
    for entry in node.driver.log:
        other.replica.runner.apply(entry, None)
    for each in (node, other):
        assert [*each.say("CONFIG GET search-default-*").values()] == [b"2", b"BM25STD"]
        assert (keys_found(each, "oar"), keys_found(each, query)) == (BY_SCORE, [b"b"])
        assert each.say(f"FT.AGGREGATE i {query}") == [1, {}]
        assert "Syntax error" in each.say(f"FT.SEARCH i {query} DIALECT 1")
    assert node.say("CONFIG SET search-default-scorer '' search-default-dialect ''") == "OK"
    assert keys_found(node, "oar") == BY_SCORE
    assert "Syntax error" in node.say(f"FT.SEARCH i {query}")


@pytest.mark.parametrize("setting", ["scorer TFIDF", "dialect 0", "dialect 4", "dialect two"])
def test_unsupported_default_of_queries_is_refused(setting):
    assert "must be one of" in IndexedNode().say(f"CONFIG SET search-default-{setting}")


@pytest.mark.parametrize("call", ["FT.SEARCH i oar WITHSCORES", "FT.AGGREGATE i oar ADDSCORES"])
def test_node_that_would_give_other_scores_does_not_diverge(call, monkeypatch):
    node, other = IndexedNode(*TEXTS), IndexedNode()
    node.client.is_trusted = True
    for form in FORMS.values():
        assert "0.25" in str(node.say(*form(call.encode().split())))
    node.say("MULTI", "SET x y", call, "EXEC")
    monkeypatch.setattr(ranking, "K1", 5)
    for entry in node.driver.log:
        other.replica.runner.apply(entry, None)
    assert other.machine.is_equal(node.machine)


@pytest.mark.parametrize(
    "spec", [spec for spec in TABLE.specs if spec.uses_index and not spec.is_write], ids=attrgetter("name")
)
def test_node_that_would_refuse_a_query_does_not_diverge(spec, monkeypatch):
    def refuse(*_arguments):
        raise RequestError("another version refuses this")

    node, other = IndexedNode(*TEXTS), IndexedNode()
    node.client.is_trusted = True
    call = [spec.name.encode(), b"i", b"t"][: spec.arity_min]
    for form in FORMS.values():
        node.say(*form(call))
    assert isinstance(node.say("MULTI", call, "SET x y", "EXEC")[0], list | dict)
    monkeypatch.setattr(ViewJob, "__init__", refuse)
    for entry in node.driver.log:
        other.replica.runner.apply(entry, None)
    assert other.machine.is_equal(node.machine)
