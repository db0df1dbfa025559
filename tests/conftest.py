"""What all tests share: Hypothesis judges no time, for machines are noisy.

A test run tries the same examples each time, so that it fails by what was changed. ``make nightly`` tries new ones.
"""

from __future__ import annotations

import gc
import os
import sys
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings, strategies

from compiled_modules import INSTALLED, changed_since
from tests.harness.sizes import examples

# Tests start hundreds of nodes. Where the environment forbids byte code, each would compile for seconds.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# As in a node, numpy starts no threads.
os.environ["OPENBLAS_NUM_THREADS"] = "1"

# Tests run the redis-server and redis-cli that `make install` has pinned, whichever others are installed.
os.environ["PATH"] = f"{Path(__file__).resolve().parents[1] / 'build/test-tools/bin'}{os.pathsep}{os.environ['PATH']}"

# These depend on the machine's load, and on luck: examples use constants of the modules that a worker has imported.
UNSTEADY_CHECKS = [HealthCheck.too_slow, HealthCheck.data_too_large]
settings.register_profile(
    "new-examples", deadline=None, max_examples=examples(100), suppress_health_check=UNSTEADY_CHECKS
)
settings.register_profile("same-examples", settings.get_profile("new-examples"), derandomize=True)
settings.load_profile("same-examples")


def pytest_sessionstart() -> None:
    """Refuse to test stale compiled modules, which would hide an edit even of a .py file."""
    from_source = (".py",) if os.environ.get("TEST_UNCOMPILED") else ()
    changed = [name for name in changed_since(INSTALLED) if not name.endswith(from_source)]
    if changed:
        raise pytest.UsageError(f"{changed[0]} has changed since the modules were compiled; run `make install`")


def pytest_collection_finish() -> None:
    """Keep the many thousand collected tests out of every later garbage collection, and collect less often."""
    # At its first run, Hypothesis checks that something refers to its generator, and it cannot see frozen objects.
    given(strategies.none())(lambda _value: None)()
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000)


@pytest.fixture(scope="module")
def unforked_nodes():
    """Give each node a new interpreter, for tests that look at its start or its memory (harness/fork_server)."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TEST_FORK_NODES", "no")
        yield
