"""A pytest plugin that writes down the result of each test at once, and leaves out the tests that have one.

Guarantees: a test that was cut off has no result, and so runs again. One that has failed does not.
Leaves to the caller: choosing a file for each version of the code, and reporting what it holds (tests/nightly).
"""

import json
from pathlib import Path

import pytest


def read_results(path: Path) -> dict[str, bool]:
    """Return for each test that has ended whether it has passed."""
    # What follows the last line break was being written when the run was cut off.
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return dict(map(json.loads, lines))


class Recorder:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._failed: set[str] = set()
        results = read_results(path)
        path.write_text("".join(json.dumps(result) + "\n" for result in results.items()))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed.add(report.nodeid)
        if report.failed or report.when == "teardown":
            with self._path.open("a") as results:
                print(json.dumps([report.nodeid, report.nodeid not in self._failed]), file=results)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--results", type=Path, required=True, help="the file with the results so far")


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.getoption("results")))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    results = read_results(config.getoption("results"))
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in results])
    items[:] = [item for item in items if item.nodeid not in results]
