"""What all tests share: Hypothesis judges no time, for machines are noisy.

A test run tries the same examples each time, so that it fails by what was changed. ``make nightly`` tries new ones.
"""

from __future__ import annotations

import os
import sys

from hypothesis import settings

# Tests start hundreds of nodes. Where the environment forbids byte code, each would compile for seconds.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

settings.register_profile("new-examples", deadline=None)
settings.register_profile("same-examples", deadline=None, derandomize=True)
settings.load_profile("same-examples")
