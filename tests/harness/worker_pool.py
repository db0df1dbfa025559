"""A pytest plugin for the one long run that has the tests of all CI jobs: it orders them, and shows failures at once.

Guarantees: the longest files start first, so that the run does not end with one busy worker. A worker takes a whole
file, so a module's fixtures are set up once, unless an idle worker takes over a part of the file at the end.
"""

from __future__ import annotations

import math
from itertools import groupby

import pytest
from xdist.remote import Producer
from xdist.scheduler.worksteal import MIN_PENDING, WorkStealingScheduling

from tests.harness.durations import file_of, seconds_in_jobs


class FileByFile(WorkStealingScheduling):
    """Hands out one file at a time. Its base class would divide all tests among the workers at the start."""

    def check_schedule(self) -> None:
        for worker, queued in self.node2pending.items():
            while self.pending and len(queued) < MIN_PENDING and not worker.shutting_down:
                _, tests = next(groupby(self.pending, lambda index: file_of(self.collection[index])))
                self._send_tests(worker, len(list(tests)))
        super().check_schedule()


class FailuresAtOnce:
    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self._terminal = terminal

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._terminal.write(f"\nci: {report.nodeid} failed\n{report.longreprtext}\n", flush=True)


def pytest_sessionstart(session: pytest.Session) -> None:
    plugins = session.config.pluginmanager
    if not hasattr(session.config, "workerinput"):
        plugins.register(FailuresAtOnce(plugins.get_plugin("terminalreporter")))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    seconds = seconds_in_jobs(config.rootpath)
    # A file that is not in the table may be long.
    items.sort(key=lambda item: -seconds.get(file_of(item.nodeid), math.inf))


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> FileByFile:
    return FileByFile(config, log)
