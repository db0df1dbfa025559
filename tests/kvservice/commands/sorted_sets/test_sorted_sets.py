"""Sorted set tests that the command scripts do not cover: RESP3, large sets, random members and ZSCAN with changes."""

from __future__ import annotations

import random
from bisect import bisect_left, bisect_right

import pytest

from kvservice.protocol.encoding import encode_resp3
from kvservice.protocol.reply import Reply
from tests.harness.inprocess import InProcess

MEMBERS = 700
"""More than one node of the tree has, and more than the small encoding."""


def filled(ours: InProcess, key: bytes = b"z") -> list[tuple[float, bytes]]:
    """Store many members, some with equal scores, and return them in order."""
    rng = random.Random(7)
    pairs = [(float(rng.randrange(200)), b"m%d" % number) for number in range(MEMBERS)]
    assert ours.run(b"ZADD", key, *[text for score, member in pairs for text in (b"%d" % score, member)]) == MEMBERS
    return sorted(pairs)


@pytest.mark.parametrize(
    ("line", "resp3"),
    [
        ("ZSCORE z a", b",1\r\n"),
        ("ZINCRBY z 0.5 a", b",1.5\r\n"),
        ("ZMSCORE z a none", b"*2\r\n,1\r\n_\r\n"),
        ("ZRANGE z 0 0 WITHSCORES", b"*1\r\n*2\r\n$1\r\na\r\n,1\r\n"),
        ("ZUNION 1 z WITHSCORES", b"*2\r\n*2\r\n$1\r\na\r\n,1\r\n*2\r\n$1\r\nb\r\n,2\r\n"),
        ("ZRANDMEMBER z 1 WITHSCORES", b"*1\r\n*2\r\n$1\r\n"),
        ("ZRANK z b WITHSCORE", b"*2\r\n:1\r\n,2\r\n"),
        ("ZPOPMIN z", b"*2\r\n$1\r\na\r\n,1\r\n"),
        ("ZPOPMIN z 1", b"*1\r\n*2\r\n$1\r\na\r\n,1\r\n"),
        ("ZMPOP 1 z MAX", b"*2\r\n$1\r\nz\r\n*1\r\n*2\r\n$1\r\nb\r\n,2\r\n"),
        ("ZSCAN z 0", b"*2\r\n$1\r\n0\r\n*4\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$1\r\n2\r\n"),
    ],
)
def test_sorted_set_commands_return_doubles_and_pairs_in_resp3(ours: InProcess, line: str, resp3: bytes) -> None:
    ours.say("ZADD z 1 a 2 b")
    assert encode_resp3([ours.say(line)]).startswith(resp3)


def test_ranges_and_ranks_of_large_sorted_set_match_sorted_list(ours: InProcess) -> None:
    pairs = filled(ours)
    scores = [score for score, _member in pairs]
    members = [member for _score, member in pairs]
    for low, high in ((0, 0), (3, 17), (50, 199), (198, 500), (-5, 2), (9, 8)):
        first, end = bisect_left(scores, low), bisect_right(scores, high)
        assert ours.run(b"ZCOUNT", b"z", low, high) == max(0, end - first)
        assert ours.run(b"ZRANGE", b"z", low, high, b"BYSCORE") == members[first:end]
        assert ours.run(b"ZREVRANGEBYSCORE", b"z", high, low, b"LIMIT", 2, 5) == members[first:end][::-1][2:7]
        assert ours.run(b"ZRANGE", b"z", low, high) == (members[low : high + 1] if low >= 0 else [])
    for rank in (0, 1, 127, 128, 129, MEMBERS - 1):
        assert ours.run(b"ZRANK", b"z", members[rank]) == rank
        assert ours.run(b"ZREVRANK", b"z", members[rank]) == MEMBERS - 1 - rank


@pytest.mark.parametrize("form", ["small", "large"])
def test_zremrangebyrank_removes_exactly_the_given_range(ours: InProcess, form: str) -> None:
    members = [member for _score, member in filled(ours)]
    if form == "small":
        ours.run(b"ZREMRANGEBYRANK", b"z", 12, -1)
        members = members[:12]
    assert ours.run(b"ZREMRANGEBYRANK", b"z", 3, -5) == len(members) - 7
    assert ours.run(b"ZRANGE", b"z", 0, -1) == members[:3] + members[-4:]


def test_zpopmin_and_zpopmax_return_members_in_score_order(ours: InProcess) -> None:
    pairs = filled(ours)
    lowest = [part for score, member in pairs[:300] for part in (member, score)]
    highest = [part for score, member in pairs[:-300:-1] for part in (member, score)]
    assert ours.run(b"ZPOPMIN", b"z", 300) == lowest
    assert ours.run(b"ZPOPMAX", b"z", 299) == highest
    assert ours.run(b"ZCARD", b"z") == MEMBERS - 599


def test_negative_zero_score_is_preserved_only_in_large_sorted_sets(ours: InProcess) -> None:
    filled(ours, b"large")
    for key, text in ((b"large", b"-0"), (b"small", b"0")):
        ours.run(b"ZADD", key, b"-0", b"new")
        assert encode_resp3([ours.run(b"ZSCORE", key, b"new")]) == b",%b\r\n" % text


def walked(ours: InProcess, cursor: bytes, count: int = 10) -> tuple[bytes, list[Reply]]:
    reply = ours.run(b"ZSCAN", b"z", cursor, b"COUNT", count)
    assert isinstance(reply, list)
    following, texts = reply
    assert isinstance(following, bytes)
    assert isinstance(texts, list)
    return following, texts[::2]


def test_zscan_returns_every_member_that_exists_throughout_when_zunionstore_replaces_key(ours: InProcess) -> None:
    members = {member for _score, member in filled(ours)}
    rng = random.Random(1)
    cursor, seen = walked(ours, b"0")
    while cursor != b"0":
        gone = rng.sample(sorted(members), 5)
        members -= set(gone)
        ours.run(b"ZREM", b"z", *gone)
        ours.run(b"ZADD", b"other", rng.randrange(100), b"new%d" % rng.randrange(1000))
        ours.run(b"ZUNIONSTORE", b"z", 2, b"z", b"other", b"WEIGHTS", -1, 1)
        cursor, more = walked(ours, cursor)
        seen += more
    assert members <= set(seen)


def test_zrandmember_returns_distinct_members_and_can_return_every_member(ours: InProcess) -> None:
    filled(ours)
    seen: set[Reply] = set()
    for count in (1, 5, 100, 500):
        reply = ours.run(b"ZRANDMEMBER", b"z", count)
        assert isinstance(reply, list)
        assert len(set(reply)) == len(reply) == count
    for _ in range(40):
        reply = ours.run(b"ZRANDMEMBER", b"z", -200)
        assert isinstance(reply, list)
        seen.update(reply)
    assert len(seen) == MEMBERS
