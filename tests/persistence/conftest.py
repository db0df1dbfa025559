"""A started log with what it reports, and each of the two ways in which its thread writes."""

from collections.abc import Iterator

import pytest

from persistence import group_commit, write_slot
from tests.persistence.running import Reports


@pytest.fixture
def reports() -> Iterator[Reports]:
    reports = Reports()
    yield reports
    reports.stop()


@pytest.fixture(params=["compiled", "any disk"])
def each_write_slot(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test on the real disk with its own slot, and with the one that simulated disks use."""
    if request.param == "any disk":
        monkeypatch.setattr(group_commit, "write_slot_for", write_slot.WriteSlot)
