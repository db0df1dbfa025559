"""Each test of the engine gets a new one."""

import pytest

from tests.kvservice.scripting.engines import small_engine


@pytest.fixture
def engine():
    return small_engine()
