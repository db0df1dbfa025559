"""Fixtures for pytest. Turn them on with ``pytest_plugins = ["redan_testing.fixtures"]``, or with ``-p``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from redan_testing.cluster import Cluster


@pytest.fixture
def redan_single() -> Iterator[Cluster]:
    """Provide a new, empty cluster of one node."""
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def redan_cluster() -> Iterator[Cluster]:
    """Provide a new, empty cluster of three nodes."""
    with Cluster(3) as cluster:
        yield cluster
