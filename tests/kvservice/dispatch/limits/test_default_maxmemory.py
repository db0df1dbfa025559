"""The limit that applies while maxmemory is not set: it follows the voters' memory, and evicts nothing."""

from __future__ import annotations

from typing import get_args

import pytest

from kvservice.commands.internal.settings import VOTER_MEMORY
from kvservice.node.memory_budget import default_maxmemory
from kvservice.protocol.reply import OK
from kvservice.settings.config import GB, MB, EvictionPolicy
from kvservice.state_machine.tables.registry import FeatureLevel, StateTables
from kvservice.state_machine.tables.voter_memory import VoterMemoryTable
from replication.core.membership import Configuration
from replication.feature_level import OLDEST_SERVING_LEVEL
from tests.kvservice.fake_node import FakeNode, texts

TINY = 112 * MB
"""A process whose keys get 2 MiB."""
VALUE = "v" * 100_000
OOM = "OOM command not allowed when used memory > 'maxmemory'."


def tick(node: FakeNode) -> None:
    node.duties.run()
    node.run(node.peer(), "PING")


def fill(node: FakeNode, write: str = "SET k{} {} EX 1000") -> list[object]:
    peer = node.peer()
    return [texts(node.run(peer, *write.format(number, VALUE).split(";")))[-1] for number in range(40)]


def shown_limit(node: FakeNode) -> int:
    info, config = node.run(node.peer(), "INFO memory", "CONFIG GET maxmemory")
    assert b"\nmaxmemory:%b\r" % config[b"maxmemory"] in info.text
    return int(config[b"maxmemory"])


def member(reported: dict[str, int], learners: tuple[str, ...] = ()) -> FakeNode:
    """Return the leader of n1, n2 and n3, which has 1 GiB."""
    node = FakeNode(process_memory_max=GB)
    node.machine.tables.of(FeatureLevel).raise_to(OLDEST_SERVING_LEVEL)
    node.this_node.members = node.this_node.members._replace(memory_limit_of=lambda name: reported.get(name, 0))
    node.members.configuration_changed(Configuration(("n1", "n2", "n3"), learners=learners), 0)
    tick(node)
    return node


@pytest.mark.parametrize(("memory", "limit"), [(16 * GB, 8 * GB), (256 * MB, 128 * MB), (TINY, 2 * MB), (MB, MB)])
def test_default_limit_is_half_of_the_memory_and_leaves_room_for_the_program(memory: int, limit: int) -> None:
    assert default_maxmemory(memory) == limit


@pytest.mark.parametrize("policy", get_args(EvictionPolicy))
def test_default_limit_refuses_writes_and_evicts_nothing_under_any_policy(policy: str) -> None:
    node = FakeNode(process_memory_max=TINY, maxmemory_policy=policy)
    replies = fill(node)
    tick(node)
    assert set(replies) == {"OK", OOM}
    assert node.machine.databases[0].key_count == replies.count("OK")
    assert node.run(node.peer(), "DEL k0 k1 k2") == [3]
    assert node.run(node.peer(), f"SET again {VALUE}") == [OK]


@pytest.mark.parametrize("write", ["RPUSH l{} {}", "MULTI;SET k{} {};EXEC"])
def test_default_limit_holds_for_collections_and_transactions(write: str) -> None:
    node = FakeNode(process_memory_max=TINY)
    fill(node, write)
    assert 15 < node.machine.databases[0].key_count < 25


def test_explicit_zero_means_no_limit_until_it_is_removed() -> None:
    assert set(fill(FakeNode(process_memory_max=TINY, maxmemory=0))) == {"OK"}
    node = FakeNode(process_memory_max=TINY)
    assert shown_limit(node) == 2 * MB
    assert node.run(node.peer(), "CONFIG SET maxmemory 0") == [OK]
    assert (set(fill(node)), shown_limit(node)) == ({"OK"}, 0)
    node.connections.submit(node.peer(), [[b"CONFIG", b"SET", b"maxmemory", b""]], None)
    tick(node)
    assert (set(fill(node)), shown_limit(node)) == ({OOM}, 2 * MB)


def test_writes_are_checked_once_the_room_is_no_longer_ample() -> None:
    node = FakeNode(process_memory_max=2 * GB + 4 * MB)
    node.this_node.budget.system_bytes = 4 * GB
    tick(node)
    node.this_node.config_changed(frozenset())
    assert not node.replica.status.is_room_limited
    fill(node)
    tick(node)
    assert node.replica.status.maxmemory == GB + 2 * MB


def test_smallest_voter_limits_a_larger_leader_and_is_logged() -> None:
    node = member({"n2": 2 * GB, "n3": TINY})
    assert OOM in fill(node)
    tick(node)
    assert sum(VOTER_MEMORY in payload for payload in node.payloads()) == 1


def test_learner_counts_only_once_it_votes() -> None:
    node = member({"n4": 400 * MB}, learners=("n4",))
    assert shown_limit(node) == 512 * MB
    node.members.configuration_changed(Configuration(("n1", "n2", "n3", "n4")), 0)
    tick(node)
    assert shown_limit(node) == 200 * MB


def test_voter_without_a_report_counts_with_its_limit_from_the_snapshot_until_it_reports_or_leaves() -> None:
    loaded = StateTables()
    for code, records in member({"n2": 600 * MB, "n3": 400 * MB}).machine.tables.records():
        for record in records:
            loaded.load(code, record)
    reported: dict[str, int] = {}
    node = member(reported)
    node.machine.tables.of(VoterMemoryTable).take(loaded.of(VoterMemoryTable))
    tick(node)
    assert shown_limit(node) == 200 * MB
    reported["n3"] = 500 * MB
    tick(node)
    assert shown_limit(node) == 250 * MB
    node.members.configuration_changed(Configuration(("n1", "n2")), 0)
    tick(node)
    assert shown_limit(node) == 300 * MB


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_shard_at_its_default_limit_offers_no_room_to_a_move(policy: str) -> None:
    node = FakeNode(process_memory_max=TINY, maxmemory_policy=policy)
    fill(node)
    replies: list = []
    node.replica.client.ask(0, [[b"REDAN.SHARD.NODE"]], replies.extend)
    node.turn()
    assert replies[0][2] <= 0
