"""The rounds of the programs that use indexes: a query must find every write that was acknowledged before it."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from random import Random
from typing import Final

from rounds import Tally, until_told

URL: Final = f"redis://{sys.argv[1]}:{sys.argv[2]}"
DIMENSIONS: Final = 128


def embedding_of(text: str) -> list[float]:
    """Stand in for a model: each word has a fixed random direction, so texts that share words are near."""
    generators = [Random(word) for word in text.split()]
    return [sum(generator.uniform(-1, 1) for generator in generators) for _ in range(DIMENSIONS)]


def save_and_find(name: str, save: Callable[[int], object], find: Callable[[int], list[int]]) -> None:
    """Save numbered items. Each must be found at once, and again at the end, when the leader has changed."""
    numbers, tally, saved = itertools.count(1000), Tally(), []

    def work() -> None:
        number = next(numbers)
        tally.add(lambda: (save(number), saved.append(number)))
        assert number not in saved or find(number) == [number], number

    until_told(work)
    found = [number for number in range(1000, next(numbers)) if find(number) == [number]]
    assert set(saved) <= set(found)
    tally.check(name, len(found))
