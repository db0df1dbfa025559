"""A pytest plugin that sorts the tests into `make test`, `make test-all` and `make nightly`.

Guarantees: each test is in exactly one part. One with the marker ``nightly`` is in ``--part=nightly``, one with a
marker of ``BEYOND_MAKE_TEST`` in ``--part=rest``, and every other one in ``--part=basic``. With TEST_NO_SKIPS=1, a test
that would be skipped fails.
Leaves to the caller: marking single tests. Whole folders and files get their markers here.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from typing import Final, TypeVar

import pytest

BEYOND_MAKE_TEST: Final = ("slow", "tools", "root", "checkers")

MARKED_PATHS: Final = {
    "nightly": (
        "clients/tests/test_installing.py",
        "tests/bench/test_backup_bench.py",
        "tests/bench/test_bench_scripts.py",
    ),
    "tools": (
        "clients/tests/",
        "tests/helm/",
        "tests/image/",
        "tests/kvservice/backup/test_s3.py",
        "tests/manifest/",
        "tests/system/test_documents.py",
        "tests/system/test_operator_tools.py",
        "tests/system/test_packages.py",
        "tests/kvservice/http/api/test_console.py",
        "tests/kvservice/http/api/test_documents.py",
    ),
    "root": (
        "tests/image/",
        "tests/system/test_names.py",
        "tests/system/test_protected_mode.py",
        "tests/system/test_read_modes.py",
    ),
    "slow": (
        "tests/kvservice/migration/test_import_live.py",
        "tests/kvservice/process/test_value_limit.py",
        "tests/security/test_secrets.py",
        "tests/security/test_tls.py",
        "tests/security/test_user_files.py",
        "tests/simulation/test_planted_bugs.py",
        "tests/system/",
    ),
}
MAIN_SYSTEM_TESTS: Final = (
    "tests/system/test_any_node_serves.py",
    "tests/system/test_cluster.py",
    "tests/system/test_durability.py",
    "tests/system/test_grpc.py",
    "tests/system/test_pipelines_with_scripts.py",
)
"""The files of tests/system that `make test` runs."""

KERNEL_LIMITS: Final = ("no IPv6 here", "a file system in memory", "this machine lets ")
"""The reasons for a skip that no installation can remove."""

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=("basic", "rest", "nightly"), help="the tests that one target of make adds")


@pytest.hookimpl(tryfirst=True)  # Before `-m` looks at the markers.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        for marker, paths in MARKED_PATHS.items():
            if item.nodeid.startswith(paths) and not item.nodeid.startswith(MAIN_SYSTEM_TESTS):
                item.add_marker(marker)
    if part := config.getoption("part"):
        config.hook.pytest_deselected(items=[item for item in items if part_of(item) != part])
        items[:] = [item for item in items if part_of(item) == part]


def part_of(item: pytest.Item) -> str:
    if item.get_closest_marker("nightly"):
        return "nightly"
    return "rest" if any(marker.name in BEYOND_MAKE_TEST for marker in item.iter_markers()) else "basic"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return failed_if_skipped((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return failed_if_skipped((yield))


def failed_if_skipped(report: Report) -> Report:
    # pytest reports an expected failure as skipped too, but without the tuple.
    if os.environ.get("TEST_NO_SKIPS") == "1" and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(KERNEL_LIMITS):
            report.outcome = "failed"
            report.longrepr = f"this test may not be skipped in `make test-all`: {reason}"
    return report
