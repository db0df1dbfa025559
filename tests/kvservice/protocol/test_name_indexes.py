"""The indexes of prefixes and patterns find what trying each one would find."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.protocol.glob import matcher
from kvservice.protocol.name_indexes import PatternIndex, PrefixIndex
from tests.harness.sizes import examples


def texts(alphabet, size):
    return st.lists(st.sampled_from(alphabet), max_size=size).map(bytes)


def toggled(index, names):
    """Add each name, or remove it if it is there; return a dict that went through the same."""
    plain = {}
    for number, name in enumerate(names):
        for mapping in (index, plain):
            if name in mapping and number % 3:
                del mapping[name]
            else:
                mapping[name] = number
    assert [*index.items()] == [*plain.items()]
    return plain


@given(st.lists(texts(b"ab", 3), max_size=30), texts(b"ab", 4))
def test_prefix_index_finds_all_stored_prefixes_of_a_name(prefixes, name):
    index = PrefixIndex()
    plain = toggled(index, prefixes)
    assert index.prefixes_of(name) == sorted(filter(name.startswith, plain))
    assert index.lengths == sorted(set(map(len, plain)))


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(
    st.lists(texts(b"aab**?[]^-\\", 6) | texts(b"a*", 2), max_size=30), st.lists(texts(b"aaabb*]\\", 4), max_size=10)
)
def test_pattern_index_returns_matching_patterns_in_insertion_order(patterns, names):
    index = PatternIndex()
    plain = toggled(index, patterns)
    for name in names:
        assert index.matching(name) == [(pattern, value) for pattern, value in plain.items() if matcher(pattern)(name)]


def test_cached_matches_follow_every_change_of_the_patterns():
    index: PatternIndex[int] = PatternIndex()
    for pattern, value in [(b"a*", 1), (b"*b", 2), (b"a*", 3), (b"a*", None), (b"*b", None)]:
        if value is None:
            del index[pattern]
        else:
            index[pattern] = value
        assert [*index.matching_cached(b"ab")] == [*index.matching_cached(b"ab")] == index.matching(b"ab")
