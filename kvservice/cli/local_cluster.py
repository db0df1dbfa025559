"""Runs a cluster of ``redan serve`` processes on this machine, and chooses their ports.

Guarantees: all started processes have exited when ``stop`` returns; they get SIGTERM, then SIGKILL after STOP_SECONDS.
    Nothing restarts by itself. A reused directory gets the same ports, because the members have stored them.
    No other local cluster chooses these ports until ``stop``.
Leaves to the caller: printing, and signal handling (cli/dev).
Layout: the directory holds cluster.json (the ports of each node), cluster-secret, NAME/data and NAME/node.log. The
    nodes are named n1, n2, …; with shards s0-n1, s0-n2, … s1-n1, …
"""

from __future__ import annotations

import http.client
import json
import random
import re
import secrets
import socket
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

from kvservice.cluster.peer_access import is_local_only
from kvservice.settings.config import Config
from persistence.portable import reuse_address

HOST: Final = "127.0.0.1"
LISTENERS: Final = ("resp", "grpc", "peer", "admin", "cluster")
FIRST_PORTS: Final = {
    "resp": 7001, "grpc": 7101, "peer": 7201, "admin": 7301, "cluster": 7501, "resp-tls": 7601, "grpc-tls": 7701
}  # fmt: skip
"""The first node's ports, which are easy to remember. Used if they and the following ones are free."""
SPARE_PORTS: Final[Sequence[int]] = range(10_000, 20_000)
"""Used otherwise. They lie below the ephemeral ports, which the kernel may give to any connection at any time."""
NODES: Final = 3
STOP_SECONDS: Final = 20.0
PROBE_SECONDS: Final = 1.0
LOG_TAIL_BYTES: Final = 4096
ADVICE: Final = "leave that flag out, or name another --dir"


class NoCluster(Exception):  # noqa: N818 - it says what happened
    """The directory cannot be used, at least for now. The message is for the user."""


class PortsTaken(NoCluster):
    """The ports stored in an existing directory are in use, or too few are free."""


class LocalNode:
    """One node process."""

    def __init__(self, name: str, directory: Path, ports: Mapping[str, int]) -> None:
        self.name = name
        self.directory = directory
        self.ports = ports
        self.shard = _shard_of(name)
        self._process: subprocess.Popen[bytes] | None = None
        self._arguments: Sequence[str] = ()

    @property
    def log_path(self) -> Path:
        """The file that receives the node's log messages."""
        return self.directory / "node.log"

    @property
    def pid(self) -> int:
        """Process id; 0 before the start."""
        return self._process.pid if self._process is not None else 0

    def own_flags(self) -> list[str]:
        """Return the flags of ``redan serve`` that differ between the nodes."""
        flags = ["--name", self.name, "--data-dir", str(self.directory / "data")]
        for listener, port in self.ports.items():
            flags += [f"--{listener}-addr", f"{HOST}:{port}"]
        return flags

    def start(self, arguments: Sequence[str]) -> None:
        """Start the process in its own session, so that Ctrl-C in the terminal does not reach it."""
        self._arguments = arguments
        self.directory.mkdir(parents=True, exist_ok=True)
        command = [sys.executable, "-P", "-m", "kvservice", "serve", *self.own_flags()]
        with self.log_path.open("ab") as log:
            self._process = subprocess.Popen(
                [*command, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def start_again(self) -> None:
        """Start a node that has exited, with the same flags and data."""
        self.start(self._arguments)

    def exit_code(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        return self._process.poll() if self._process is not None else None

    def is_ready(self) -> bool:
        """Return whether the node's /readyz succeeds."""
        return self._get("/readyz") is not None

    def is_leader(self) -> bool:
        """Return whether the node's metrics say that it is the leader."""
        return re.search(rb"^redan_raft_is_leader 1", self._get("/metrics") or b"", re.MULTILINE) is not None

    def _get(self, path: str) -> bytes | None:
        connection = http.client.HTTPConnection(HOST, self.ports["admin"], timeout=PROBE_SECONDS)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read() if response.status == 200 else None
        except OSError, http.client.HTTPException:
            return None
        finally:
            connection.close()

    def last_lines(self) -> list[str]:
        """Return the last lines of the node's log, as text."""
        with self.log_path.open("rb") as log:
            log.seek(max(0, log.seek(0, 2) - LOG_TAIL_BYTES))
            lines = log.read().decode(errors="replace").splitlines()[-5:]
        return [_as_text(line) for line in lines]

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit."""
        self.wait(monotonic())

    def ask_to_stop(self) -> None:
        """Send SIGTERM."""
        if self._process is not None and self._process.poll() is None:
            self._process.terminate()

    def wait(self, deadline: float) -> None:
        """Wait for the process to exit, and kill it at ``deadline`` (a ``monotonic`` time)."""
        if self._process is None:
            return
        try:
            self._process.wait(max(0.0, deadline - monotonic()))
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


class LocalCluster:
    """The node processes of one cluster."""

    def __init__(
        self, directory: Path, count: int | None, shards: int | None = None, tls_listeners: Sequence[str] = ()
    ) -> None:
        # count: the nodes of each shard. For None, use what the directory stores, or else a default. Raises NoCluster.
        # tls_listeners: more listeners for the nodes of a new directory, such as "resp-tls".
        self.directory = directory
        with ExitStack() as reserved:
            by_name = _ports_of_all(directory, count, shards, tls_listeners, reserved)
            self._reserved = reserved.pop_all()
        self.nodes = [LocalNode(name, directory / name, ports) for name, ports in by_name.items()]
        self.shards = _count_shards([node.name for node in self.nodes])
        """The number of shards; 0 for a cluster that is not prepared for them."""

    def secret_flags(self, config: Config) -> list[str]:
        """Return the flags for a secret of the directory, unless ``config`` decides on one. Raises NoCluster."""
        if not is_local_only(config) or "cluster_secret" in config.model_fields_set:
            return []
        path = self.directory / "cluster-secret"
        try:
            path.touch(0o600)
            if not path.read_bytes():
                path.write_text(secrets.token_hex() + "\n")
        except OSError as error:
            raise NoCluster(f"{path} cannot be used: {error.strerror}") from error
        return ["--cluster-secret-file", str(path)]

    def start(self, arguments: Sequence[str]) -> None:
        """Start all nodes. ``arguments`` are extra flags for ``redan serve``."""
        home = ",".join(f"{HOST}:{node.ports['peer']}" for node in self.nodes if not node.shard)
        for node in self.nodes:
            members = [f"{each.name}={HOST}:{each.ports['peer']}" for each in self.nodes if each.shard == node.shard]
            of_shard = ["--shard", str(node.shard), "--home", home] if node.shard else []
            node.start(["--initial-cluster", ",".join(members), *of_shard, *arguments])

    def stop(self) -> None:
        """Send SIGTERM to all nodes, wait for them to exit, and release the ports."""
        # A stopping leader tries to transfer leadership. If all nodes stop together, there is no transfer to wait for.
        for node in self.nodes:
            node.ask_to_stop()
        deadline = monotonic() + STOP_SECONDS
        for node in self.nodes:
            node.wait(deadline)
        self._reserved.close()


def _as_text(line: str) -> str:
    """Return a JSON log message as its level, event and other fields, and any other line unchanged."""
    try:
        fields = json.loads(line)
        words = [fields.pop("level"), fields.pop("event")]
    except ValueError, KeyError, TypeError, AttributeError:
        return line
    words += [f"{name}={value}" for name, value in fields.items() if name not in ("timestamp", "node", "component")]
    return " ".join(words)


def _shard_of(name: str) -> int:
    found = re.match(r"s(\d+)-", name)
    return int(found[1]) if found else 0


def _count_shards(names: Iterable[str]) -> int:
    return len({_shard_of(name) for name in names if name.startswith("s")})


def _ports_of_all(
    directory: Path, count: int | None, shards: int | None, tls_listeners: Sequence[str], reserved: ExitStack
) -> dict[str, dict[str, int]]:
    """Reserve and return each node's ports: those stored in the directory, or else free ones, which are then stored."""
    ports_file = directory / "cluster.json"
    if ports_file.exists():
        ports = _stored_ports(ports_file)
        stored_shards = _count_shards(ports)
        if shards not in (None, stored_shards):
            raise NoCluster(
                f"{directory} holds a cluster with {stored_shards or 'no'} shards, and --shards says {shards}; {ADVICE}"
            )
        if count not in (None, stored := len(ports) // max(1, stored_shards)):
            held = f"shards of {stored} node{'s' * (stored > 1)} each" if stored_shards else f"a cluster of {stored}"
            raise NoCluster(f"{directory} holds {held}, and --nodes says {count}; {ADVICE}")
        taken = [
            f"{it.name} {it.listener} {HOST}:{it.port}" for it in _flat(ports) if not _reserve([it.port], reserved)
        ]
        if taken:
            raise PortsTaken(f"{directory} holds a cluster whose addresses are in use: {', '.join(taken)}")
        if lacking := [of_node for of_node in ports.values() if "cluster" not in of_node]:
            for of_node, port in zip(lacking, _spare_ports(len(lacking), reserved), strict=True):
                of_node["cluster"] = port
            _store_ports(ports_file, ports)
        return ports
    names = [f"n{number + 1}" for number in range(count or (1 if shards else NODES))]
    if shards:
        names = [f"s{shard}-{name}" for shard in range(shards) for name in names]
    listeners = (*LISTENERS, *tls_listeners)
    ports = {name: {each: FIRST_PORTS[each] + place for each in listeners} for place, name in enumerate(names)}
    if not _reserve([each.port for each in _flat(ports)], reserved):
        free = iter(_spare_ports(len(names) * len(listeners), reserved))
        ports = {name: {listener: next(free) for listener in listeners} for name in ports}
    _store_ports(ports_file, ports)
    return ports


def _store_ports(ports_file: Path, ports: Mapping[str, Mapping[str, int]]) -> None:
    """Raises NoCluster."""
    try:
        ports_file.parent.mkdir(parents=True, exist_ok=True)
        ports_file.write_text(json.dumps(ports, indent=2) + "\n")
    except OSError as error:
        raise NoCluster(f"{ports_file.parent} cannot be used: {error.strerror}") from error


def _stored_ports(ports_file: Path) -> dict[str, dict[str, int]]:
    """Read what ``_store_ports`` wrote. Raises NoCluster."""
    try:
        ports: dict[str, dict[str, int]] = json.loads(ports_file.read_text())
        # A directory of 0.6.0 has cluster ports only if it has shards.
        return {
            name: {each: int(stored[each]) for each in LISTENERS if each != "cluster" or each in stored}
            for name, stored in ports.items()
        }
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise NoCluster(f"{ports_file} cannot be read: {error!r}; name another --dir") from error


class _Port(NamedTuple):
    name: str
    port: int
    listener: str


def _flat(ports: Mapping[str, Mapping[str, int]]) -> list[_Port]:
    return [_Port(name, port, listener) for name, listeners in ports.items() for listener, port in listeners.items()]


def _reserve(ports: Iterable[int], reserved: ExitStack) -> bool:
    """Reserve all ports until ``reserved`` is closed, or none of them if one is in use; return which it was.

    A node binds its ports only a second after they were chosen, and may be down for a while. To keep another
    `redan dev` from choosing them meanwhile, the UDP port of the same number serves as a lock.
    """
    with ExitStack() as locks:
        for port in ports:
            try:
                locks.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, port))
                with socket.socket() as probe:
                    reuse_address(probe)
                    probe.bind((HOST, port))
            except OSError:
                return False
        reserved.push(locks.pop_all())
    return True


def _spare_ports(count: int, reserved: ExitStack) -> list[int]:
    """Reserve some of SPARE_PORTS. Raises NoCluster."""
    # In random order, so that clusters which are kept in directories seldom get the same ports.
    free = (port for port in random.sample(SPARE_PORTS, len(SPARE_PORTS)) if _reserve([port], reserved))
    if len(ports := list(islice(free, count))) < count:
        raise PortsTaken(f"cannot reserve {count} ports from {min(SPARE_PORTS)} to {max(SPARE_PORTS)} on {HOST}")
    return ports
