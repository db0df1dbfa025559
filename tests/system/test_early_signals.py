"""Signals that come before a node's event loop runs, and a terminal that closes."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.process import ROOT, TIMEOUT_S, NodeProcess

# The process stops itself where the import of a module begins, and lets somebody send it a signal there.
HALTED = """
import select, sys
from importlib.abc import MetaPathFinder

class Halt(MetaPathFinder):
    def find_spec(self, name, path=None, target=None):
        if name == {module!r}:
            print("halted", flush=True)
            # A signal that comes just before a blocking call does not interrupt it, and Python's handler would not run.
            while not select.select([sys.stdin], [], [], 0.01)[0]:
                pass

sys.meta_path.insert(0, Halt())
sys.argv[:] = {arguments!r}
import runpy
runpy.run_path({program!r}, run_name="__main__")
"""
SERVE = str(ROOT / "kvservice" / "__main__.py")
START = str(ROOT / "helm" / "redan" / "files" / "start.py")


@pytest.mark.parametrize(
    ("program", "module"),
    [(SERVE, "kvservice.cli.program"), (SERVE, "kvservice.process.server"), (START, "argparse"), (START, "uvloop")],
)
def test_sigterm_during_module_import_exits_cleanly(program: str, module: str, tmp_path: Path) -> None:
    (tmp_path / "replicas").write_text("1")
    options = {SERVE: ["serve"], START: ["--domain", "example", "--replicas-file", str(tmp_path / "replicas")]}
    code = HALTED.format(module=module, arguments=[program, *options[program]], program=program)
    variables = {"REDAN_NAME": "r-0", "REDAN_DATA_DIR": str(tmp_path / "data"), "PYTHONPATH": str(ROOT)}
    starting = subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={**os.environ, **variables}
    )
    with starting:
        assert starting.stdout is not None
        assert starting.stdout.readline() == b"halted\n"
        starting.terminate()
        assert starting.wait(TIMEOUT_S) == 0
    assert not (tmp_path / "data").exists()


def test_sigterm_left_pending_by_parent_process_stops_node_at_startup(tmp_path: Path) -> None:
    blocked = "import os, signal, sys; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]);"
    blocked += "os.kill(os.getpid(), signal.SIGTERM); os.execv(sys.argv[1], sys.argv[1:])"
    command = [sys.executable, "-m", "kvservice", "serve", "--data-dir", str(tmp_path / "data")]
    ended = subprocess.run([sys.executable, "-c", blocked, *command], cwd=ROOT, timeout=TIMEOUT_S, check=False)
    assert ended.returncode == 0
    assert not (tmp_path / "data").exists()


def test_node_keeps_running_after_sighup(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node, node.client() as client:
        os.kill(node.pid, signal.SIGHUP)
        assert client.ping()
        assert node.stop() == 0
