"""Runs the backup commands for tests, and provides a local S3 server.

Guarantees: leaving a context leaves no process behind. The S3 server listens only on 127.0.0.1.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from typing import Any, Final

from kvservice.cli.program import run_command
from tests.harness.process import ROOT, NodeProcess
from tests.harness.waiting import until

S3_PYTHON: Final = ROOT / "build" / "s3-tools" / "bin" / "python"


def endpoint_of(node: NodeProcess, plane: str = "grpc") -> str:
    return "{}:{}".format(*node.addresses[plane])


def back_up(target: object, node: NodeProcess, *options: str, code: int = 0) -> str:
    """Run `redan backup` as a process; return what it printed."""
    ended, said = NodeProcess.redan("backup", str(target), "--endpoint", endpoint_of(node), *options)
    assert ended == code, f"exit code {ended}: {said}"
    assert "Traceback" not in said
    return said


def redan(*arguments: object, code: int | tuple[int, ...] = 0) -> str:
    """Run a `redan` command in this process, to save starting an interpreter. It must not connect to a node."""
    said = StringIO()
    with redirect_stdout(said), redirect_stderr(said):
        ended = run_command([str(argument) for argument in arguments])
    assert ended in (code if isinstance(code, tuple) else (code,)), said.getvalue()
    return said.getvalue()


def listed(target: object) -> Any:
    return json.loads(redan("backups", "list", target, "-o", "json"))


def restored(target: object, folder: Path, *options: object) -> NodeProcess:
    """Restore a backup into the data directory of a new node; return the node, not started."""
    node = NodeProcess(folder)
    redan("restore", target, "--data-dir", node.data_dir, *options)
    return node


@contextmanager
def running(output: Path, *command: object) -> Iterator[subprocess.Popen[bytes]]:
    with (
        output.open("wb") as file,
        subprocess.Popen([*map(str, command)], cwd=ROOT, stdin=subprocess.DEVNULL, stdout=file, stderr=file) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def redan_running(output: Path, *arguments: object) -> Any:
    return running(output, sys.executable, "-m", "kvservice", *arguments)


def until_said(output: Path, pattern: str) -> re.Match[str]:
    return until(lambda: re.search(pattern, output.read_text()), output.read_text)


@contextmanager
def s3_server(output: Path, *options: object) -> Iterator[str]:
    """Run moto on a free port; yield its URL."""
    with running(output, S3_PYTHON, "-m", "moto.server", "-H", "127.0.0.1", "-p", 0, *options):
        yield until_said(output, r"Running on (https?://127.0.0.1:\d+)\s")[1]
