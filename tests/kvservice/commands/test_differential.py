"""Redan and a real redis-server receive the same data commands and must return the same replies.

Hypothesis generates the command sequences (``strategies``). ``comparison`` defines what is compared and may differ.
"""

from __future__ import annotations

import os
import time
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.table import Plane
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.sizes import examples
from tests.kvservice.commands.comparison import Comparison, alike
from tests.kvservice.commands.geo_calls import PLACES
from tests.kvservice.commands.group_calls import GROUPS
from tests.kvservice.commands.hash_and_set_calls import HASHES, SETS
from tests.kvservice.commands.hyperloglog_calls import HYPERLOGLOGS
from tests.kvservice.commands.list_calls import LISTS
from tests.kvservice.commands.sorted_set_calls import SORTED_SETS
from tests.kvservice.commands.strategies import ARGUMENTS, BITS, EVERY_COMMAND, GENERIC, STRINGS, conversations
from tests.kvservice.commands.stream_calls import STREAMS

CONVERSATIONS = {
    "strings": 300, "bits": 240, "generic": 240, "lists": 300, "hashes": 240, "sets": 300, "sorted_sets": 170,
    "streams": 240, "groups": 300, "places": 240, "hyperloglogs": 40, "all": 300,
}  # fmt: skip
"""How many conversations a family gets: about three seconds each on one core."""
TIMES = int(os.environ.get("TEST_CONVERSATIONS", "1"))
"""A multiplier for the number of conversations. The nightly run sets it higher."""


def _together(arguments: dict[str, Any]) -> dict[str, Any]:
    """Leave out XSETID. Redis 7.2 rejects it after an XDEL where 7.0 does not, and all later replies would differ."""
    return {name: of_it for name, of_it in arguments.items() if name != "xsetid"}


FAMILIES = {
    "strings": STRINGS,
    "bits": BITS,
    "generic": GENERIC | {"set": STRINGS["set"]},
    "lists": LISTS | GENERIC,
    "hashes": HASHES | GENERIC,
    "sets": SETS | GENERIC,
    "sorted_sets": SORTED_SETS | GENERIC | {"sadd": SETS["sadd"]},
    "streams": _together(STREAMS | GENERIC),
    "groups": _together(GROUPS | GENERIC),
    "places": PLACES | GENERIC | {"zrange": SORTED_SETS["zrange"]},
    "hyperloglogs": HYPERLOGLOGS | GENERIC | {"get": STRINGS["get"]},
    "all": _together(ARGUMENTS),
}
KINDS = {
    name: (name,) for name in ("lists", "hashes", "sets", "sorted_sets", "streams", "groups", "places", "hyperloglogs")
}
"""The kinds of values that a family stores, if they are not only strings."""
KIND_OF = {
    command: KINDS[kind]
    for kind in ("lists", "sorted_sets", "streams", "groups", "places", "hyperloglogs")
    for command in FAMILIES[kind]
    if command not in GENERIC
}


@pytest.fixture
def comparison(oracle: Oracle) -> Comparison:
    ours = InProcess()

    def prepare() -> None:
        ours.flush()
        ours.set_now(int(time.time() * 1000))

    return Comparison(ours, oracle, prepare)


@pytest.mark.slow
@pytest.mark.parametrize("family", sorted(FAMILIES))
def test_random_command_sequences_return_same_replies_as_redis(comparison: Comparison, family: str) -> None:
    @settings(
        max_examples=examples(CONVERSATIONS[family] * TIMES), print_blob=True, suppress_health_check=list(HealthCheck)
    )
    @given(conversations(FAMILIES[family], kinds=KINDS.get(family, ("strings",))))
    def hold(conversation: list[list[bytes]]) -> None:
        comparison.check(conversation)

    hold()


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(ARGUMENTS))
def test_each_data_command_returns_same_replies_as_redis(comparison: Comparison, name: str) -> None:
    @settings(max_examples=examples(15), print_blob=True, suppress_health_check=list(HealthCheck))
    @given(conversations([name], kinds=KIND_OF.get(name, ("strings",))))
    def hold(conversation: list[list[bytes]]) -> None:
        comparison.check(conversation)

    hold()


ELSEWHERE = {"scripting", "pubsub"}
"""These conversations have no Lua for scripts, and no clients that block or subscribe."""
SLOW = {"pfselftest"}
"""Redis needs a second for this command."""


def test_every_data_command_has_a_hypothesis_strategy() -> None:
    specs = [spec for spec in TABLE.specs if spec.plane is Plane.DATA and spec.group not in ELSEWHERE]
    named = {spec.name for spec in specs if "blocking" not in spec.flags or spec.name in ARGUMENTS}
    assert named == set(EVERY_COMMAND) | SLOW


@pytest.mark.nightly
def test_reply_comparison_with_redis_detects_injected_difference(oracle: Oracle) -> None:
    """This tests the comparison itself, with replies and error texts that differ from those of Redis."""
    for hidden, said in (
        ([b"GET", b"a"], b"$1\r\n1\r\n"),
        ([b"INCR", b"a"], b"-ERR value is not an integer\r\n"),
        ([b"TTL", b"a"], b":100\r\n"),
        ([b"KEYS", b"*"], b"*1\r\n$1\r\nb\r\n"),
        ([b"BITCOUNT", b"a", b"0"], b":0\r\n"),
    ):
        theirs = oracle.send([[b"FLUSHALL"], [b"SET", b"a", b"text"], hidden])[2]
        assert not alike(hidden, said, theirs), (hidden, theirs)
