"""The table of keys gets random operations, with random limits and kinds of keys, and must answer as a dict does.

TEST_FUZZ_SECONDS and TEST_FUZZ_SEED apply as in test_parsers.py. The table's secret differs in each process, so
a failure with colliding keys may take several runs to repeat.
"""

from __future__ import annotations

import os
import time
from random import Random

import pytest

from tests.kvservice.keyspace.table_model import NAMES, REAL_LIMITS, exercise

SECONDS = float(os.environ.get("TEST_FUZZ_SECONDS", "0"))
SEED = int(os.environ.get("TEST_FUZZ_SEED", "1"))
RUNS_MIN = 8

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120 + 2 * SECONDS)]


def test_fuzzed_operations_on_the_table_of_keys_match_a_dict():
    rng, until = Random(SEED), time.monotonic() + SECONDS
    runs = operations = 0
    while runs < RUNS_MIN or time.monotonic() < until:
        limits = rng.choice((REAL_LIMITS, (rng.randint(2, 12), rng.randint(4, 6)), (rng.randint(2, 128), 4)))
        count = round(2 ** rng.uniform(0, 9 if runs < RUNS_MIN else 12))
        run = ((SEED, runs), rng.choice([*NAMES]), count, limits, 100 + count * rng.randint(3, 12))
        try:
            exercise(*run)
        except Exception as error:
            error.add_note(f"exercise{run}")
            raise
        runs, operations = runs + 1, operations + run[-1]
    print(f"\nfuzzed the table of keys: seed {SEED}, {runs:,} tables, {operations:,} steps")
