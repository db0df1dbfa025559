"""Random pipelines over every kind of value give what a plain model does, for hashes and documents in all dialects."""

import json
from contextlib import suppress
from math import inf, isnan, nan
from random import Random
from typing import Any, NamedTuple

import pytest

from kvservice.search import postings
from kvservice.search.defaults import DIALECTS
from kvservice.search.steps import REDUCERS
from tests.harness.sizes import sized
from tests.kvservice.search.indexed_node import IndexedNode

SCHEMA = {
    "n": "NUMERIC", "sn": "NUMERIC SORTABLE", "t": "TAG", "st": "TAG SORTABLE", "ut": "TAG SORTABLE UNF",
    "ct": "TAG CASESENSITIVE SORTABLE", "s": "TEXT", "ss": "TEXT SORTABLE NOINDEX",
}  # fmt: skip
FOLDED = ["st", "ss"]
NAMES = [*SCHEMA, "any"]
NUMBERS = [-1, 0, 2.5, 9, 10, 100]
TEXTS = ["Oslo", "oslo", "OSLO", "Maße", "masse", "ÅS", "a,B", "9", "10", "", "-1", "long prefix A", "Long prefix b"]
ARRAYS_OF_TEXTS = [[], ["oslo", "a"], ["oslo", "b"], ["Oslo b"], [None, "z"]]
OTHERS = [None, True, False, {"a": 1}, [10, 1], [9], [[1, 2], 3], [{"a": 1}]]
REDUCED = {
    "COUNT": len,
    "SUM": lambda numbers: sum(numbers) if numbers else nan,
    "AVG": lambda numbers: sum(numbers) / len(numbers) if numbers else nan,
    "MIN": lambda numbers: min([inf, *numbers]),
    "MAX": lambda numbers: max([-inf, *numbers]),
}


class Property(NamedTuple):
    value: Any
    """None, a float or bytes."""
    array: bytes | None = None

    def shown(self):
        return self.array or (b"%.12g" % (self.value + 0.0) if isinstance(self.value, float) else self.value)

    def number(self):
        with suppress(TypeError, ValueError):
            return float(self.value)
        return None


NULL = Property(None)


def compact(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def random_record(rng, is_json):
    choices = {name: NUMBERS if "NUMERIC" in kind else TEXTS for name, kind in SCHEMA.items()}
    choices["any"] = NUMBERS + TEXTS
    if is_json:
        choices = {name: each if each is NUMBERS else [*each, *ARRAYS_OF_TEXTS, None] for name, each in choices.items()}
        choices["n"] = choices["sn"] = [*NUMBERS, None, [], [None], [None, 3]]
        choices["any"] += OTHERS
        choices["st"] += True, False
    return {name: rng.choice(values) for name, values in choices.items() if name == "n" or rng.random() < 0.8}


class Model:
    """The results of a pipeline so far. Each step is a method that applies it to them, and notes its arguments."""

    def __init__(self, rng, records, is_json, dialect):
        self.rng, self.is_json, self.has_arrays = rng, is_json, is_json and dialect == 3
        self.results = [(record, {"__key": Property(key.encode())}) for key, record in sorted(records.items())]
        self.total, self.words = len(records), ["LOAD", 1, "@__key"]
        self.known, self.usable = {"__key"}, [*SCHEMA, "__key"]
        self.is_grouped = self.is_paged = self.has_whole_hashes = False

    def read(self, name, is_loaded):
        kind = SCHEMA.get(name, "")
        self.known.add(name)
        for record, properties in self.results:
            if name not in record:
                continue
            value = stored = record[name]
            if kind.startswith("NUMERIC"):
                numbers = [each for each in (value if isinstance(value, list) else [value]) if each is not None]
                properties[name] = Property(float(numbers[0])) if numbers else NULL
            elif not self.is_json:
                properties[name] = Property(
                    (value.casefold() if name in FOLDED and not is_loaded else str(value)).encode()
                )
            else:
                if isinstance(value, list) and (self.has_arrays or ("SORTABLE" in kind and not is_loaded)):
                    value = value[0] if value else None
                if isinstance(value, list | dict | str):
                    value = value.encode() if isinstance(value, str) else compact(value)
                elif value is not None:
                    value = float(value)
                properties[name] = Property(value, compact([stored]) if self.has_arrays else None)

    def used(self, count=1):
        names = self.rng.sample(self.usable, min(count, len(self.usable)))
        for name in set(names) - self.known:
            self.read(name, is_loaded=self.has_whole_hashes)
        return names

    def made(self, name):
        self.known.add(name)
        self.usable = [*dict.fromkeys([*self.usable, name])]

    def load(self):
        if not self.is_grouped:
            name = self.rng.choice(NAMES)
            self.words += "LOAD", 3, "$.any" if self.is_json and name == "any" else name, "AS", name
            self.read(name, is_loaded=True)
            self.made(name)

    def load_all(self):
        if self.is_grouped:
            return
        self.words += "LOAD", "*"
        self.has_whole_hashes = not self.is_json
        for record, properties in self.results:
            if self.is_json:
                properties["$"] = Property(compact(record), compact([record]) if self.has_arrays else None)
                continue
            for name, value in record.items():
                if name in FOLDED or name not in properties:
                    properties[name] = Property(str(value).encode())

    def keep(self, condition, passes):
        self.words += "FILTER", condition
        self.results = [(record, properties) for record, properties in self.results if passes(properties)]
        self.total = len(self.results)

    def filter(self):
        [name] = self.used()
        condition, passes = self.rng.choice([
            ("@{}", lambda found: found.value),
            ("!@{}", lambda found: not found.value),
            ("(0||@{})", lambda found: found.value),
            ("@{}=='oslo'", lambda found: found.value == b"oslo"),
            ("9!=@{}", lambda found: found.number() != 9),
        ])  # fmt: skip
        self.keep(f"exists(@{name})&&{condition.format(name)}", lambda row: name in row and passes(row[name]))

    def apply(self):
        [name] = self.used()
        if not all(name in properties for _record, properties in self.results):
            self.keep(f"exists(@{name})", lambda row: name in row)
        doubles = self.rng.random() < 0.7 and None not in [row[name].number() for _record, row in self.results]
        self.words += "APPLY", f"@{name}*2" if doubles else f"@{name}", "AS", "x"
        for _record, row in self.results:
            row["x"] = Property(2 * row[name].number()) if doubles else row[name]
        self.made("x")

    def group(self):
        function, groups = self.rng.choice(REDUCERS), {}
        names, sources = self.used(self.rng.randrange(3)), self.used(function != "COUNT")
        reduced = f"r{len(self.words)}"
        self.words += "GROUPBY", len(names), *names, "REDUCE", function, len(sources), *sources, "AS", reduced
        for _record, row in self.results:
            values = [row.get(name, NULL).value for name in names]
            groups.setdefault(repr([0.0 if value == 0 else value for value in values]), []).append(row)
        self.results = []
        for rows in groups.values():
            numbers = [row.get(sources[0], NULL).number() if sources else 1 for row in rows]
            result = Property(float(REDUCED[function]([number for number in numbers if number is not None])))
            self.results.append((None, {name: rows[0].get(name, NULL) for name in names} | {reduced: result}))
        self.total, self.usable, self.known = len(groups), [*names, reduced], {*names, reduced}
        self.is_grouped, self.is_paged = True, False

    def page(self):
        if self.is_paged:
            return
        keys = [(name, self.rng.choice(["ASC", "DESC"])) for name in self.used(self.rng.choice([0, 1, 1, 2]))]
        for name, direction in reversed(keys):
            places = [(place_of(result[1].get(name)), result) for result in self.results]
            present = sorted(
                (each for each in places if each[0]), key=lambda each: each[0], reverse=direction == "DESC"
            )
            self.results = [result for _place, result in present + [each for each in places if not each[0]]]
        offset, size = self.rng.choice([(0, 0), (0, 1), (0, 5), (3, 4), (2, 99)])
        self.words += "SORTBY", 2 * len(keys), *(word for name, direction in keys for word in (f"@{name}", direction))
        self.words += "LIMIT", offset, size
        self.results, self.is_paged = self.results[offset : offset + size], True

    def reply(self):
        rows = [{name.encode(): found.shown() for name, found in row.items()} for _record, row in self.results]
        return [self.total, *rows]


def place_of(found):
    """Null comes before numbers, and those before texts. None stands for a missing value."""
    if found is None or (isinstance(found.value, float) and isnan(found.value)):
        return None
    return [type(None), float, bytes].index(type(found.value)), found.value


STEPS = [Model.load, Model.load, Model.load_all, Model.filter, Model.apply, Model.group, Model.page, Model.page]


@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize("key_type", ["HASH", "JSON"])
def test_pipeline_equals_a_plain_model(key_type, dialect, monkeypatch):
    monkeypatch.setattr(postings, "ROWS_PIECE", 7)
    rng, is_json, records = Random(f"{key_type} {dialect}"), key_type == "JSON", {}
    schema = " ".join(f"{'$.' * is_json}{name} AS {name} {kind}" for name, kind in SCHEMA.items())
    node = IndexedNode(f"FT.CREATE i ON {key_type} SCHEMA {schema}")
    for _ in range(sized(100, 3000)):
        key, record = f"k:{rng.randrange(30)}", random_record(rng, is_json)
        fields = [str(word).encode() for pair in record.items() for word in pair]
        write = [b"JSON.SET", key.encode(), b"$", compact(record)] if is_json else [b"HSET", key.encode(), *fields]
        node.say(f"DEL {key}", write)
        records[key] = record
        model = Model(rng, records, is_json, dialect)
        for step in rng.choices(STEPS, k=rng.randint(1, 5)):
            step(model)
        command = [str(word).encode() for word in ("FT.AGGREGATE", "i", "*", *model.words, "DIALECT", dialect)]
        assert node.say(command) == model.reply(), b" ".join(command)
