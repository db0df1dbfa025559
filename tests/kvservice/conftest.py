from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle


@pytest.fixture
def ours() -> InProcess:
    """Our handlers on an empty keyspace."""
    return InProcess()


@pytest.fixture
def oracle() -> Iterator[Oracle]:
    """A new redis-server, so that no test inherits the selected database, keys or settings of another."""
    with Oracle() as server:
        yield server
