"""The process that owns the nodes of a ``Cluster`` and their directory. Arguments: TIMEOUT NODES [FLAG...].

It reads one request from each line of its input, and writes the JSON of an error and a result for each.

Guarantees: it kills the nodes and removes the directory on `close`, on SIGTERM, and when its parent has ended, even by
SIGKILL.
"""

from __future__ import annotations

import json
import os
import select
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic, sleep
from typing import Final

from kvservice.cli.local_cluster import HOST, LocalCluster, LocalNode, NoCluster
from kvservice.cli.local_settings import checked_settings
from kvservice.settings.config import Config
from kvservice.settings.sources import ConfigError
from redan_testing.logins import login_of, tls_files_of

TLS_LISTENERS: Final = ("resp-tls", "grpc-tls")
POLL_SECONDS: Final = 0.05
PARENT: Final = os.getppid()


class Supervisor:
    """Carries out the requests. Its methods raise NoCluster."""

    def __init__(self, cluster: LocalCluster, flags: Sequence[str], config: Config, timeout_seconds: float) -> None:
        self._config = config
        self._cluster = cluster
        self._flags = flags
        self._timeout_seconds = timeout_seconds
        self._running = {node.name: node for node in cluster.nodes}
        self._nodes = dict(self._running)

    def start(self) -> list[dict[str, object]]:
        """Start all nodes, and return the fields of each ``Node``."""
        self._cluster.start([*self._cluster.secret_flags(self._config), *self._flags])
        self.leader()
        return [_describe(node, self._config) for node in self._cluster.nodes]

    def leader(self) -> str:
        """Return the name of the leader."""
        if not self._has_majority():
            raise NoCluster(f"{len(self._running)} of {len(self._nodes)} nodes run, too few to elect a leader")
        leaders: list[str] = []

        def has_one_leader() -> bool:
            leaders[:] = [name for name, node in self._running.items() if node.is_leader()]
            return len(leaders) == 1 and all(node.is_ready() for node in self._running.values())

        self._wait_until(has_one_leader)
        return leaders[0]

    def kill(self, name: str) -> None:
        """Kill a node if it runs."""
        self._running.pop(name, self._nodes[name]).kill()

    def restart(self, name: str) -> None:
        """Kill a node and start it again."""
        self.kill(name)
        self._nodes[name].start_again()
        self._running[name] = self._nodes[name]
        if self._has_majority():
            self.leader()

    def _has_majority(self) -> bool:
        return 2 * len(self._running) > len(self._nodes)

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = monotonic() + self._timeout_seconds
        while not condition():
            _exit_with_parent()
            for name, node in self._running.items():
                if (code := node.exit_code()) is not None:
                    raise NoCluster("\n".join([f"{name} has exited with code {code}:", *node.last_lines()]))
            if monotonic() > deadline:
                raise NoCluster(f"the nodes are not ready after {self._timeout_seconds:g} s")
            sleep(POLL_SECONDS)


def _describe(node: LocalNode, config: Config) -> dict[str, object]:
    user, password = login_of(config)
    resp_tls, grpc_tls = (_fixed_port(config, listener) or node.ports.get(listener) for listener in TLS_LISTENERS)
    return {
        "name": node.name,
        "host": HOST,
        "port": node.ports["resp"],
        "cluster_port": node.ports["cluster"],
        "grpc_address": f"{HOST}:{node.ports['grpc']}",
        "http_url": f"http://{HOST}:{node.ports['admin']}",
        "log_path": str(node.log_path),
        "user": user,
        "password": password,
        "tls_port": resp_tls,
        "grpc_tls_address": grpc_tls and f"{HOST}:{grpc_tls}",
        "tls_files": tls_files_of(config),
    }


def _fixed_port(config: Config, listener: str) -> int:
    """Return the port that the user has chosen for a listener, or 0."""
    address = getattr(config, f"{listener.replace('-', '_')}_addr")
    return address.port if address else 0


def _exit_with_parent() -> None:
    if os.getppid() != PARENT:
        sys.exit()


def _serve(supervisor: Supervisor) -> None:
    while True:
        while not select.select([sys.stdin], [], [], POLL_SECONDS)[0]:
            _exit_with_parent()
        request, *arguments = sys.stdin.readline().split() or ["close"]
        if request == "close":
            return
        try:
            reply = "", getattr(supervisor, request)(*arguments)
        except NoCluster as error:
            reply = str(error), None
        _reply(reply)


def _reply(reply: tuple[str, object]) -> None:
    os.write(sys.stdout.fileno(), json.dumps(reply).encode() + b"\n")


def main(timeout: str, nodes: str, *flags: str) -> None:
    """Run a cluster until it is no longer needed."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit())
    try:
        config = checked_settings(flags, int(nodes))
    except ConfigError as error:
        sys.stdin.readline()
        _reply(("\n".join(error.problems), None))
        return
    # A node would choose port 0 anew at each start, so such a port is chosen here too.
    listeners = [listener for listener in TLS_LISTENERS if config.tls_cert and not _fixed_port(config, listener)]
    flags = tuple(flag for flag in flags if not flag.startswith(tuple(f"--{one}-addr=" for one in listeners)))
    with TemporaryDirectory(prefix="redan-test-") as directory:
        cluster = LocalCluster(Path(directory), int(nodes), tls_listeners=listeners)
        try:
            with suppress(BrokenPipeError):
                _serve(Supervisor(cluster, flags, config, float(timeout)))
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            for node in cluster.nodes:
                node.kill()
            cluster.stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
