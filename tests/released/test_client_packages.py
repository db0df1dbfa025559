"""The client packages of the latest release pass their own tests of every method against today's server."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from clients.tests.soaks import LANGUAGES, skip_without
from tests.harness.cluster_processes import ClusterProcesses
from tests.released.programs import released_program
from tests.released.releases import LATEST

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(1200)]  # The first run builds the clients.

RAN = re.compile(r"[1-9]\d* passed|--- PASS|# pass [1-9]|Tests run: [1-9]")


@pytest.fixture(scope="module")
def addresses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), 3) as cluster:
        yield ",".join(node.grpc_endpoint for node in cluster.nodes.values())


def output_of(command: list[str | Path], folder: Path, **variables: str) -> str:
    ended = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def check_all_ran(said: str) -> None:
    assert RAN.search(said), said
    assert "skip" not in said.lower().replace("# skipped 0", "").replace("skipped: 0", ""), said


def test_python_package_of_latest_release_works_with_todays_server(addresses: str) -> None:
    package = released_program(LATEST).code / "clients" / "python"
    variables = {"PYTHONPATH": str(package), "REDAN_ADDRESSES": addresses}
    where = output_of([sys.executable, "-c", "import redan_client; print(redan_client.__file__)"], package, **variables)
    assert Path(where.strip()).resolve().is_relative_to(package.resolve())
    check_all_ran(
        output_of([sys.executable, "-m", "pytest", *package.glob("tests/test_real_*.py")], package, **variables)
    )


@pytest.mark.parametrize("language", [language for language in LANGUAGES if language != "python"])
def test_package_of_latest_release_works_with_todays_server(language: str, addresses: str) -> None:
    skip_without(language)
    code = released_program(LATEST).code
    step = code / ".ci" / "clients" / "step"
    # The other languages build what `methods` needs by themselves.
    if language in ("java", "node"):
        output_of([step, language, "build"], code)
    check_all_ran(output_of([step, language, "methods"], code, REDAN_ADDRESSES=addresses))
