"""A pytest plugin that sorts the tests into `make test`, the jobs of CI and `make nightly`.

Guarantees: each test is in exactly one ``--part``. Tests marked ``nightly`` belong to ``nightly``. Tests that have none
of the markers listed in ``BEYOND_MAKE_TEST`` belong to ``basic``. The rest go to ``deployment``, ``clients`` or
``server`` by their path. With TEST_NO_SKIPS=1, a test that would be skipped fails.
Leaves to the caller: marking single tests. Whole folders and files get their markers here.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path
from typing import Final, TypeVar

import pytest

pytest_plugins = ["tests.harness.durations"]

BEYOND_MAKE_TEST: Final = ("slow", "tools", "root", "checkers")

MARKED_PATHS: Final = {
    "nightly": (
        "clients/tests/test_installing.py",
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
        "tests/system/test_search_packages.py",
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
        "tests/kvservice/dispatch/forwarding/test_conversations.py",
        "tests/kvservice/dispatch/slicing/test_long_entries.py",
        "tests/kvservice/dispatch/slicing/test_speculator.py",
        "tests/kvservice/gateway/test_unread_replies.py",
        "tests/kvservice/migration/test_import_live.py",
        "tests/kvservice/migration/test_import_scan.py",
        "tests/kvservice/migration/test_verify.py",
        "tests/kvservice/process/test_value_limit.py",
        "tests/kvservice/state_machine/test_snapshot_equivalence.py",
        "tests/released/test_data_directories.py",
        "tests/security/test_secrets.py",
        "tests/security/test_tls.py",
        "tests/security/test_user_files.py",
        "tests/simulation/test_mixed_clients.py",
        "tests/simulation/test_planted_bugs.py",
        "tests/simulation/test_stream_jobs.py",
        "tests/system/",
    ),
}
MAIN_SYSTEM_TESTS: Final = (
    "tests/system/test_any_node_serves.py",
    "tests/system/test_cluster.py",
    "tests/system/test_durability.py",
    "tests/system/test_pipelines_with_scripts.py",
)
"""The files of tests/system that `make test` runs."""

JOB_PATHS: Final = {
    "deployment": (
        "tests/helm/",
        "tests/image/",
        "tests/kubernetes/",
        "tests/kvservice/process/test_systemd.py",
        "tests/manifest/",
        "tests/platforms/",
        "tests/system/test_installing.py",
    ),
    "clients": (
        "clients/tests/",
        "tests/system/test_connect.py",
        "tests/system/test_examples.py",
        "tests/system/test_operator_tools.py",
        "tests/system/test_packages.py",
        "tests/system/test_search_packages.py",
        "tests/system/test_shard_clients.py",
    ),
}
"""The test paths of the CI jobs other than ``server``. Tests in these paths that `make test` runs stay in ``basic``."""
PARTS: Final = ("basic", "server", *JOB_PATHS, "nightly")

MACHINE_LIMITS: Final = ("no IPv6 here", "a file system in memory", "this machine lets ", "this Python was built ")
"""Skip reasons that are allowed even with TEST_NO_SKIPS=1, because installing a tool cannot fix them."""

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--part",
        action="append",
        choices=PARTS,
        help="run only the tests of `make test`, of a job, or of `make nightly`; may be repeated",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files that, by their path, have no test of ``--part``; importing them takes each worker seconds."""
    parts = config.getoption("part")
    if not parts or not collection_path.is_file():
        return None
    path = collection_path.relative_to(config.rootpath).as_posix()
    is_wanted = "nightly" in parts or job_of(path) in parts or ("basic" in parts and not markers_of(path))
    return None if is_wanted else True


def markers_of(path: str) -> list[str]:
    if path.startswith(MAIN_SYSTEM_TESTS):
        return []
    return [marker for marker, paths in MARKED_PATHS.items() if path.startswith(paths)]


def job_of(path: str) -> str:
    return next((job for job, paths in JOB_PATHS.items() if path.startswith(paths)), "server")


@pytest.hookimpl(tryfirst=True)  # The markers must be added before `-m` selects tests by them.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        for marker in markers_of(item.nodeid):
            item.add_marker(marker)
    if parts := config.getoption("part"):
        config.hook.pytest_deselected(items=[item for item in items if part_of(item) not in parts])
        items[:] = [item for item in items if part_of(item) in parts]


def part_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    if "nightly" in markers:
        return "nightly"
    if markers.isdisjoint(BEYOND_MAKE_TEST):
        return "basic"
    return job_of(item.nodeid)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return failed_if_skipped((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return failed_if_skipped((yield))


def failed_if_skipped(report: Report) -> Report:
    # pytest reports an expected failure as skipped too, but its `longrepr` is not a tuple.
    if os.environ.get("TEST_NO_SKIPS") == "1" and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(MACHINE_LIMITS):
            report.outcome = "failed"
            report.longrepr = f"this test may not be skipped in CI: {reason}"
    return report
