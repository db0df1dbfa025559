"""Commands come from clients as lists, and from the log as tuples where many are alike: both do the same."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp3
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.commands.strategies import EVERY_COMMAND, stores, whole_pool_of
from tests.kvservice.fake_node import START_MS, FakeNode

CALLS = sized(20, 40)
STORES = 25


def outcome(name: str, make: type) -> tuple[bytes, int]:
    """Run some calls of a command on some values; return what was answered, and a digest of what is left."""
    machine = FakeNode().machine
    machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    rng = Random(name)
    commands = rng.sample(stores(), STORES) + rng.sample(whole_pool_of(name), CALLS)
    replies = []
    for index, command in enumerate(commands, 1):
        try:
            spec = TABLE.spec_for(command)
        except RequestError:
            continue  # the log has none of these
        machine.begin_entry(index, 1, START_MS, b"")
        replies += machine.execute(0, spec, [make(command)])
        machine.end_entry()
    return encode_resp3(replies), machine.digests.value


@pytest.mark.slow
@pytest.mark.parametrize("name", EVERY_COMMAND)
def test_every_command_behaves_the_same_with_tuple_and_list_arguments(name: str) -> None:
    assert outcome(name, tuple) == outcome(name, list)
