"""A pytest plugin that sorts the tests into `make test`, the jobs of CI and `make nightly-tests`.

Guarantees: each test is in exactly one ``--part``. Tests marked ``nightly`` belong to ``nightly``. Tests in
``BASIC_PATHS`` that have none of the markers in ``BEYOND_MAKE_TEST`` belong to ``basic``. The rest go to
``deployment``, ``clients`` or ``server`` by their path. ``--part=nightly`` also selects the tests of which CI runs only
a sample (sizes.py). With TEST_NO_SKIPS=1, a test that would be skipped fails.
Leaves to the caller: marking single tests. Whole folders and files get their markers here.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

from tests.harness.sizes import sized

pytest_plugins = ["tests.harness.descriptors", "tests.harness.durations", "tests.harness.interpreters"]

BEYOND_MAKE_TEST: Final = ("slow", "tools", "root", "checkers")

MARKED_PATHS: Final = {
    "nightly": (
        "clients/tests/test_installing.py",
        "clients/tests/test_wrong_ports.py",
        "tests/bench/test_bench_scripts.py",
        "tests/image/",
        "tests/kvservice/backup/test_s3.py",
        "tests/manifest/",
        "tests/system/test_busy_nodes.py",
        "tests/system/test_first_endpoint_cut_off.py",
        "tests/system/test_large_bitmaps.py",
        "tests/system/test_large_values.py",
        "tests/system/test_many_commands.py",
        "tests/system/test_memory_given_back.py",
        "tests/system/test_new_addresses.py",
        "tests/system/test_operator_tools.py",
        "tests/system/test_packages.py",
        "tests/system/test_progress_alarms.py",
        "tests/system/test_ranges.py",
        "tests/system/test_rotation.py",
        "tests/system/test_search_packages.py",
        "tests/system/test_shard_clients.py",
        "tests/system/test_shard_monitoring.py",
        "tests/system/test_slow_writes.py",
        "tests/system/test_standard_streams.py",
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
    # Simulations and sweeps. They must not start nodes, because the fork servers would keep their low priority in CI.
    "deterministic": (
        "tests/simulation/",
        "tests/kvservice/dispatch/forwarding/test_conversations.py",
        "tests/kvservice/dispatch/scripts/test_every_command_in_a_script.py",
        "tests/kvservice/dispatch/slicing/test_commands_during_a_pause.py",
        "tests/kvservice/dispatch/slicing/test_long_entries.py",
        "tests/kvservice/dispatch/test_every_command_in_multi.py",
        "tests/kvservice/dispatch/test_every_route.py",
        "tests/kvservice/keyspace/test_paged_string.py",
        "tests/kvservice/search/test_random_indexes.py",
        "tests/kvservice/state_machine/test_draft.py",
        "tests/kvservice/state_machine/test_snapshot_equivalence.py",
        "tests/kvservice/structures/",
        "tests/replication/test_lease_model.py",
    ),
    "slow": ("tests/kvservice/state_machine/test_snapshot_equivalence.py",),
}
BASIC_PATHS: Final = (
    # Raft, the log, the commands and the state machine.
    "tests/replication/",
    "tests/persistence/",
    "tests/kvservice/commands/",
    "tests/kvservice/state_machine/",
    # A sample of the rest: both protocols, scripts, transactions, a simulator seed, a kill -9 and a failover.
    "tests/kvservice/gateway/test_redis_parity.py",
    "tests/kvservice/grpc/test_key_value.py",
    "tests/kvservice/grpc/test_txn.py",
    "tests/kvservice/dispatch/scripts/test_scripts.py",
    "tests/kvservice/dispatch/clients/test_multi.py",
    "tests/simulation/test_seeds.py",
    "tests/system/test_cluster.py",
    "tests/system/test_durability.py",
    # The mistakes that are easiest to make in a change.
    "tests/test_compiled_modules.py",
    "tests/test_docs.py",
)
"""Where the tests of `make test` are."""

JOB_PATHS: Final = {
    "deployment": (
        "tests/helm/",
        "tests/kubernetes/",
        "tests/kvservice/process/test_systemd.py",
        "tests/platforms/",
        "tests/system/test_installing.py",
        "tests/test_build.py",
    ),
    "clients": (
        "clients/tests/",
        "tests/system/test_connect.py",
        "tests/system/test_examples.py",
    ),
}
"""The test paths of the CI jobs other than ``server``."""
PARTS: Final = ("basic", "server", *JOB_PATHS, "nightly")

MACHINE_LIMITS: Final = ("no IPv6 here", "a file system in memory", "this machine lets ", "this Python was built ")
"""Skip reasons that are allowed even with TEST_NO_SKIPS=1, because installing a tool cannot fix them."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--part",
        action="append",
        choices=PARTS,
        help="run only the tests of `make test`, of a job, or of `make nightly-tests`; may be repeated",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files that, by their path, have no test of ``--part``; importing them takes each worker seconds."""
    parts = config.getoption("part")
    if not parts or not collection_path.is_file():
        return None
    path = collection_path.relative_to(config.rootpath).as_posix()
    if "nightly" in parts:
        return None
    is_wanted = job_of(path) in parts or ("basic" in parts and path.startswith(BASIC_PATHS))
    return None if is_wanted and "nightly" not in markers_of(path) else True


def markers_of(path: str) -> list[str]:
    return [marker for marker, paths in MARKED_PATHS.items() if path.startswith(paths)]


def job_of(path: str) -> str:
    return next((job for job, paths in JOB_PATHS.items() if path.startswith(paths)), "server")


@pytest.hookimpl(tryfirst=True)  # The markers must be added before `-m` selects tests by them.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        for marker in markers_of(item.nodeid):
            item.add_marker(marker)
    if parts := config.getoption("part"):
        config.hook.pytest_deselected(items=[item for item in items if not is_in(parts, item)])
        items[:] = [item for item in items if is_in(parts, item)]


def is_in(parts: list[str], item: pytest.Item) -> bool:
    return part_of(item) in parts or ("nightly" in parts and is_sampled(item))


def is_sampled(item: pytest.Item) -> bool:
    """Return whether CI may run a test at less than its full size."""
    if getattr(item.module, "sized", None) is sized:
        return True
    # Hypothesis can also run a function inside the test.
    return hasattr(item.module, "given") and "@given" in inspect.getsource(item.function)


def part_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    if "nightly" in markers:
        return "nightly"
    if item.nodeid.startswith(BASIC_PATHS) and markers.isdisjoint(BEYOND_MAKE_TEST):
        return "basic"
    return job_of(item.nodeid)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return failed_if_skipped((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return failed_if_skipped((yield))


def failed_if_skipped[Report: (pytest.TestReport, pytest.CollectReport)](report: Report) -> Report:
    # pytest reports an expected failure as skipped too, but its `longrepr` is not a tuple.
    if os.environ.get("TEST_NO_SKIPS") == "1" and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(MACHINE_LIMITS):
            report.outcome = "failed"
            report.longrepr = f"this test may not be skipped in CI: {reason}"
    return report
