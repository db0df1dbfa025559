"""The limits of all indexes together, at feature levels 6 and 7."""

from copy import copy
from random import Random

import pytest

from kvservice.commands.search import indexes
from kvservice.protocol.reply import OK
from kvservice.search import definitions
from kvservice.state_machine.tables.indexes import IndexTable, Usage
from tests.harness.inprocess import InProcess

TEN_FIELDS = " ".join(f"$.shipping_address.line_{number}[*] AS line{number} TAG" for number in range(10))


def create(number, fields="$.t TAG"):
    return f"FT.CREATE i{number} ON JSON PREFIX 1 p{number}: SCHEMA {fields}"


@pytest.mark.slow
def test_two_thousand_indexes_of_ten_fields_fit_with_their_aliases():
    keyspace = InProcess()
    for number in range(2000):
        assert keyspace.say(create(number, TEN_FIELDS)) == OK
        assert keyspace.say(f"FT.ALIASADD a{number} i{number}") == OK


@pytest.mark.parametrize(
    ("line", "count", "refusal"),
    [
        (create("{0}"), 127, "there may be at most 128 indexes"),
        ("FT.ALIASADD a{0} first", 1024, "there may be at most 1024 aliases"),
        (
            create("{0}", f"$.{'x' * 4094} TAG"),
            64,
            "the paths and stop words of all indexes may have at most 262144 bytes",
        ),
    ],
    ids=["indexes", "aliases", "paths"],
)
def test_released_limit_of_indexes_holds_until_level_7(line, count, refusal):
    keyspace = InProcess(level=6)
    keyspace.say("FT.CREATE first SCHEMA t TAG")
    assert [keyspace.say(line.format(number)) for number in range(count)] == [OK] * count
    assert keyspace.say(line.format(count)).cause.text == refusal
    keyspace.context.tables.feature_level.raise_to(7)
    assert keyspace.say(line.format(count)) == OK


def test_limits_of_indexes_at_level_7_allow_whatever_level_6_did():
    count, name_bytes = indexes.LEVEL_6_INDEXES_MAX, indexes.NAME_BYTES_MAX
    alias_bytes = indexes.LEVEL_6_ALIASES_MAX * (2 * name_bytes + 3)
    most = Usage(
        fields=count * definitions.FIELDS_MAX,
        prefixes=count * definitions.PREFIXES_MAX,
        tokens=indexes.PARSED_BYTES_MAX,
        encoded_bytes=count * (name_bytes + definitions.DEFINITION_BYTES_MAX) + alias_bytes,
    )
    assert all(old <= new for old, new in zip(most, indexes.USAGE_MAX, strict=True))


@pytest.mark.parametrize("limit", Usage._fields)
def test_limit_of_all_indexes_refuses_another_until_one_is_dropped(limit, monkeypatch):
    keyspace = InProcess()
    keyspace.say(create(1))
    used = getattr(keyspace.context.tables.of(IndexTable).usage, limit)
    monkeypatch.setattr(indexes, "USAGE_MAX", indexes.USAGE_MAX._replace(**{limit: used}))
    assert f"together may have at most {used} " in keyspace.say(create(2)).cause.text
    assert (keyspace.say("FT.ALTER i1 SCHEMA ADD $.u TAG") == OK) == (limit == "prefixes")
    assert (keyspace.say("FT.ALIASADD a i1") == OK) == (limit != "encoded_bytes")
    assert [keyspace.say("FT.DROPINDEX i1"), keyspace.say(create(2))] == [OK, OK]


def totals_of(table):
    return table.usage, dict(table.prefix_counts), table.digest


def test_totals_and_overlap_of_indexes_equal_those_computed_from_all_definitions(monkeypatch):
    monkeypatch.setattr(indexes, "OVERLAP_MAX", 4)
    random, keyspace, outcomes = Random(0), InProcess(), set()
    table = keyspace.context.tables.of(IndexTable)
    for step in range(300):
        before, records = copy(table), table.records()
        name = f"i{random.randrange(8)}"
        if name.encode() in table.definitions:
            changes = [f"ALTER {name} SCHEMA ADD $.f{step} TAG", f"ALIASUPDATE a{step % 3} {name}", f"DROPINDEX {name}"]
            assert keyspace.say(f"FT.{random.choice(changes)}") == OK
        else:
            added = [bytes(random.choices(b"ab", k=random.randrange(4))) for _ in range(2)]
            prefixes = added + [prefix for each in table.definitions.values() for prefix in each.prefixes]
            fits = all(sum(map(key.startswith, prefixes)) <= 4 for key in prefixes)
            reply = keyspace.run(b"FT.CREATE", name.encode(), b"PREFIX", 2, *added, *b"ON JSON SCHEMA $.t TAG".split())
            assert (reply == OK) == fits
            outcomes.add(fits)
        # Neither a copy nor a snapshot that has begun sees the change.
        loaded = IndexTable()
        for record in records:
            loaded.load(record)
        assert totals_of(loaded) == totals_of(before)
    assert outcomes == {True, False}
