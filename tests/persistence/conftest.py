"""A started log with what it reports, and each of the two ways in which its thread writes."""

from collections.abc import Iterator

import pytest

from persistence import compiled, write_slot
from tests.persistence.running import Reports


@pytest.fixture
def reports() -> Iterator[Reports]:
    reports = Reports()
    yield reports
    reports.stop()


@pytest.fixture(params=["compiled", "python"])
def implementation(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run a test with the compiled writes and with those in Python. For logs on the real disk."""
    if request.param == "python":
        monkeypatch.setattr(write_slot, "load", lambda _name: None)
    elif compiled.load("persistence.durable") is None:
        pytest.skip("persistence.durable is not built, or REDAN_COMPILED says no")
    return str(request.param)
