"""The lists of the commands that return stored data agree with what the commands answer."""

from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol import returned_data
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.returned_data import has_short_replies, returns_data
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.declared_keys import SPECS, calls_of, stores_before

LISTS = (
    "ONE_VALUE",
    "ONE_VALUE_WITHOUT_COUNT",
    "WRITES_WITH_MANY_VALUES",
    "WRITES_THAT_MAY_STORE",
    "READS_WITHOUT_DATA",
)
LONG = b"v" * 5000
LONG_VALUES = [
    [b"SET", LONG], [b"RPUSH", LONG], [b"SADD", LONG], [b"ZADD", b"1", LONG], [b"HSET", b"a", LONG],
    [b"XADD", b"*", b"a", LONG], [b"JSON.SET", b"$", b'["%b"]' % LONG],
]  # fmt: skip


def test_every_listed_name_is_a_command():
    listed = set().union(*(getattr(returned_data, name) for name in LISTS))
    assert listed <= {spec.name for spec in TABLE.with_subcommands()}


@pytest.mark.parametrize("spec", [spec for spec in SPECS if not spec.is_script], ids=lambda spec: spec.name)
def test_command_that_is_said_to_return_no_data_has_a_short_reply_on_long_values(spec):
    node, rng = InProcess(), Random(spec.name)
    for call in [call for call in calls_of(spec)[:4] if not returns_data(spec, call)]:
        for name, *words in LONG_VALUES:
            node.flush()
            for key in {write[1] for write in stores_before(spec, rng)}:
                node.run(name, key, *words)
            assert size_of(node.run(*call)) < len(LONG), call


@pytest.mark.parametrize(
    ("lines", "key_bytes", "is_short"),
    [
        ("INCR a; EXPIRE a 1; LLEN b", None, True),
        ("GET a; DEL a", None, True),
        ("GET a; GET b; DEL a", None, False),
        ("GET a; GET b; DEL a", 1000, True),
        ("LRANGE a 0 -1; DEL a", 1000, True),
        ("LRANGE a 0 -1; DEL a", 10_000_000, False),
        ("LPOP a 2", None, False),
        ("KEYS *; DEL a", 0, False),
        ("RENAME large a; LRANGE a 0 -1", 0, False),
        ("SETRANGE a 10000000 x; GET a", 0, False),
        ("SELECT 1; LRANGE a 0 -1; DEL a", 0, False),
    ],
)
def test_replies_are_known_to_fit_only_for_one_value_or_for_small_keys_that_stay_small(lines, key_bytes, is_short):
    commands = [line.encode().split() for line in lines.split(";")]
    size_at = None if key_bytes is None else lambda _key: key_bytes
    assert has_short_replies([*map(TABLE.spec_for, commands)], commands, size_at) == is_short
