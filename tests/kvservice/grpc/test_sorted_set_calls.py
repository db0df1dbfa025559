"""The calls of KVService about sorted sets, over real gRPC."""

from __future__ import annotations

from collections.abc import AsyncIterator
from math import inf, nan

import pytest
import pytest_asyncio

from redan.kv.v1 import kv_pb2
from redan.kv.v1.kv_pb2 import RankRange, ScoreRange, TextRange
from tests.kvservice.grpc.local_node import Client, failure_of, serving

Scores = dict[bytes, float]
ALL: Scores = {b"a": -inf, b"b": 0.1, b"c": 2.0, b"d": 2.0, b"e": 1e300}


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    async with serving() as (_node, running):
        yield running


async def add(client: Client, key: bytes, scores: Scores, **more: object) -> int:
    entries = [kv_pb2.ScoredMember(member=member, score=score) for member, score in scores.items()]
    request = kv_pb2.SortedSetAddRequest(key=key, entries=entries, **more)  # type: ignore[arg-type]
    return (await client.kv.SortedSetAdd(request)).changed


async def in_order(client: Client, key: bytes, **more: object) -> list[tuple[bytes, float]]:
    request = kv_pb2.SortedSetRangeRequest(key=key, **more)  # type: ignore[arg-type]
    return [(entry.member, entry.score) for entry in (await client.kv.SortedSetRange(request)).entries]


async def names(client: Client, key: bytes, **more: object) -> str:
    return b"".join(member for member, _score in await in_order(client, key, **more)).decode()


async def test_grpc_sorted_set_returns_scores_and_ranks_of_members(client: Client) -> None:
    assert await add(client, b"z", ALL) == 5
    assert await in_order(client, b"z") == [*ALL.items()]
    asked = kv_pb2.SortedSetScoreRequest(key=b"z", members=[b"b", b"none"])
    lookups = (await client.kv.SortedSetScore(asked)).lookups
    assert [lookup.score if lookup.HasField("score") else None for lookup in lookups] == [0.1, None]
    for member, reverse, rank in ((b"a", False, 0), (b"a", True, 4), (b"none", False, None)):
        answer = await client.kv.SortedSetRank(kv_pb2.SortedSetRankRequest(key=b"z", member=member, reverse=reverse))
        assert (answer.rank if answer.HasField("rank") else None) == rank


@pytest.mark.parametrize(
    ("condition", "changed", "after"),
    [
        (kv_pb2.SCORE_CONDITION_UNSPECIFIED, 3, {b"low": 5, b"high": 5, b"new": 5}),
        (kv_pb2.SCORE_CONDITION_IF_ABSENT, 1, {b"low": 1, b"high": 9, b"new": 5}),
        (kv_pb2.SCORE_CONDITION_IF_PRESENT, 2, {b"low": 5, b"high": 5}),
        (kv_pb2.SCORE_CONDITION_IF_GREATER, 2, {b"low": 5, b"high": 9, b"new": 5}),
        (kv_pb2.SCORE_CONDITION_IF_LESS, 2, {b"low": 1, b"high": 5, b"new": 5}),
    ],
)
async def test_grpc_sorted_set_add_honors_score_condition(
    client: Client, condition: kv_pb2.ScoreCondition, changed: int, after: Scores
) -> None:
    await add(client, b"z", {b"low": 1, b"high": 9})
    assert await add(client, b"z", {b"low": 5, b"high": 5, b"new": 5}, condition=condition) == changed
    assert dict(await in_order(client, b"z")) == after


async def test_grpc_sorted_set_increment_is_applied_once_per_idempotency_key(client: Client) -> None:
    request = kv_pb2.SortedSetIncrementRequest(key=b"z", member=b"a", delta=0.5, request_id="one")
    assert [(await client.kv.SortedSetIncrement(request)).score for _ in range(2)] == [0.5, 0.5]
    plain = kv_pb2.SortedSetIncrementRequest(key=b"z", member=b"a")
    assert (await client.kv.SortedSetIncrement(plain)).score == 1.5


@pytest.mark.parametrize(
    ("asked", "found"),
    [
        ({}, "abcde"),
        ({"reverse": True}, "edcba"),
        ({"limit": 2}, "ab"),
        ({"limit": 2, "offset": 2}, "cd"),
        ({"offset": 3}, "de"),
        ({"rank": RankRange(start=1, stop=2)}, "bc"),
        ({"rank": RankRange(start=-2)}, "de"),
        ({"rank": RankRange(start=0, stop=1), "reverse": True}, "ed"),
        ({"score": ScoreRange()}, "abcde"),
        ({"score": ScoreRange(min=0.1, max=2)}, "bcd"),
        ({"score": ScoreRange(min=0.1, max=2, min_excluded=True)}, "cd"),
        ({"score": ScoreRange(min=0.1, max=2, max_excluded=True)}, "b"),
        ({"score": ScoreRange(min=0), "reverse": True, "limit": 2, "offset": 1}, "dc"),
        ({"score": ScoreRange(max=2), "limit": 3}, "abc"),
    ],
)
async def test_grpc_sorted_set_range_selects_by_rank_or_score(
    client: Client, asked: dict[str, object], found: str
) -> None:
    await add(client, b"z", ALL)
    assert await names(client, b"z", **asked) == found


@pytest.mark.parametrize(
    ("asked", "found"),
    [
        ({"text": TextRange()}, "abcde"),
        ({"text": TextRange(min=b"b", max=b"d")}, "bcd"),
        ({"text": TextRange(min=b"b", max=b"d", min_excluded=True, max_excluded=True)}, "c"),
        ({"text": TextRange(min=b"b"), "reverse": True, "limit": 2}, "ed"),
    ],
)
async def test_grpc_sorted_set_range_and_count_support_lexicographic_bounds(
    client: Client, asked: dict[str, object], found: str
) -> None:
    await add(client, b"z", dict.fromkeys(ALL, 0.0))
    assert await names(client, b"z", **asked) == found
    counted = kv_pb2.SortedSetCountRequest(key=b"z", text=asked["text"])  # type: ignore[arg-type]
    assert (await client.kv.SortedSetCount(counted)).count == len(found) + (2 if "limit" in asked else 0)


async def test_grpc_sorted_set_count_counts_all_members_or_score_range(client: Client) -> None:
    await add(client, b"z", ALL)
    assert (await client.kv.SortedSetCount(kv_pb2.SortedSetCountRequest(key=b"z"))).count == 5
    asked = kv_pb2.SortedSetCountRequest(key=b"z", score=ScoreRange(min=2))
    assert (await client.kv.SortedSetCount(asked)).count == 3


@pytest.mark.parametrize(
    ("asked", "left"),
    [
        ({"members": [b"a", b"none"]}, "bcde"),
        ({"rank": RankRange(start=-2)}, "abc"),
        ({"score": ScoreRange(max=2, max_excluded=True)}, "cde"),
    ],
)
async def test_grpc_sorted_set_remove_deletes_by_member_rank_or_score(
    client: Client, asked: dict[str, object], left: str
) -> None:
    await add(client, b"z", ALL)
    request = kv_pb2.SortedSetRemoveRequest(key=b"z", **asked)  # type: ignore[arg-type]
    assert (await client.kv.SortedSetRemove(request)).removed == 5 - len(left)
    assert await names(client, b"z") == left


async def test_grpc_sorted_set_pop_returns_lowest_or_highest_scores(client: Client) -> None:
    await add(client, b"z", ALL)
    popped = await client.kv.SortedSetPop(kv_pb2.SortedSetPopRequest(keys=[b"none", b"z"], count=2))
    assert popped.key == b"z"
    assert [(entry.member, entry.score) for entry in popped.entries] == [(b"a", -inf), (b"b", 0.1)]
    popped = await client.kv.SortedSetPop(kv_pb2.SortedSetPopRequest(keys=[b"z"], highest=True))
    assert [entry.member for entry in popped.entries] == [b"e"]
    assert not (await client.kv.SortedSetPop(kv_pb2.SortedSetPopRequest(keys=[b"none"]))).HasField("key")


async def test_grpc_sorted_set_calls_name_the_invalid_field(client: Client) -> None:
    assert "entries" in (await failure_of(add(client, b"z", {}))).fields
    assert "entries[1].score" in (await failure_of(add(client, b"z", {b"a": 1, b"b": nan}))).fields
    assert "limit" in (await failure_of(in_order(client, b"z", rank=RankRange(), limit=1))).fields
    both = kv_pb2.SortedSetRemoveRequest(key=b"z", members=[b"a"], rank=RankRange())
    assert "members" in (await failure_of(client.kv.SortedSetRemove(both))).fields
