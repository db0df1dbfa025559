"""The newer string commands under the limits of a node, and repeated with a request id."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.request_ids import GROWING
from kvservice.protocol.encoding import encode_resp3
from kvservice.state_machine.tables.registry import FeatureLevel
from tests.kvservice.dispatch.scripts.test_scripts_in_use import run
from tests.kvservice.fake_node import FakeNode, texts


def node_with(**settings: object) -> FakeNode:
    node = FakeNode(**settings)
    node.machine.tables.of(FeatureLevel).raise_to(3)
    return node


def test_key_size_limit_applies_to_msetex_keys_but_not_values() -> None:
    long = "x" * 101
    replies = run(node_with(key_bytes_max=100), f"MSETEX 2 a {long} b 2", f"MSETEX 2 c 1 {long} 2", "EXISTS c")
    assert texts(replies) == [1, "ERR key is 101 bytes long, allowed are 0..100 (key-bytes-max)", 0]


@pytest.mark.parametrize("release", ["DELEX lock IFEQ me", "DELIFEQ lock me"])
def test_node_over_maxmemory_rejects_conditional_writes_but_allows_conditional_deletes(release: str) -> None:
    node = node_with()
    run(node, "SET lock me")
    run(node, "CONFIG SET maxmemory 1")
    refused = texts(run(node, "SET lock you IFEQ me", "MSETEX 1 a 1", "INCREX n"))
    assert [text.split()[0] for text in refused] == ["OOM"] * 3
    assert run(node, release) == [1]


def test_increx_retried_with_same_idempotency_key_returns_exactly_the_same_number() -> None:
    node = node_with()
    peer = node.peer()
    peer.is_trusted = True
    for _ in range(2):
        replies = node.run(peer, f"{GROWING.decode()} request INCREX n BYFLOAT 9007199254740993")
        assert encode_resp3(replies) == b"*2\r\n,9007199254740993\r\n,9007199254740993\r\n"


def test_increx_counts_as_one_key_change_even_if_it_also_sets_ttl() -> None:
    node = node_with()
    run(node, "INCREX n EX 100", "INCREX n PERSIST", "INCREX n")
    assert node.machine.key_changes == 3
