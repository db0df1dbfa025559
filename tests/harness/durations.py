"""A pytest plugin that times the tests of a ``--part``, and the table of those times, tests/durations.tsv.

A run leaves the elapsed and processor seconds of each test in build/durations, and .ci/timed adds those of make's
targets. `python -m tests.harness.durations` sums them up into the table.

Guarantees: the table decides only the order of tests, so it may lack files, or list files that are gone.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Final, NamedTuple

import pytest

TABLE: Final = "tests/durations.tsv"
MEASURED: Final = "build/durations"
HEADING: Final = "# seconds\tprocessor seconds\tname\n"
SLOWEST_FILES: Final = 20
PROCESSOR_S_AT_START: Final = pytest.StashKey[float]()


class Row(NamedTuple):
    elapsed_s: float
    processor_s: float
    name: str


def read_rows(path: Path) -> list[Row]:
    lines = [line.split("\t", 2) for line in path.read_text().splitlines() if not line.startswith("#")]
    return [Row(float(elapsed), float(processor), name) for elapsed, processor, name in lines]


def write_rows(path: Path, rows: Iterable[Row]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(HEADING + "".join(f"{row.elapsed_s:.2f}\t{row.processor_s:.2f}\t{row.name}\n" for row in rows))


def summed(rows: Iterable[Row]) -> list[Row]:
    """Return one row for each name, longest first."""
    elapsed: Counter[str] = Counter()
    processor: Counter[str] = Counter()
    for row in rows:
        elapsed[row.name] += row.elapsed_s
        processor[row.name] += row.processor_s
    return [Row(total, processor[name], name) for name, total in elapsed.most_common()]


def file_of(test: str) -> str:
    return test.partition("::")[0]


def run_of(parts: list[str]) -> str:
    return parts[0] if parts in (["basic"], ["nightly"]) else "jobs"


def rows_of(run: str, root: Path) -> list[Row]:
    """Return the rows of a run in the table."""
    rows = read_rows(root / TABLE) if (root / TABLE).exists() else []
    return [row for row in rows if row.name.startswith(f"{run} ")]


def write_table(root: Path) -> None:
    """Write a row such as "make clients" for each target, and one such as "jobs PATH" for each file of a pytest run.

    A run that has not been measured keeps its rows.
    """
    rows: list[Row] = []
    for run in ("make", "basic", "jobs", "nightly"):
        if (measured := root / MEASURED / f"{run}.tsv").exists():
            rows += [row._replace(name=f"{run} {file_of(row.name)}") for row in read_rows(measured)]
        else:
            rows += rows_of(run, root)
    write_rows(root / TABLE, summed(rows))


def seconds_in(run: str, root: Path) -> dict[str, float]:
    """Return how long each file takes in a run, according to the table."""
    return {row.name.removeprefix(f"{run} "): row.elapsed_s for row in rows_of(run, root)}


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print the slowest files, and write the duration of every test."""
    if not (parts := config.getoption("part")) or config.getoption("collectonly") or hasattr(config, "workerinput"):
        return
    tests = summed(
        Row(report.duration, getattr(report, "processor_s", 0), report.nodeid)
        for reports in terminalreporter.stats.values()
        for report in reports
        if isinstance(report, pytest.TestReport)
    )
    terminalreporter.write_sep("=", f"slowest {SLOWEST_FILES} files")
    for row in summed(test._replace(name=file_of(test.name)) for test in tests)[:SLOWEST_FILES]:
        terminalreporter.write_line(f"{row.elapsed_s:6.1f}s {row.name}")
    # The nightly tests run in several stages, so the times of other tests are kept.
    path, names = config.rootpath / MEASURED / f"{run_of(parts)}.tsv", {test.name for test in tests}
    write_rows(path, [*tests, *(row for row in (read_rows(path) if path.exists() else []) if row.name not in names)])


def processor_s() -> float:
    """Return the processor time of this process and of its children that have ended."""
    return sum(os.times()[:4])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> None:
    item.stash[PROCESSOR_S_AT_START] = processor_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "teardown":
        report.processor_s = processor_s() - item.stash[PROCESSOR_S_AT_START]
    return report


if __name__ == "__main__":
    write_table(Path.cwd())
