"""Redan runs with the lowest allowed versions of its dependencies."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcesses, missing, store
from tests.harness.process import ROOT
from tests.harness.quick_build import quick_compiler
from tests.image.sources import source_files
from tests.platforms.lowest import lowest_versions
from tests.platforms.served import check_writes_survive_a_kill
from tests.platforms.systems import Copy

pytestmark = [pytest.mark.tools, pytest.mark.timeout(1200)]


def installed_with_lowest_versions(folder: Path) -> Copy:
    """Install the working tree with pip into a new environment."""
    for path in source_files():
        (folder / "sources" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, folder / "sources" / path)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / "venv"], check=True)
    pip = [sys.executable, "-m", "pip", "--python", folder / "venv", "install", "--quiet", "--no-compile"]
    subprocess.run([*pip, *lowest_versions(ROOT, "build-system", "requires")], env=environment, check=True)
    install = [*pip, "--no-build-isolation", *lowest_versions(), folder / "sources"]
    subprocess.run(install, env=environment | {"CC": str(quick_compiler(folder))}, check=True)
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


def test_python_client_has_the_lower_bounds_of_the_server_which_make_test_lowest_checks():
    assert set(lowest_versions(ROOT / "clients/python")) <= set(lowest_versions())


@pytest.mark.nightly
def test_node_and_cluster_serve_with_lowest_allowed_dependencies_cython_and_setuptools(tmp_path):
    copy = installed_with_lowest_versions(tmp_path)
    check_node(copy)
    check_cluster(copy)
