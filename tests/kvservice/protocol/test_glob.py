"""Glob patterns match the same names as in Redis, and no pattern makes matching slow."""

from __future__ import annotations

import sys

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvservice.protocol import glob
from kvservice.protocol.glob import matcher
from kvservice.protocol.name_indexes import PatternIndex
from tests.harness.oracle import Oracle
from tests.harness.resp2 import encode_reply
from tests.harness.sizes import examples
from tests.harness.work import steps_of

ALPHABET = b"ab-]^\\\n"


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        (b"h?llo", b"hallo", b"hllo"),
        (b"h*llo", b"heeeello", b"hell"),
        (b"h[ae]llo", b"hello", b"hillo"),
        (b"h[^e]llo", b"hbllo", b"hello"),
        (b"h[a-b]llo", b"hbllo", b"hcllo"),
        (b"h[b-a]llo", b"hallo", b"hcllo"),
        (b"a\\*", b"a*", b"ab"),
        (b"[a\\]]", b"]", b"\\"),
        (b"[ab", b"b", b"["),
        (b"a\\", b"a\\", b"a"),
        (b"[a-]", b"`", b"-"),
        (b"*ab*", b"\nab\n", b"a-b"),
    ],
)
def test_glob_pattern_syntax_matches_as_documented(pattern: bytes, matching: bytes, other: bytes) -> None:
    matches = matcher(pattern)
    assert matches(matching)
    assert not matches(other)


def test_glob_ignores_case_only_when_requested() -> None:
    assert matcher(b"max*", ignore_case=True)(b"MAXmemory")
    assert matcher(b"maxmemory", ignore_case=True)(b"MaxMemory")
    assert not matcher(b"maxmemory")(b"MaxMemory")


def test_glob_with_many_stars_does_not_backtrack_exponentially() -> None:
    """A matcher that went back would try more places for the stars than can be tried in a lifetime."""
    assert not matcher(b"*a" * 200 + b"b")(b"a" * 10_000)


@pytest.mark.parametrize("part", [b"*?", b"?", b"[ab]", b"\\a"])
def test_long_glob_pattern_is_not_compiled_for_too_short_name(part: bytes) -> None:
    assert steps_of(lambda: matcher(part * 20_000)(b"a key")) < 200


def test_long_glob_pattern_matches_long_name_after_rejecting_short_one() -> None:
    matches = matcher(b"a?[a-c]*" * 100)
    assert [matches(name) for name in (b"abc", b"abc" * 100, b"abd" * 100, b"abc" * 99)] == [False, True, False, False]


def test_glob_character_class_with_repeats_is_deduplicated() -> None:
    assert glob.translated(b"[" + b"cab" * 20_000 + b"]") == glob.translated(b"[a-c]")


def test_glob_with_more_than_1000_stars_matches_nothing() -> None:
    name = b"a" * 50_000
    assert matcher(b"**?" * 1000 + b"*")(name)
    assert not matcher(b"*?" * 1001)(name)
    assert steps_of(lambda: matcher(b"*?" * 50_000)(name)) < 30_000


def test_subscription_pattern_may_have_more_than_1000_stars() -> None:
    index: PatternIndex[int] = PatternIndex()
    index[b"*?" * 1001] = 1
    assert index.matching(b"a" * 1001)


@pytest.mark.slow
@settings(
    max_examples=examples(300),
    suppress_health_check=[*settings().suppress_health_check, HealthCheck.function_scoped_fixture],
)
@given(
    pattern=st.lists(st.sampled_from([bytes((byte,)) for byte in ALPHABET] + [b"*", b"?", b"[", b"[^"]), max_size=9),
    names=st.lists(
        st.lists(st.sampled_from(list(ALPHABET)), max_size=5).map(bytes), min_size=1, max_size=20, unique=True
    ),
)
def test_random_glob_patterns_match_same_keys_as_redis(
    pattern: list[bytes], names: list[bytes], oracle: Oracle
) -> None:
    text = b"".join(pattern)
    *_, reply = oracle.send([[b"FLUSHALL"], *[[b"SET", name, b""] for name in names], [b"KEYS", text]])
    matches = matcher(text)
    ours = {name for name in names if text == b"*" or matches(name)}
    # The server's order is its own; each name's encoding is found, and nothing else.
    assert reply.startswith(b"*%d\r\n" % len(ours)), (text, names, reply)
    for name in ours:
        assert encode_reply(name) in reply


@pytest.mark.parametrize("end", [b"", b"*"])
def test_long_glob_pattern_is_not_kept_after_its_use(end: bytes) -> None:
    pattern = b"a" * 1000 + end
    references = sys.getrefcount(pattern)
    assert matcher(pattern)(b"a" * 1000)
    assert sys.getrefcount(pattern) == references
