"""A node as a real process, on ports that the kernel chooses.

Guarantees: ``NodeProcess.start`` returns once the node is ready, or raises an error that includes the node's log;
leaving the context leaves no process behind; every wait has a timeout.
Leaves to the caller: removing the data directory. It outlives the process, so that a node can be restarted on it.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from types import TracebackType
from typing import Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from replication.feature_level import NEWEST_LEVEL
from tests.harness.fork_server import ForkedNode, can_fork
from tests.harness.waiting import TIMEOUT_S, pauses

ROOT: Final = Path(__file__).resolve().parents[2]
POLL_S: Final = 0.01
PLANES: Final = ("resp", "grpc", "peer", "admin")


class NodeProcess:
    """``redan serve`` in a child process; use it as a context manager or call ``start`` and ``stop``."""

    def __init__(self, folder: Path, *options: str) -> None:
        self.data_dir = folder / "data"
        self.log_path = folder / "node.log"
        self._options = options
        self.environment: dict[str, str | None] = {}
        """Environment variables of the node in addition to those of the test; None removes one."""
        self.code = ROOT
        """The source tree from which the node runs."""
        self.level = NEWEST_LEVEL
        """The feature level of that code."""
        self.python = sys.executable
        """The interpreter that runs the node."""
        self.wrapper: tuple[str, ...] = ()
        """A command prefix, such as `unshare`, that sets up the process and then executes the node."""
        self._process: subprocess.Popen[bytes] | ForkedNode | None = None
        self.addresses: dict[str, tuple[str, int]] = {}

    @property
    def pid(self) -> int:
        """Process id of the running node."""
        assert self._process is not None
        return self._process.pid

    def add_options(self, *options: str) -> None:
        """Give the node more options from its next start on. They override earlier ones."""
        self._options += options

    def start(self) -> NodeProcess:
        """Start the node and wait until it is ready; raises RuntimeError with its log if it exits first."""
        self.launch()
        try:
            self.wait_until_ready()
        except BaseException:
            self.kill()
            raise
        return self

    def launch(self) -> None:
        """Start the node without waiting for it; its ports are not known yet."""
        self.addresses = {}
        addresses = [argument for plane in PLANES for argument in (f"--{plane}-addr", "127.0.0.1:0")]
        arguments = ["serve", "--data-dir", str(self.data_dir), "--log-format", "json", *addresses]
        arguments += map(str, self._options)
        environment = {
            name: str(value) for name, value in {**os.environ, **self.environment}.items() if value is not None
        }
        with self.log_path.open("wb") as output:
            if (self.code, self.python) == (ROOT, sys.executable) and not self.wrapper and can_fork(environment):
                self._process = ForkedNode(arguments, environment, self.log_path)
                return
            self._process = subprocess.Popen(
                [*self.wrapper, self.python, "-m", "kvservice", *arguments],
                cwd=self.code,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=environment,
            )

    def wait_until_ready(self, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until the node reports that it is ready; raises RuntimeError with its log if it exits first."""
        assert self._process is not None
        for pause_s in pauses(lambda: f"the node to be ready: {self.log_path.read_text()}", timeout_s):
            is_over = self._process.poll() is not None
            is_ready = any(line.get("event") == "node_ready" for line in self.events())
            # Only now, or a node that starts between the two reads would be ready without addresses.
            self.read_addresses()
            if is_ready:
                return
            if is_over:
                raise RuntimeError(f"the node ended with {self._process.returncode}: {self.log_path.read_text()}")
            time.sleep(pause_s)

    def read_addresses(self) -> None:
        """Record the listening addresses that the node has logged so far."""
        for line in self.events():
            if line.get("event") == "listening":
                host, _, port = str(line["address"]).rpartition(":")
                self.addresses[str(line["plane"])] = (host, int(port))

    def events(self) -> list[dict[str, object]]:
        """Return the log lines written so far; a line that is not complete yet, or no JSON, is left out."""
        lines = self.log_path.read_bytes().split(b"\n")[:-1]
        return [json.loads(line) for line in lines if line.startswith(b"{") and line.endswith(b"}")]

    def wait_for_events(self, name: str, count: int = 1) -> list[dict[str, object]]:
        """Wait until the node has logged the event ``name`` at least ``count`` times, and return those log lines.

        Tests need to wait because a node may send a reply before it writes the related log line.
        """
        attempts = pauses(lambda: f"{len(found)} of {count} {name}", progress=lambda: len(found))
        while len(found := [line for line in self.events() if line.get("event") == name]) < count:
            time.sleep(next(attempts))
        return found

    def connect(self, plane: str = "resp") -> socket.socket:
        """Return a connected socket with a timeout."""
        return socket.create_connection(self.addresses[plane], TIMEOUT_S)

    @property
    def resident_bytes(self) -> int:
        """The resident memory of the process."""
        pages = int(Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    @property
    def is_running(self) -> bool:
        """Whether the process is running."""
        return self._process is not None and self._process.poll() is None

    def stop(self) -> int:
        """Request a graceful shutdown (SIGTERM); return the exit code."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM)
        return self._process.wait(TIMEOUT_S)

    def pause(self) -> None:
        """Pause the process (SIGSTOP), and wait until all its threads have stopped."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        """Resume a paused process."""
        assert self._process is not None
        self._process.send_signal(signal.SIGCONT)

    @staticmethod
    def redan(*arguments: str) -> tuple[int, str]:
        """Run a command of `redan`; return its exit code and what it printed."""
        ended = subprocess.run(
            [sys.executable, "-m", "kvservice", *arguments],
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=TIMEOUT_S,
            check=False,
        )
        return ended.returncode, ended.stdout.decode()

    def wait(self) -> int:
        """Wait until the node exits by itself; return the exit code."""
        assert self._process is not None
        return self._process.wait(TIMEOUT_S)

    def client(self) -> redis.Redis:
        """Return a Redis client that never retries a command."""
        return redis.Redis(port=self.addresses["resp"][1], socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))

    def kill(self) -> None:
        """Stop the process at once (SIGKILL); harmless if it has ended."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(TIMEOUT_S)

    def __enter__(self) -> NodeProcess:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()


def readyz(node: NodeProcess) -> tuple[int, str]:
    """Return the response to the readiness probe."""
    host, port = node.addresses["admin"]
    try:
        with urllib.request.urlopen(f"http://{host}:{port}/readyz", timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
