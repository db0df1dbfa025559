"""Redan runs on the newest supported Python, and with the lowest allowed versions of its dependencies."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcesses, missing, store
from tests.harness.process import ROOT
from tests.harness.quick_build import quick_compiler
from tests.image.sources import source_files
from tests.platforms.lowest import lowest_versions
from tests.platforms.served import check_writes_survive_a_kill
from tests.platforms.systems import NEWEST_PYTHON, Copy, conda_python

pytestmark = [pytest.mark.tools, pytest.mark.timeout(1200)]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
OLDEST_PYTHON = PROJECT["requires-python"].removeprefix(">=")


def installed(
    folder: Path, python: str, requirements: list[str], builders: Sequence[str] = (), **variables: str
) -> Copy:
    """Install the working tree with pip into a new environment for a version of Python.

    ``builders`` take the place of the newest packages that can build it.
    """
    for path in source_files():
        (folder / "sources" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, folder / "sources" / path)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    subprocess.run([conda_python(python), "-m", "venv", "--without-pip", folder / "venv"], check=True)
    pip = [sys.executable, "-m", "pip", "--python", folder / "venv", "install", "--quiet", "--no-compile"]
    if builders:
        subprocess.run([*pip, *builders], env=environment, check=True)
        pip.append("--no-build-isolation")
    subprocess.run([*pip, *requirements, folder / "sources"], env=environment | variables, check=True)
    return Copy(folder, folder / "log", environment)


def check_node(copy: Copy) -> None:
    serve = ("venv/bin/redan", "serve", "--data-dir", "data")
    check_writes_survive_a_kill(lambda variables: copy.start(*serve, **variables), copy.log)
    assert copy.start("venv/bin/redan", "verify", "data").wait() == 0, copy.log.read_text()


def check_cluster(copy: Copy) -> None:
    """Check that three nodes replicate a write and keep it after the leader is killed."""
    cluster = ClusterProcesses(copy.folder / "cluster", 3)
    for node in cluster.nodes.values():
        node.python, node.code = str(copy.folder / "venv/bin/python"), copy.folder
        node.environment = {"PYTHONPATH": None}
    with cluster:
        with cluster.followers()[0].client() as client:
            store(client, "key", "value")
            assert client.info("server")["redan_grpc_server"] == "compiled"
        cluster.leader().kill()
        assert missing(cluster.leader(), ["key"]) == []


def test_newest_tested_python_matches_last_package_classifier():
    assert [name for name in PROJECT["classifiers"] if ":: Python :: 3." in name][-1].endswith(NEWEST_PYTHON)


def test_python_client_has_the_lower_bounds_of_the_server_which_make_test_lowest_checks():
    assert set(lowest_versions(ROOT / "clients/python")) <= set(lowest_versions())


@pytest.mark.nightly
def test_compiled_modules_build_and_node_and_cluster_serve_on_newest_python(tmp_path):
    compiler = quick_compiler(tmp_path)
    copy = installed(tmp_path, NEWEST_PYTHON, ["--constraint", str(ROOT / "requirements.lock")], CC=str(compiler))
    check_node(copy)
    check_cluster(copy)


@pytest.mark.nightly
def test_node_and_cluster_serve_with_lowest_allowed_dependencies_cython_and_setuptools(tmp_path):
    builders = lowest_versions(ROOT, "build-system", "requires")
    copy = installed(tmp_path, OLDEST_PYTHON, lowest_versions(), builders, CC=str(quick_compiler(tmp_path)))
    check_node(copy)
    check_cluster(copy)
