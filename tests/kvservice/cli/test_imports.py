"""A node and the common commands import only what they need, and a node imports nothing while it serves."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from urllib.request import urlopen

import pytest
import redis

from tests.harness.process import ROOT, NodeProcess

pytestmark = pytest.mark.slow

VERBOSE = {"PYTHONVERBOSE": "1"}
OF_A_SERVER = (
    "structlog", "uvicorn", "uvloop", "msgspec", "replication", "persistence", "kvservice.state_machine",
    "kvservice.cluster", "kvservice.settings.config",
)  # fmt: skip


def imported(output):
    return set(re.findall(r"^import '([\w.]+)' #", output, re.MULTILINE))


def among(modules, *packages):
    return {name for name in modules for package in packages if f"{name}.".startswith(f"{package}.")}


def imported_by(*arguments):
    command = [sys.executable, "-m", "kvservice", *arguments]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | VERBOSE, capture_output=True, text=True, check=True)
    return imported(done.stderr)


def test_cli_help_imports_neither_client_nor_server_modules():
    modules = imported_by("--help")
    assert "click" in modules
    assert not among(modules, *OF_A_SERVER, "asyncio", "ssl", "grpc", "redan_client", "kvservice.cli.keys")


def test_server_and_cli_get_command_import_only_the_python_modules_they_need(tmp_path):
    node = NodeProcess(tmp_path)
    node.environment |= VERBOSE
    with node:
        at_start = imported(node.log_path.read_text())
        with redis.Redis(*node.addresses["resp"]) as client:
            client.eval("return redis.call('SET', 'k', 'v')", 0)
            client.info("everything")
            client.save()
        for path in ("metrics", "readyz"):
            urlopen("http://{}:{}/{}".format(*node.addresses["admin"], path)).close()
        of_get = imported_by("ctl", "get", "k", "--endpoint", "{}:{}".format(*node.addresses["grpc"]))
        later = imported(node.log_path.read_text()) - at_start

    assert "redan_client" in of_get
    other_commands = [f"kvservice.cli.{name}" for name in ("backup", "migration", "shards", "leases")]
    assert not among(of_get, *OF_A_SERVER, *other_commands, "rich")

    assert "kvservice.process.server" in at_start
    tools = (
        "kvservice.cli.backup",
        "kvservice.cli.ctl",
        "kvservice.simulation",
        "kvservice.migration",
        "kvservice.backup.store",
    )
    assert not among(at_start, *tools, "dotenv", "rich", "redan_client")
    assert not later
