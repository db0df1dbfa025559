"""FT.AGGREGATE equals a plain computation over all keys, and it and FT.TAGVALS keep within the limits of a query."""

import json
import operator
import re
from itertools import count
from math import inf, nan
from random import Random

import pytest

from kvservice.commands.search.options import Options
from kvservice.commands.search.pipelines import STEPS_MAX, Pipeline
from kvservice.search import aggregation, budget, matches, query_parser
from kvservice.search.expressions import DEPTH_MAX
from tests.kvservice.search.indexed_node import IndexedNode, plain

CREATE = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC t TAG s TEXT"
OPERATORS = {
    "||": (0, lambda left, right: bool(left or right)), "&&": (1, lambda left, right: bool(left and right)),
    "==": (2, operator.eq), "!=": (2, operator.ne), "<": (2, operator.lt), ">=": (2, operator.ge),
    "+": (3, operator.add), "-": (3, operator.sub), "*": (4, operator.mul),
}  # fmt: skip
"""Each with its precedence."""
REDUCERS = {
    "SUM": lambda numbers: sum(numbers) if numbers else nan,
    "AVG": lambda numbers: sum(numbers) / len(numbers) if numbers else nan,
    "MIN": lambda numbers: min(numbers, default=inf),
    "MAX": lambda numbers: max(numbers, default=-inf),
}


def random_expression(rng, depth=3, outer_precedence=0):
    """Return a text with only the brackets that it needs, and its function."""
    if not depth or rng.random() < 0.2:
        return rng.choice([
            ("@n", lambda row: row["n"]), ("-@n", lambda row: -row["n"]), ("!@n", lambda row: not row["n"]),
            ("2", lambda _row: 2), ("exists(@m)", lambda row: "m" in row), ("(@n/2)", lambda row: row["n"] / 2),
        ])  # fmt: skip
    sign, (precedence, combine) = rng.choice([*OPERATORS.items()])
    left_text, left = random_expression(rng, depth - 1, precedence)
    right_text, right = random_expression(rng, depth - 1, precedence + 1)
    text = f"{left_text}{sign}{right_text}"
    return f"({text})" if precedence < outer_precedence else text, lambda row: combine(left(row), right(row))


def random_groups(rng, rows):
    names, function, groups = rng.sample("tnx", rng.randrange(3)), rng.choice([*REDUCERS]), {}
    for row in rows:
        groups.setdefault(tuple((name, row.get(name)) for name in names), []).append(row)
    reduced = [
        dict(group, size=len(members), m=REDUCERS[function]([row["m"] for row in members if "m" in row]))
        for group, members in groups.items()
    ]
    step = f"GROUPBY {len(names)} {' '.join(names)} REDUCE COUNT 0 AS size REDUCE {function} 1 @m AS m"
    return step, reduced, [*names, "size", "m"]


def sorted_by(rows, name, direction):
    present = [row for row in rows if row.get(name, nan) is not nan]
    present.sort(key=lambda row: (row[name] is not None, row[name]), reverse=direction == "DESC")
    return present + [row for row in rows if row.get(name, nan) is nan]


def printed(value):
    if value is None:
        return None
    return value.encode() if isinstance(value, str) else b"%.12g" % (value + 0.0)


@pytest.mark.parametrize("seed", range(4))
def test_aggregation_equals_a_plain_computation_over_all_keys(seed, monkeypatch):
    monkeypatch.setattr(aggregation, "RUN_BYTES", 4000)
    monkeypatch.setattr(aggregation, "COMPUTED_PIECE", 6)
    rng, is_json, records = Random(seed), seed % 2, {}
    schema = "ON JSON SCHEMA $.n AS n NUMERIC $.t AS t TAG" if is_json else "SCHEMA n NUMERIC t TAG m NUMERIC"
    node = IndexedNode(f"FT.CREATE i {schema}")
    for _ in range(60):
        optional = [("t", rng.choice(["a", "ab", "b", "é"])), ("m", rng.randrange(-20, 200) / 4)]
        key, record = f"k:{rng.randrange(40)}", dict(rng.sample(optional, rng.randint(1, 2)), n=rng.randrange(-2, 12))
        records[key] = record
        fields = " ".join(f"{name} {value}" for name, value in record.items())
        node.say(f"DEL {key}", f"JSON.SET {key} $ '{json.dumps(record)}'" if is_json else f"HSET {key} {fields}")

        (applied, value_of), (condition, passes) = random_expression(rng), random_expression(rng)
        steps = [f"LOAD 5 @n @t {'$.m' if is_json else '@m'} AS m APPLY {applied} AS x FILTER {condition}"]
        rows = [dict(row, x=value_of(row)) for _key, row in sorted(records.items()) if row["n"] < 10 and passes(row)]
        names = [*"ntmx"]
        if rng.random() < 0.5:
            step, rows, names = random_groups(rng, rows)
            steps.append(step)
        keys = [(name, rng.choice(["ASC", "DESC"])) for name in rng.sample(names, rng.randrange(3))]
        for name, direction in reversed(keys):
            rows = sorted_by(rows, name, direction)
        offset, size = rng.randrange(3), rng.choice([1, 4, 99])
        steps += f"SORTBY {2 * len(keys)}", *(f"@{name} {direction}" for name, direction in keys)
        page = [{name.encode(): printed(value) for name, value in row.items()} for row in rows[offset : offset + size]]
        line = f"FT.AGGREGATE i @n:[-inf,9] {' '.join(steps)} LIMIT {offset} {size}"
        assert node.say(line) == [len(rows), *page], line


def column(node, steps, name):
    return [result.get(name.encode()) for result in node.say(f"FT.AGGREGATE i * {steps}")[1:]]


def test_sortable_field_of_a_hash_is_in_lower_case_until_it_is_loaded_under_its_name():
    node = IndexedNode("FT.CREATE i SCHEMA t TAG SORTABLE name AS s TEXT SORTABLE", "HSET k t Maße name Ann")
    assert column(node, "GROUPBY 1 @t", "t") == column(node, "LOAD 3 @t AS u SORTBY 1 @t", "t") == [b"masse"]
    assert column(node, "LOAD * GROUPBY 1 @t", "t") == column(node, "SORTBY 1 @t LOAD *", "t") == ["Maße".encode()]
    assert column(node, "LOAD * GROUPBY 1 @s", "s") == column(node, "SORTBY 1 @s LOAD *", "s") == [b"ann"]
    assert column(node, "SORTBY 1 @t APPLY 1 AS t LOAD *", "t") == [b"1"]
    node.say([b"HSET", b"k", b"name", b"\xfe" + "É".encode() * 20_000])
    assert column(node, "GROUPBY 1 @s", "s") == [b"\xfe" + "é".encode() * 20_000]


@pytest.mark.parametrize(
    ("schema", "dialect"),
    [("SCHEMA t TAG SORTABLE", 2), ("ON JSON SCHEMA $ AS t TAG SORTABLE", 2), ("ON JSON SCHEMA $ AS t TAG", 3)],
)
def test_both_commands_sort_by_the_folded_text_or_the_first_element(schema, dialect):
    node = IndexedNode(f"FT.CREATE i {schema}")
    in_order = ['"a"', '["b","z"]', '["b c"]', '"d"'] if "JSON" in schema else ["masr", "Maße", "mast", "MAT"]
    for key, value in zip("dcba", in_order, strict=True):
        node.say(f"JSON.SET {key} $ '{value}'" if "JSON" in schema else f"HSET {key} t {value}")
    _total, *keys = node.say(f"FT.SEARCH i * SORTBY t NOCONTENT DIALECT {dialect}")
    assert keys == column(node, f"SORTBY 1 @t LOAD 1 @__key DIALECT {dialect}", "__key") == [b"d", b"c", b"b", b"a"]


def test_dialect_3_computes_with_the_first_of_several_matches_and_shows_them_all():
    node = IndexedNode("FT.CREATE i ON JSON SCHEMA $.t AS t TAG", "JSON.SET a $ [9,1]", "JSON.SET b $ [9,2]")
    steps = "LOAD 3 $[*] AS n GROUPBY 1 @n REDUCE SUM 1 @n AS sum DIALECT 3"
    assert node.say(f"FT.AGGREGATE i * {steps}") == [1, {b"n": b"[9,1]", b"sum": b"18"}]


def test_tag_values_are_those_of_the_keys_that_exist_now():
    node = IndexedNode(CREATE, "HSET k:1 t A,b", "HSET k:2 t b,old", [b"HSET", b"k:3", b"t", b"\xfe"], "PEXPIRE k:2 50")
    assert node.say("FT.TAGVALS i t") == [b"a", b"b", b"old", b"\xfe"]
    node.driver.now_ms += 100
    assert node.say("FT.TAGVALS i t") == [b"a", b"b", b"\xfe"]


REFUSED = {
    "SCORER TFIDF": "FT.AGGREGATE i * SCORER TFIDF ADDSCORES",
    "SCORER BM25STD.NORM": "FT.SEARCH i * SCORER BM25STD.NORM",
    "EXPLAINSCORE": "FT.SEARCH i * WITHSCORES EXPLAINSCORE",
    "HIGHLIGHT": "FT.SEARCH i * HIGHLIGHT",
    "SUMMARIZE": "FT.AGGREGATE i * SUMMARIZE",
    "function floor": "FT.AGGREGATE i * APPLY floor(@n)",
    "$p": "FT.AGGREGATE i * FILTER @n>$p PARAMS 2 p 1",
    "reducer STDDEV": "FT.AGGREGATE i * GROUPBY 0 REDUCE STDDEV 1 @n",
    "LOAD after GROUPBY": "FT.AGGREGATE i * GROUPBY 0 LOAD *",
    "second SORTBY": "FT.AGGREGATE i * SORTBY 1 @n SORTBY 1 @t",
    "FT.CURSOR": "FT.CURSOR READ i 1",
    "FT.HYBRID": "FT.HYBRID i SEARCH x",
}


@pytest.mark.parametrize("name", REFUSED)
def test_what_ranking_and_aggregation_lack_is_refused_by_name_even_without_matches(name):
    refusal = IndexedNode(CREATE).say(REFUSED[name])
    assert name in refusal
    assert "not support" in refusal


@pytest.mark.parametrize("function", ["COUNT 0", *(f"{name} 1 @n" for name in REDUCERS)])
def test_reducer_may_not_overwrite_another_one(function):
    node = IndexedNode(CREATE, "HSET k:1 n 1 t a")
    for steps in (f"COUNT 0 AS x REDUCE {function} AS x", f"{function} REDUCE {function}"):
        assert node.say(f"FT.AGGREGATE i * GROUPBY 1 @t REDUCE {steps}").endswith("` specified more than once")
    steps = f"GROUPBY 3 @t @t @n GROUPBY 1 @t REDUCE {function} AS n"
    assert node.say(f"FT.AGGREGATE i * {steps}") == [1, {b"t": b"a", b"n": b"1"}]
    assert node.say(f"FT.AGGREGATE i * GROUPBY 1 @t REDUCE {function} AS t") == [1, {b"t": b"1"}]


def test_scorer_that_redis_py_sends_with_every_aggregation_is_ignored_without_scores():
    assert IndexedNode(CREATE, "HSET k:1 n 1").say("FT.AGGREGATE i * SCORER TFIDF") == [1, {}]


PAST_A_LIMIT = {
    "arguments": "VERBATIM " * 5000,
    "steps": "FILTER 1 " * (STEPS_MAX + 1),
    "expressions": f"APPLY {'1+' * 10_000}1 " * 4,
    "names": "APPLY 1 AS " + "x" * 70_000,
    "levels deep": "FILTER " + "1+(" * 1000 + "1" + ")" * 1000,
    "nested": "FILTER " + "1&&!(" * 1000 + "1" + ")" * 1000,
    "properties": "SORTBY 9" + " @n" * 9,
}


@pytest.mark.parametrize("limit", PAST_A_LIMIT)
def test_pipeline_past_a_limit_is_refused(limit):
    refusal = IndexedNode(CREATE).say(f"FT.AGGREGATE i * {PAST_A_LIMIT[limit]}".encode().split())
    assert limit in refusal
    assert "at most" in refusal


DEEPEST = {
    "parentheses": "(y|x " * (query_parser.DEPTH_MAX // 2) + "x" + ")" * (query_parser.DEPTH_MAX // 2),
    "scopes": "y|x @s:(" * (query_parser.SCOPES_MAX - 2) + "x" + ")" * (query_parser.SCOPES_MAX - 2),
}


@pytest.mark.parametrize("query", DEEPEST)
def test_deepest_query_and_expression_in_the_longest_pipeline_run_in_a_script(query):
    node = IndexedNode(CREATE, "HSET k:1 s x n 1")
    steps = f"DIALECT 2 ADDSCORES FILTER {'1*(' * DEPTH_MAX}1{')' * DEPTH_MAX}"
    steps += " SORTBY 1 @n GROUPBY 1 @n" * (STEPS_MAX // 2 - 1)
    assert node.say(f"""EVAL "return redis.call(unpack(ARGV))[1]" 0 FT.AGGREGATE i '{DEEPEST[query]}' {steps}""") == 1


@pytest.mark.parametrize("sign", OPERATORS)
def test_expression_with_parentheses_around_every_operator_is_a_flat_list(sign):
    node, text, value = IndexedNode(CREATE, "HSET k:1 n 1"), "@n", 1
    for _ in range(2 * DEPTH_MAX):
        text, value = f"({text}{sign}@n)", OPERATORS[sign][1](value, 1)
    assert node.say(f"FT.AGGREGATE i * APPLY {text} AS x") == [1, {b"n": b"1", b"x": printed(value)}]


KEEPING_ALL = [
    "FT.TAGVALS i t", "FT.AGGREGATE i * LOAD *", "FT.AGGREGATE i * GROUPBY 1 @t LIMIT 0 1",
    "FT.AGGREGATE i * SORTBY 1 @t LIMIT 999 1",
]  # fmt: skip


def test_groups_sorted_results_and_tags_count_towards_the_memory_of_a_reply(monkeypatch):
    node = IndexedNode(CREATE, output_buffer_bytes_max=1 << 20, value_bytes_max=1 << 20)
    node.fill(60, lambda number: f"t {number:020000}")
    copies = " ".join(f"t AS t{number}" for number in range(60))
    for line in [*KEEPING_ALL, f"FT.AGGREGATE i * LOAD 180 {copies} FILTER 0"]:
        assert "too large" in node.say(line), line
    assert node.say("FT.AGGREGATE i * SORTBY 1 @t MAX 3")[0] == 60
    node.fill(60, lambda number: f"t {number}")
    monkeypatch.setattr(budget, "OBJECT_BYTES_MAX", 5000)
    for line in KEEPING_ALL:
        assert "too large" in node.say(line), line


def test_refusal_of_too_many_results_advises_only_options_of_its_command(monkeypatch):
    node = IndexedNode(CREATE, "HSET k:1 t a")
    monkeypatch.setattr(budget, "OBJECT_BYTES_MAX", 1)
    options = {Options.command: Options.supported, Pipeline.command: Pipeline.supported, "FT.TAGVALS": ()}
    for line in ["FT.SEARCH i *", *KEEPING_ALL]:
        _error, found, advice = node.say(line).partition("too large")
        advised, supported = set(re.findall("[A-Z]+", advice)), set(options[line.split()[0]])
        assert (bool(found), bool(advised), advised - supported) == (True, bool(supported), set()), line


FIRST_PAGES = [
    "LIMIT 0 0", "LOAD 1 @t LIMIT 0 10", "LOAD * APPLY @n*2 AS x LIMIT 5 5", "LIMIT 0 10 FILTER @n GROUPBY 1 @t",
    "ADDSCORES LOAD 1 @t SORTBY 2 @__score DESC", "LOAD * SORTBY 2 @n DESC", "LOAD 1 @t SORTBY 2 @parity DESC",
    "SORTBY 3 @n DESC @t", "SORTBY 2 @t DESC", "SORTBY 1 @__key", "SORTBY 1 @s LIMIT 0 0",
]  # fmt: skip


@pytest.mark.parametrize("key_type", ["HASH", "JSON"])
def test_first_page_neither_sorts_nor_loads_the_other_matches(key_type, monkeypatch):
    kinds, root = {"n": "NUMERIC", "parity": "NUMERIC", "t": "TAG SORTABLE", "s": "TEXT"}, "$." * (key_type == "JSON")
    schema = " ".join(f"{root}{name} AS {name} {kind}" for name, kind in kinds.items())
    node = IndexedNode(f"FT.CREATE i ON {key_type} PREFIX 1 k: SCHEMA {schema}")
    for n in range(100):
        record = {"n": n, "parity": n % 2, "t": f"T{n}", "s": "x" + ",y" * (n % 7)}
        fields = " ".join(f"{name} {value}" for name, value in record.items())
        node.say(f"JSON.SET k:{n} $ '{json.dumps(record)}'" if root else f"HSET k:{n} {fields}")
    # Only rows that were sorted enter the steps.
    touched, sort = set(), matches._sorted_places
    monkeypatch.setattr(matches, "_sorted_places", lambda *args: touched.update(args[1]) or sort(*args))
    for steps in FIRST_PAGES:
        expected = node.say(f"FT.AGGREGATE i x FILTER 1 {steps}")
        touched.clear()
        assert node.say(f"FT.AGGREGATE i x {steps}") == expected, steps
        assert len(touched) <= 10, steps


@pytest.mark.parametrize(
    "steps", ["LIMIT 1 2", "SORTBY 1 @n MAX 2", "SORTBY 2 @d DESC MAX 2", "LOAD * SORTBY 1 @d MAX 2"]
)
@pytest.mark.parametrize(
    "query", ["*=>[KNN 5 @v $v AS d]", "@n:[1 1]|@v:[VECTOR_RANGE inf $v]=>{$YIELD_DISTANCE_AS:d}"]
)
def test_first_page_of_a_vector_query_is_that_of_all_its_matches(query, steps):
    node = IndexedNode("FT.CREATE i SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2")
    node.say(
        "HSET none n 1 d -1", *(f"HSET {key} n 1 v {vector}" for key, vector in zip("abcdef", "987631", strict=True))
    )
    start = f"FT.AGGREGATE i '{query}' DIALECT 2 PARAMS 2 v 0 LOAD 1 @__key"
    reply = node.say(f"{start} {steps}")
    assert (len(reply), reply) == (3, node.say(f"{start} FILTER 1 {steps}"))


def test_long_aggregation_lets_a_write_pass_without_seeing_it_and_ends_at_its_timeout():
    node = IndexedNode(CREATE)
    node.fill(1500, lambda number: f"n {number} t {number}")
    node.work_in_background()
    limits, writer = node.machine.context.index_limits, node.peer()
    node.replica.runner.scheduler.budget_ns = 0
    for line in [*KEEPING_ALL, f"FT.AGGREGATE i @n:[999,999] APPLY {'1+' * 2000}@n AS x"]:
        limits.now_s = lambda: 0
        expected = node.say("HSET k:999 n 999 t 999", line)
        node.submit(line)
        assert (node.say("DEL k:999", peer=writer), node.client.replies) == (1, [])
        node.until(lambda: node.client.replies)
        assert plain(node.client.taken()) == [expected]
        limits.now_s = count().__next__
        assert node.say(line).startswith("Timeout limit was reached")
