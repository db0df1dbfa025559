"""A pytest plugin for the long runs of CI and `make nightly-tests`: it orders their tests, and shows failures at once.

Guarantees: the longest files start first, so that the run does not end with one busy worker. A worker takes a whole
file, so a module's fixtures are set up once, unless an idle worker takes over a part of the file at the end. As root,
deterministic tests run at a low priority, so that they do not starve the real nodes of other tests.
"""

from __future__ import annotations

import math
import os
import subprocess
import sys
from collections.abc import Generator
from functools import cache
from itertools import groupby
from typing import Final

import pytest
from xdist.remote import Producer
from xdist.scheduler.worksteal import MIN_PENDING, WorkStealingScheduling

from tests.harness.durations import file_of, run_of, seconds_in

NICENESS: Final = 10
SLOWDOWN: Final = 10
"""How many times less of a busy core a process gets with NICENESS."""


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
    if hasattr(session.config, "workerinput"):
        # The tests have a fixed order of sets, but the members of a cluster must agree although theirs differ.
        os.environ.pop("PYTHONHASHSEED", None)
    else:
        plugins.register(FailuresAtOnce(plugins.get_plugin("terminalreporter")))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    seconds = seconds_in(run_of(config.getoption("part")), config.rootpath)
    # A file that is not in the table may be long.
    items.sort(key=lambda item: -seconds.get(file_of(item.nodeid), math.inf))
    for item in filter(has_low_priority, items):
        own = item.get_closest_marker("timeout")
        item.add_marker(pytest.mark.timeout(SLOWDOWN * float(own.args[0] if own else config.getini("timeout"))), False)


def has_low_priority(item: pytest.Item) -> bool:
    return item.get_closest_marker("deterministic") is not None and may_raise_priority()


@cache
def may_raise_priority() -> bool:
    """Return whether a worker can return to its priority. Even root cannot in most containers."""
    code = "import os; os.nice(1); os.nice(-1)"
    return subprocess.run([sys.executable, "-S", "-c", code], capture_output=True, check=False).returncode == 0


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    if not has_low_priority(item):
        return (yield)
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    os.nice(NICENESS)
    try:
        return (yield)
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, usual)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> FileByFile:
    return FileByFile(config, log)
