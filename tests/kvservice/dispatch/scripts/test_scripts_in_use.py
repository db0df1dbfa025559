"""A script cached by EVAL stays cached while it is in use, and its use rarely needs a log entry."""

from __future__ import annotations

import pytest

from kvservice.protocol.reply import Reply
from kvservice.state_machine.behaviour_levels import SCRIPTS_ARE_ORDERED_BY_USE
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.state_machine.tables.scripts import PASSING_MAX, RECENT_MAX, script_digest
from tests.kvservice.fake_node import FakeNode, texts

SOURCE = "return'used'"
DIGEST = script_digest(SOURCE.encode()).decode()
NOSCRIPT = "NOSCRIPT No matching script. Please use EVAL."


def node_at(level: int) -> FakeNode:
    node = FakeNode()
    node.machine.tables.of(FeatureLevel).raise_to(level)
    return node


def run(node: FakeNode, *lines: str) -> list[Reply]:
    """Send commands as one pipeline, and return their replies."""
    peer = node.peer()
    node.send(peer, *lines)
    while len(peer.replies) < len(lines):
        assert node.soon or node.driver.queued or node.driver.reads, "nothing is left that could answer"
        while node.soon:
            node.soon.popleft()()
        node.commit()
        node.end_round()
    return peer.taken()


def others(start: int, count: int) -> list[str]:
    return [f"EVAL return({number}) 0" for number in range(start, start + count)]


@pytest.mark.parametrize("use", [f"EVALSHA {DIGEST} 0", f"EVALSHA_RO {DIGEST.upper()} 0", f"EVAL {SOURCE} 0"])
def test_script_in_use_stays_cached_while_many_new_scripts_are_evaluated(use: str) -> None:
    node = node_at(SCRIPTS_ARE_ORDERED_BY_USE)
    lines = [line for start in range(0, 650, 50) for line in (use, *others(start, 50), f"SCRIPT EXISTS {DIGEST}")]
    replies = run(node, f"EVAL {SOURCE} 0", *lines)
    assert replies[1::52] == [b"used"] * 13
    assert replies[52::52] == [[1]] * 13


@pytest.mark.parametrize("before", [RECENT_MAX - 1, RECENT_MAX])
def test_unused_script_stays_cached_as_long_as_in_redis_and_is_then_evicted(before: int) -> None:
    node = node_at(SCRIPTS_ARE_ORDERED_BY_USE)
    run(node, f"EVAL {SOURCE} 0", *others(0, before), f"EVALSHA {DIGEST} 0", *others(1000, PASSING_MAX))
    assert run(node, f"SCRIPT EXISTS {DIGEST}") == [[1]]
    run(node, *others(2000, RECENT_MAX))
    assert texts(run(node, f"EVALSHA {DIGEST} 0")) == [NOSCRIPT]


def test_reusing_cached_scripts_creates_no_log_entries() -> None:
    node = node_at(SCRIPTS_ARE_ORDERED_BY_USE)
    many = others(0, 3 * RECENT_MAX)
    for _ in range(3):
        run(node, *many)
    entries = len(node.driver.log)
    run(node, *many)
    assert len(node.driver.log) == entries


def test_frequently_used_script_is_only_rarely_written_to_raft_log_again() -> None:
    node = node_at(SCRIPTS_ARE_ORDERED_BY_USE)
    run(node, f"EVAL {SOURCE} 0", *(line for new in others(0, 250) for line in (new, f"EVALSHA {DIGEST} 0")))
    assert b"".join(node.payloads()).count(SOURCE.encode()) == 3


def test_log_of_level_2_evicts_the_oldest_script_even_if_it_is_logged_again() -> None:
    node = node_at(SCRIPTS_ARE_ORDERED_BY_USE - 1)
    keep_again = [b"REDAN.SCRIPT.KEEP", b"passing", SOURCE.encode()]
    run(node, f"EVAL {SOURCE} 0", *others(0, PASSING_MAX - 1), f"EVALSHA {DIGEST} 0")
    # Released leaders log a script twice if two calls of one batch bring it.
    node.replica.client.ask(0, [keep_again], lambda _replies: None)
    assert texts(run(node, *others(1000, 1), f"EVALSHA {DIGEST} 0")) == [1000, NOSCRIPT]
