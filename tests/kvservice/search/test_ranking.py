"""Scores equal a plain BM25, only a query that asks is ranked, and ranking waits for the whole cluster's upgrade."""

from math import log
from random import Random

import pytest

from kvservice.search import ranking
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import LEVEL_6
from tests.kvservice.search.indexed_node import IndexedNode
from tests.kvservice.search.test_index_users import FORMS

STEMS = {"sail": "sail", "sails": "sail", "sailing": "sail", "boat": "boat", "boats": "boat", "oar": "oar", "x": "x"}
WEIGHTS = {"title": 2.5, "body": 1}
TEXTS = "FT.CREATE i SCHEMA s TEXT t TAG", "HSET a s 'oar and boat' t x", "HSET b s 'oar oar' t y"
BY_KEY, BY_SCORE = [b"a", b"b"], [b"b", b"a"]
ASKING = ["oar SCORER BM25STD", "oar WITHSCORES", "~oar", "oar=>{$weight:2}"]


def plain_scores(records, terms):
    lengths = {key: sum(word != "the" for text in texts.values() for word in text) for key, texts in records.items()}
    average, scores = sum(lengths.values()) / len(records), {}
    for fields, wanted, weight in terms:
        frequencies = {}
        for key, texts in records.items():
            if found := [WEIGHTS[name] for name in fields for word in texts[name] if STEMS.get(word) == STEMS[wanted]]:
                frequencies[key] = sum(found)
        rarity = log(1 + (len(records) - len(frequencies) + 0.5) / (len(frequencies) + 0.5))
        for key, frequency in frequencies.items():
            saturated = 2.2 * frequency / (frequency + 1.2 * (0.25 + 0.75 * lengths[key] / average))
            scores[key] = scores.get(key, 0) + weight * rarity * saturated
    return scores


@pytest.mark.parametrize("seed", range(3))
def test_scores_equal_plain_bm25_over_the_keys_that_have_not_expired(seed, monkeypatch):
    monkeypatch.setattr(ranking, "SCORED_PIECE", 7)
    rng, records = Random(seed), {}
    node = IndexedNode("FT.CREATE i SCHEMA title TEXT WEIGHT 2.5 body TEXT")
    for _ in range(30):
        for key in [f"k:{number}" for number in rng.sample(range(40), 4)]:
            records[key] = {name: rng.choices([*STEMS, "the"], k=rng.choice([1, 3, 20])) for name in WEIGHTS}
            node.say(f"HSET {key} " + " ".join(f"{name} {','.join(text)}" for name, text in records[key].items()))
        del records[key]
        node.say(rng.choice([f"DEL {key}", f"PEXPIRE {key} 5"]))
        node.driver.now_ms += 10
        node.say("SET time passes")
        terms = [
            (rng.sample([*WEIGHTS], rng.randint(1, 2)), word, rng.choice([0.5, 1, 3]))
            for word in rng.choices([*STEMS], k=rng.randint(1, 3))
        ]
        query = "|".join(f"(@{'|'.join(fields)}:{word})=>{{$weight:{weight}}}" for fields, word, weight in terms)
        _total, *found = node.say(f"FT.SEARCH i {query} NOCONTENT WITHSCORES LIMIT 0 99 DIALECT 2")
        scores = dict(zip(map(bytes.decode, found[::2]), found[1::2], strict=True))
        assert scores == pytest.approx(plain_scores(records, terms)), query
        assert [*scores] == sorted(scores, key=lambda key: (-scores[key], key))
        assert node.say(f"FT.SEARCH i {query} NOCONTENT WITHSCORES LIMIT 1 2 DIALECT 2")[1:] == found[2:6]


def keys_found(node, query):
    return [key for key in node.say(f"FT.SEARCH i {query} NOCONTENT") if isinstance(key, bytes)]


@pytest.mark.parametrize("query", ASKING)
def test_only_a_query_that_asks_is_ranked_and_sortby_comes_first(query):
    node = IndexedNode(*TEXTS)
    assert keys_found(node, "oar") == BY_KEY
    assert keys_found(node, query) == BY_SCORE
    assert keys_found(node, f"{query} SORTBY t") == BY_KEY


def test_default_scorer_and_dialect_apply_on_every_node_until_they_are_removed():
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
    assert keys_found(node, "oar") == BY_KEY
    assert "Syntax error" in node.say(f"FT.SEARCH i {query}")


@pytest.mark.parametrize("setting", ["scorer TFIDF", "dialect 0", "dialect 4", "dialect two"])
def test_unsupported_default_of_queries_is_refused(setting):
    assert "must be one of" in IndexedNode().say(f"CONFIG SET search-default-{setting}")


def with_older_member(*lines):
    node = IndexedNode(*lines)
    node.machine.reported_level = node.machine.tables.of(FeatureLevel).value = LEVEL_6
    node.client.is_trusted = True
    return node


def test_defaults_of_queries_cannot_change_while_a_member_would_ignore_them():
    node = with_older_member()
    assert "newer version" in node.say("CONFIG SET search-default-scorer BM25STD")
    assert "newer version" in node.say("CONFIG SET search-default-dialect 2")
    assert node.say("CONFIG SET search-default-scorer '' search-default-dialect 1") == "OK"


@pytest.mark.parametrize("form", FORMS)
def test_ranking_and_aggregation_are_refused_on_every_route_until_all_members_have_them(form):
    node = with_older_member(*TEXTS)
    for call in [*(f"FT.SEARCH i {query}" for query in ASKING), "FT.AGGREGATE i *", "FT.TAGVALS i t"]:
        replies = [node.say(command) for command in FORMS[form](call.encode().split())]
        assert "newer version" in str(replies), call
    assert not [entry for entry in node.driver.log if b"FT.AGGREGATE" in entry.payload or b"FT.TAG" in entry.payload]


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
