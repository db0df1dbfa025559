"""Members picked at random: fair, and the same on every node."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import combinations

import pytest

from kvservice.commands.base.random_members import picked, positions
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.structures import Set
from tests.harness.inprocess import InProcess

ROUNDS = 20_000


def members_of(size: int) -> Set:
    members = Set()
    members.extend([b"%d" % number for number in range(size)])
    return members


def chi_square(seen: Iterable[object], kinds: Sequence[object]) -> float:
    """Return how far counts are from all being the same."""
    counts = Counter(seen)
    assert set(counts) <= set(kinds)
    expected = counts.total() / len(kinds)
    return sum((counts[kind] - expected) ** 2 / expected for kind in kinds)


def test_random_member_subsets_are_uniformly_distributed() -> None:
    rng = random.Random(7)
    choices = list(combinations(range(6), 3))
    seen = [tuple(sorted(positions(rng, 6, 3))) for _ in range(ROUNDS)]
    assert chi_square(seen, choices) < 43.8  # 19 degrees of freedom: one seed in a thousand is above.


@pytest.mark.parametrize("count", [1, -1, -5])
def test_random_members_are_uniformly_distributed(count: int) -> None:
    rng, members = random.Random(7), members_of(20)
    seen = [name for _ in range(ROUNDS) for name in picked(rng, members, count)]
    assert chi_square(seen, members.items()) < 43.8


@pytest.mark.parametrize("size", [1, 2, 17, 1000])
def test_random_members_are_distinct_for_positive_count_and_repeat_for_negative(size: int) -> None:
    rng, members = random.Random(7), members_of(size)
    for count in (0, 1, size // 2, size - 1, size, size + 1):
        names = picked(rng, members, count)
        assert len(names) == len(set(names)) == min(count, size)
    assert len(picked(rng, members, -3 * size)) == 3 * size


def test_srandmember_and_hrandfield_reject_huge_negative_count(ours: InProcess) -> None:
    ours.say("SADD s a")
    ours.say("HSET h a 1")
    for line in ("SRANDMEMBER s -9223372036854775807", "HRANDFIELD h -9223372036854775807", "SRANDMEMBER s -1048577"):
        reply = ours.say(line)
        assert isinstance(reply, ErrorReply), line
        assert reply.text == b"ERR value is out of range"


@pytest.mark.parametrize("line", ["SPOP s", "SPOP s 1", "SPOP s 7", "SPOP s 39", "SPOP s 40", "SPOP s 99"])
def test_replicated_spop_removes_same_members_on_every_node(line: str) -> None:
    def filled() -> InProcess:
        node = InProcess()
        node.run(b"SADD", b"s", *(b"%d" % number for number in range(40)))
        return node

    first, second, third = filled(), filled(), filled()
    popped = first.say(line)
    effect = first.context.effect
    assert effect is not None
    spec = TABLE.find_any(effect[0])
    assert spec is not None
    spec.run(second.context, effect)
    assert popped == third.say(line)
    left: Callable[[InProcess], Reply] = lambda node: node.say("SMEMBERS s")  # noqa: E731
    assert left(first) == left(second) == left(third)
