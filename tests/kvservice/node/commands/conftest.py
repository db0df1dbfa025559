import pytest


@pytest.fixture(autouse=True)
def _commands_take_no_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, any command could otherwise enter the slow log or the latency monitor."""
    monkeypatch.setattr("kvservice.node.commands.timing.perf_counter_ns", lambda: 0)
