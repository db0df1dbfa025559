from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from kvservice.commands.strings import bits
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


@pytest.fixture
def slow_bitcount(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each BITCOUNT of a key take at least 5 ms, however fast the machine is."""
    count_ones = bits.count_ones

    def count_slowly(*arguments: object) -> int:
        time.sleep(0.005)
        return count_ones(*arguments)

    monkeypatch.setattr(bits, "count_ones", count_slowly)
