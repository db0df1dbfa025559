"""The handle of a local cluster. The nodes belong to a supervisor process (redan_testing/supervisor)."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from threading import Lock
from typing import Any, Final, Self
from urllib.parse import quote, urlencode

_PACKAGES: Final = ("kvservice", "persistence", "redan_testing", "replication")


class ClusterError(RuntimeError):
    """A node did not start, or the cluster did not get a leader in time."""


@dataclass(frozen=True, slots=True)
class Node:
    """The addresses of one node. They stay the same when it restarts."""

    name: str
    host: str
    port: int
    """The port for Redis clients."""
    cluster_port: int = field(kw_only=True)
    """The port for Redis Cluster clients."""
    grpc_address: str
    http_url: str
    log_path: Path
    """The node's log, until the cluster is closed."""
    user: str = ""
    """The user that the URLs log in as; empty for the default user."""
    password: str = field(default="", repr=False)
    tls_port: int | None = None
    """The port for Redis clients with TLS, if the node has a certificate."""
    grpc_tls_address: str | None = None
    tls_files: tuple[tuple[str, str], ...] = ()
    """The files that a client needs for TLS, each with the name of its parameter in redis-py."""

    @property
    def redis_url(self) -> str:
        """The address for Redis clients, as a URL that logs in."""
        return f"redis://{self._credentials()}{self.host}:{self.port}"

    @property
    def redis_tls_url(self) -> str:
        """The same with TLS. The query names the certificates as redis-py expects."""
        if self.tls_port is None:
            raise ClusterError("the cluster has no TLS; set tls_cert and tls_key")
        return f"rediss://{self._credentials()}{self.host}:{self.tls_port}?{urlencode(self.tls_files)}"

    def as_user(self, user: str, password: str) -> Self:
        """Return this node with URLs that log in as another user."""
        return replace(self, user=user, password=password)

    def _credentials(self) -> str:
        return f"{quote(self.user, safe='')}:{quote(self.password, safe='')}@" if self.password else ""


class Cluster:
    """Starts nodes on free ports of this machine, and waits until they are ready.

    ``settings`` are those of docs/reference/settings.md, as in ``Cluster(3, maxmemory="100mb")``.
    ``timeout`` limits each wait, in seconds. The nodes and their files are removed by ``close``, or when this process
    ends in any way.
    """

    def __init__(self, nodes: int = 3, *, timeout: float = 60.0, **settings: str | int | float | Path) -> None:
        if nodes < 1:
            raise ValueError(f"nodes must be at least 1, got {nodes}")
        flags = [f"--{name.replace('_', '-')}={value}" for name, value in settings.items()]
        self._lock = Lock()
        # In a session of its own, it survives a signal to the process group of the tests, and can clean up.
        self._supervisor = subprocess.Popen(
            [sys.executable, "-P", "-m", "redan_testing.supervisor", str(timeout), str(nodes), *flags],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True, env=_environment(),
        )  # fmt: skip
        try:
            self.nodes = tuple(map(_node_of, self._ask("start")))
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def leader(self) -> Node:
        """Wait until all running nodes are ready and one of them is the leader, and return that one."""
        name = self._ask("leader")
        return next(node for node in self.nodes if node.name == name)

    def kill(self, node: Node) -> None:
        """Kill a node with SIGKILL. Its data stays."""
        self._ask("kill", node.name)

    def kill_leader(self) -> Node:
        """Kill the leader with SIGKILL and return it, without waiting for the next one."""
        leader = self.leader()
        self.kill(leader)
        return leader

    def restart(self, node: Node) -> None:
        """Kill a node if it runs, and start it again. If a majority then runs, wait until it is ready."""
        self._ask("restart", node.name)

    def close(self) -> None:
        """Kill all nodes and remove their files. A second call does nothing."""
        if self._supervisor.returncode is None:
            # The end of the input is not enough, because a forked child of this process may hold the pipe open.
            with suppress(BrokenPipeError):
                self._supervisor.communicate("close\n")

    def _ask(self, *words: str) -> Any:
        supervisor = self._supervisor
        assert supervisor.stdin is not None
        assert supervisor.stdout is not None
        with self._lock:
            if supervisor.poll() is not None:
                raise ClusterError("the cluster is closed")
            print(*words, file=supervisor.stdin, flush=True)
            error, result = json.loads(supervisor.stdout.readline() or '["the cluster is closed", null]')
        if error:
            raise ClusterError(error)
        return result


def _node_of(fields: dict[str, Any]) -> Node:
    fields = fields | {"log_path": Path(fields["log_path"]), "tls_files": tuple(fields["tls_files"].items())}
    return Node(**fields)


def _environment() -> dict[str, str]:
    """Return the environment, without the folders in PYTHONPATH whose packages would hide those of Redan."""
    own = Path(__file__).parent.parent.resolve()
    folders = [Path(entry).resolve() for entry in os.environ.get("PYTHONPATH", "").split(os.pathsep) if entry]
    kept = [
        str(folder)
        for folder in folders
        if folder == own or not any((folder / f"{name}{end}").exists() for name in _PACKAGES for end in ("", ".py"))
    ]
    return {**os.environ, "PYTHONPATH": os.pathsep.join(kept)}
