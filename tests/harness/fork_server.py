"""Starts nodes by forking a process that has already imported Redan, because imports take most of a node's start time.

A forked node runs the ordinary entry point with its own arguments, environment and output, and is a child of the test,
so signals and exit codes work as usual.

Guarantees: consecutive nodes are forked from different fork servers, in rotation, so the members of a three-node
cluster do not share a hash seed. A fork server exits with the process that started it.
Leaves to the caller: calling ``can_fork`` first. It returns False with TEST_FORK_NODES=no. Tests of startup must set
that variable. So must tests of resident memory, because a forked process counts library pages as resident only once it
touches them.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
SERVERS: Final = 3
PR_SET_CHILD_SUBREAPER: Final = 36
POLL_S: Final = 0.005
EARLY_VARIABLES: Final = ("PYTHON", "LD_", "MALLOC_", "GLIBC_", "OPENSSL_", "LANG", "LC_", "TZ")
_ENVIRONMENT: Final = dict(os.environ)


def _network_namespace() -> str | None:
    """Return this thread's network namespace, which its child processes inherit; None without /proc."""
    with suppress(OSError):
        return os.readlink("/proc/thread-self/ns/net")
    return None


_NAMESPACE: Final = _network_namespace()


def _read_at_import(environment: dict[str, str]) -> dict[str, str]:
    """Return the environment variables that are read at startup or on import, so cannot be set after a fork."""
    return {name: value for name, value in environment.items() if name.startswith(EARLY_VARIABLES)}


def can_fork(environment: dict[str, str]) -> bool:
    """Return whether a forked node would behave like one that this thread starts with this environment."""
    if environment.get("TEST_FORK_NODES") == "no" or _NAMESPACE is None:
        return False
    return _network_namespace() == _NAMESPACE and _read_at_import(environment) == _read_at_import(_ENVIRONMENT)


class ForkedNode:
    """A forked node, with the part of ``subprocess.Popen`` that tests use."""

    def __init__(self, arguments: list[str], environment: dict[str, str], log_path: Path) -> None:
        with _lock:
            server = next(_servers)
            self.pid = server.fork([arguments, environment, str(log_path.absolute())])
        self.returncode: int | None = None
        self._reaping = threading.Lock()

    def poll(self) -> int | None:
        with self._reaping:
            if self.returncode is None:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                if pid:
                    self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode

    def wait(self, timeout: float) -> int:
        deadline = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(f"node {self.pid}", timeout)
            time.sleep(POLL_S)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class _Server:
    """A process that runs ``_serve``; it starts at the first request."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None

    def fork(self, request: list[object]) -> int:
        if self._process is None or self._process.poll() is not None:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            self._process = subprocess.Popen([sys.executable, "-m", __name__], cwd=ROOT, env=_ENVIRONMENT, **pipes)
            atexit.register(self._process.communicate)
        # The node is double-forked. As a subreaper, this process becomes its parent when the middle process exits.
        prctl = ctypes.CDLL(None).prctl
        assert prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0
        try:
            print(json.dumps(request), file=self._process.stdin, flush=True)
            return int(self._process.stdout.readline())
        except BaseException:
            # Kill the fork server, or the next request would read the process id meant for this one.
            self._process.kill()
            self._process.wait()
            raise
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))


_lock: Final = threading.Lock()
_servers: Final = cycle([_Server() for _ in range(SERVERS)])


def _serve() -> list | None:
    """Fork a node for each request line on standard input, and print its process id.

    Returns the request in the forked node, and None in the fork server once the input ends.
    """
    for line in sys.stdin:
        pid_reader, pid_writer = os.pipe()
        if (parent := os.fork()) == 0:
            if (node := os.fork()) == 0:
                os.close(pid_reader)
                os.close(pid_writer)
                return json.loads(line)
            os.write(pid_writer, b"%d" % node)
            os._exit(0)
        os.close(pid_writer)
        os.waitpid(parent, 0)
        print(int(os.read(pid_reader, 20)), flush=True)
        os.close(pid_reader)
    return None


def _import_as_a_node_does() -> None:
    gc.disable()
    sys.modules["rich"] = None
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    from kvservice.grpc import core_variables

    for prepare in (core_variables.prefer_system_names, core_variables.keep_quiet):
        prepare(os.environ)
    import kvservice.__main__
    import kvservice.cli.program
    import kvservice.cli.serve
    import kvservice.cli.setting_flags
    import kvservice.process.server  # noqa: F401


def _run_node(arguments: list[str], environment: dict[str, str], log_path: str) -> int:
    from kvservice.__main__ import main

    with open(os.devnull, "rb") as nothing, open(log_path, "ab") as log:
        for source, standard in ((nothing, 0), (log, 1), (log, 2)):
            os.dup2(source.fileno(), standard)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments
    return main()


if __name__ == "__main__":
    _import_as_a_node_does()
    if request := _serve():
        sys.exit(_run_node(*request))
