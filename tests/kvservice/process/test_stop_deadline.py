"""A node whose disk hangs still ends after a stop."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.process import PLANES, ROOT, TIMEOUT_S

NODE = """
import os, signal, sys, threading
from kvservice.__main__ import main
from kvservice.process import server

def hang(*_, **__):
    threading.Event().wait()

def when_ready(self):
    {}

server.STOP_SECONDS = 0.1
server.Server._announce = when_ready
sys.exit(main())
"""
HANGS = {
    "the event loop": "os.kill(os.getpid(), signal.SIGTERM); hang()",
    "closing the log": "self.group.wal.close = hang; self.replica.this_node.shutdown()",
}


@pytest.mark.slow
@pytest.mark.parametrize("place", HANGS)
def test_hanging_shutdown_exits_with_code_3(tmp_path: Path, place: str) -> None:
    options = [f"--{plane}-addr=127.0.0.1:0" for plane in PLANES] + ["--shutdown-timeout-seconds=0"]
    command = [sys.executable, "-c", NODE.format(HANGS[place]), "serve", f"--data-dir={tmp_path}", *options]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert ended.returncode == 3
    assert "stop_timed_out" in ended.stderr
