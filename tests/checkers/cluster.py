"""A cluster of real processes on loopback ports, seen only through its ports and its logs."""

from __future__ import annotations

import json
import os
import re
import socket
import ssl
import struct
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import grpc

from tests.checkers.plan import FOLLOWER_LEASE, Plan
from tests.checkers.resp import HOST, REPLY_TIMEOUT_S, Connection, ErrorReply
from tests.checkers.tools import HISTORIES
from tests.harness.certificates import authority, certificate
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.released.programs import released_program
from tests.released.releases import LATEST

PATIENCE_S = 60.0
# A cluster has a block of ports to itself, so that no other program takes the port of a node that is down. The blocks
# lie below the ports that the kernel and the other tests hand out.
BLOCK_PORTS = 64
BLOCKS = range(10_000, 17_000, BLOCK_PORTS)
# Small files, so that snapshots are taken and logs are cut all the time.
COMMON_FLAGS = (
    *("--snapshot-every-bytes", "1mb", "--wal-segment-bytes", "256kb"),
    *("--enable-debug-command", "local", "--log-format", "json"),
)
# In this order, a node changes between follower-lease and each other mode in both directions.
SWITCHED_READ_MODES = (FOLLOWER_LEASE, "linearizable", FOLLOWER_LEASE, "lease")
CHANNEL_OPTIONS = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 300),
    ("grpc.max_receive_message_length", -1),
    ("grpc.enable_http_proxy", 0),
)
# A node that finds that it has diverged may repair itself, and then only its log shows that the promise was broken.
ABOUT_DIVERGENCE = re.compile(r"diverge|repair|serving_stopped")
CRASH = re.compile(r"Traceback|Fatal Python error|Segmentation fault")


class StuckError(Exception):
    """The cluster does not get into a state that it must reach, so the run cannot go on."""


def wait_for(condition: Callable[[], object], what: str):
    """Return the first true result of a function."""
    deadline = time.monotonic() + PATIENCE_S
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise StuckError(f"waited {PATIENCE_S:.0f} s for {what}")
        time.sleep(0.05)
    return result


def reserve_ports(cleanup: ExitStack) -> int:
    """Find a free block and return its first port, which stays bound as the sign that the block is taken."""
    for first in BLOCKS:
        with suppress(OSError), ExitStack() as attempt:
            attempt.enter_context(socket.create_server((HOST, first)))
            for port in range(first + 1, first + BLOCK_PORTS):
                socket.create_server((HOST, port)).close()
            cleanup.push(attempt.pop_all())
            return first
    raise OSError(f"no {BLOCK_PORTS} ports in a row are free in {BLOCKS}")


class Ports(NamedTuple):
    resp: int
    grpc: int
    resp_tls: int
    grpc_tls: int
    admin: int
    peer: int
    proxy: int
    cluster: int


class Node:
    def __init__(self, name: str, machine: int, ports: Ports, folder: Path):
        self.name = name
        self.machine = machine
        """Which of the cluster's sets of ports it uses. A member that joins takes the one that is free."""
        self.ports = ports
        self.data_dir = folder / name
        self.log_path = folder / f"{name}.log"
        self.clock_path = folder / f"{name}.clock"
        self.clock_path.write_bytes(struct.pack("q", 0))
        self.cluster_flags: list[str] = []
        self.is_on_grpc_aio = False
        self.is_released = False
        """Whether it runs the last release instead of the installed program."""
        self.planted_bug = ""
        self.starts = 0
        self.is_removed = False
        self.diverged_lines: set[int] = set()
        """The numbers of the log lines that were written while a fault made a member differ."""
        self.process: subprocess.Popen | None = None

    def call(self, *command, timeout_s: float = REPLY_TIMEOUT_S):
        """Return the reply to one command; a failed connection gives an ErrorReply too."""
        try:
            with Connection(self.ports.resp, timeout_s=timeout_s) as connection:
                return connection.call(*command)
        except OSError as error:
            return ErrorReply(repr(error))

    def info(self, section: str = "raft") -> dict[str, str]:
        text = self.call("INFO", section, timeout_s=2)
        lines = text.decode().splitlines() if isinstance(text, bytes) else []
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def set_clock(self, offset_s: float) -> None:
        with self.clock_path.open("r+b") as file:
            file.write(struct.pack("q", int(offset_s * 1e9)))

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def stop(self) -> None:
        self.process.terminate()
        wait_for(lambda: self.process.poll() is not None, f"{self.name} to end after SIGTERM")
        if self.process.returncode != 0:
            raise StuckError(f"{self.name} ended with {self.process.returncode} after SIGTERM")

    def count_events(self, event: str) -> int:
        return self.log_path.read_text(errors="replace").count(f'"{event}"')

    def log_lines(self) -> list[str]:
        return self.log_path.read_text(errors="replace").splitlines()

    def defects(self) -> list[str]:
        return [
            f"{self.name}: {line}"
            for number, line in enumerate(self.log_lines())
            if is_defect(line, self.is_removed, may_diverge=number in self.diverged_lines)
        ]


def is_defect(log_line: str, node_was_removed: bool = False, *, may_diverge: bool = False) -> bool:
    """Tell whether a line reports something that no fault of the checkers excuses."""
    if CRASH.search(log_line):
        return True
    try:
        record = dict(json.loads(log_line))
    except ValueError, TypeError:
        return False
    if record.get("event") == "removed_from_cluster":
        return not node_was_removed
    names = f"{record.get('event')} {record.get('kind')}"
    return not may_diverge if ABOUT_DIVERGENCE.search(names) else record.get("level") in ("error", "critical")


class Proxy:
    """The links between the nodes; go/proxy.go describes its orders."""

    def __init__(self, machines: list[Ports], cleanup: ExitStack):
        pairs = [f"{HOST}:{ports.proxy}={HOST}:{ports.peer}" for ports in machines]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen([HISTORIES, "proxy", *pairs], stdin=pipe, stdout=pipe, text=True)
        cleanup.enter_context(self._process)

    def order(self, *words) -> int:
        print(*words, file=self._process.stdin, flush=True)
        return int(self._process.stdout.readline())

    def cut(self, directions: list[tuple[Node, Node]]) -> bool:
        """Hold all bytes from the first node of each pair to the second; tell whether there is such a connection."""
        return self.order("cut", *(f"{sender.machine}>{receiver.machine}" for sender, receiver in directions)) > 0

    def cut_strangers(self, nodes: list[Node]) -> bool:
        """Hold all bytes of the connections that other shards have opened to some nodes."""
        return self.order("cut", *(way for node in nodes for way in (f"-1>{node.machine}", f"{node.machine}>-1"))) > 0

    def heal(self, *, reset: bool) -> None:
        """Let the bytes that were held arrive late, or close their connections."""
        if reset:
            self.order("reset", "cut")
        self.order("cut")


class Cluster:
    """Whatever it starts is ended by the ExitStack that it is given."""

    def __init__(self, plan: Plan, folder: Path, cleanup: ExitStack, *, with_proxy: bool):
        self.plan = plan
        self.folder = folder
        self.cleanup = cleanup
        first = reserve_ports(cleanup)
        self.spare_ports = (first + 1, first + BLOCK_PORTS - 1)
        count = len(Ports._fields)
        starts = range(first + 2, first + BLOCK_PORTS - count, count)
        self.machines = [Ports(*range(start, start + count)) for start in starts[: plan.nodes + 1]]
        self.proxy = Proxy(self.machines, cleanup) if with_proxy else None
        self.certificate = certificate(folder / "tls", "all", authority(folder / "tls", "ca")) if plan.tls else None
        self.nodes: list[Node] = []
        """The members."""
        self.all_nodes: list[Node] = []
        """Also those that were removed, or are no part of the cluster."""
        self.shard_flags: list[str] = []
        self.shards = [self]
        """In shard 0, all shards by number."""

    def found(self) -> None:
        for number in range(self.plan.nodes):
            self.nodes.append(node := self.new_node())
            node.is_on_grpc_aio = number < self.plan.grpc_aio_nodes
            node.is_released = number < self.plan.released_nodes
        members = ",".join(f"{node.name}={self.peer_address(node)}" for node in self.nodes)
        for node in self.nodes:
            node.cluster_flags = ["--initial-cluster", members]
            self.start(node)
        self.wait_until_all_serve()

    def new_node(self) -> Node:
        machine = min(set(range(len(self.machines))) - {node.machine for node in self.nodes})
        node = Node(f"n{len(self.all_nodes) + 1}", machine, self.machines[machine], self.folder)
        self.all_nodes.append(node)
        self.cleanup.callback(node.kill)
        return node

    def peer_address(self, node: Node) -> str:
        return f"{HOST}:{node.ports.proxy if self.proxy else node.ports.peer}"

    def start(self, node: Node) -> None:
        wrapper, planted_bug = Path(__file__).with_name("start_node.py"), node.planted_bug or self.plan.planted_bug
        command = [self.plan.python, "-P", wrapper, node.clock_path, planted_bug, "serve", *self._flags(node)]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("REDAN_")}
        environment["PYTHONFAULTHANDLER"] = "1"
        environment["REQUEST_IDS_MAX"] = str(self.plan.request_ids_max)
        if node.is_on_grpc_aio:
            environment |= ON_GRPC_AIO
        if node.is_released:
            code, python, variables, _level = released_program(LATEST)
            command[0] = python
            environment |= {**variables, "PYTHONPATH": f"{code}{os.pathsep}{variables['PYTHONPATH']}"}
        with node.log_path.open("ab") as log:
            node.process = subprocess.Popen(
                command, cwd=self.folder, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        node.starts += 1
        if self.proxy:
            pids = {each.machine: each.process.pid for each in self.nodes if each.process}
            self.proxy.order("pids", *(pids.get(machine, 0) for machine in range(len(self.machines))))

    def _read_mode(self, node: Node) -> str:
        if self.plan.switches_read_mode:
            return SWITCHED_READ_MODES[(node.machine + node.starts) % len(SWITCHED_READ_MODES)]
        return self.plan.read_mode

    def _flags(self, node: Node) -> list:
        flags = ["--name", node.name, "--data-dir", node.data_dir, "--read-mode", self._read_mode(node), *COMMON_FLAGS]
        flags += ["--advertise-peer-addr", self.peer_address(node), *node.cluster_flags, *self.shard_flags]
        planes = ["resp", "grpc", "admin", "peer", *["cluster"] * (self.plan.shards > 1)]
        if files := self.certificate:
            planes += ["resp_tls", "grpc_tls"]
            for prefix in ("--tls", "--peer-tls"):
                flags += [f"{prefix}-cert", files.certificate, f"{prefix}-key", files.key]
                flags += [f"{prefix}-ca", files.authority]
        for plane in planes:
            flags += [f"--{plane.replace('_', '-')}-addr", f"{HOST}:{getattr(node.ports, plane)}"]
        return flags

    def connect(self, ports: Ports) -> Connection:
        """Connect as a client of a checker does: by TLS, if the plan says so."""
        if self.certificate is None:
            return Connection(ports.resp)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.certificate.authority)
        context.load_cert_chain(self.certificate.certificate, self.certificate.key)
        return Connection(ports.resp_tls, context)

    def channel(self, ports: Ports) -> grpc.Channel:
        if (files := self.certificate) is None:
            return grpc.insecure_channel(f"{HOST}:{ports.grpc}", CHANNEL_OPTIONS)
        pems = [path.read_bytes() for path in (files.authority, files.key, files.certificate)]
        return grpc.secure_channel(f"{HOST}:{ports.grpc_tls}", grpc.ssl_channel_credentials(*pems), CHANNEL_OPTIONS)

    def insist(self, *command):
        """Send a command that is safe to repeat until it gets a reply that is no error."""

        def attempt():
            reply = self.nodes[0].call(*command)
            return None if isinstance(reply, ErrorReply) else [reply]

        return wait_for(attempt, f"a reply to {command[:2]}")[0]

    def has_redis_8(self) -> bool:
        """Return whether the nodes know the commands of Redis 8, which the first releases lack."""
        return self.insist("COMMAND", "INFO", "XACKDEL") != [None]

    def wait_until_serves(self, node: Node) -> None:
        reply = None

        def takes_a_write() -> bool:
            nonlocal reply
            if node.process.poll() is not None:
                raise StuckError(f"{node.name} ended by itself with {node.process.returncode}")
            if (reply := node.call("DEL", "no such key", timeout_s=10)) == 0:
                return True
            if node.defects():
                raise StuckError(f"{node.name} has logged a defect and does not serve")
            return False

        try:
            wait_for(takes_a_write, f"{node.name} to take a write")
        except StuckError as error:
            # A node logs nothing while it has no stream to the leader, or while that stream is silent.
            (self.folder / f"{node.name}.info").write_text(json.dumps(node.info("everything"), indent=0))
            raise StuckError(f"{error}; its last reply was {reply!r}") from None

    def wait_until_all_serve(self) -> None:
        for node in self.nodes:
            self.wait_until_serves(node)

    def wait_until_applied(self, nodes: list[Node]) -> None:
        """Wait until each of some nodes has applied all that one of them knows to be committed now."""

        def lowest_applied() -> int:
            return min(int(node.info().get("raft_applied_index", -1)) for node in nodes)

        committed = max(int(node.info().get("raft_commit_index", 0)) for node in nodes)
        wait_for(lambda: lowest_applied() >= committed, f"all nodes to apply entry {committed}")

    def leader(self) -> Node:
        def of_newest_term() -> Node | None:
            infos = [(node.info(), node) for node in self.nodes]
            leaders = {int(info["raft_term"]): node for info, node in infos if info.get("raft_role") == "leader"}
            return leaders[max(leaders)] if leaders else None

        return wait_for(of_newest_term, "a leader")

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.nodes if other is not node]

    def restart_all(self) -> None:
        """Kill all nodes at once and start them again."""
        for node in self.nodes:
            node.process.kill()
        for node in self.nodes:
            node.process.wait()
        for node in self.nodes:
            self.start(node)

    def digests(self, nodes: list[Node]) -> dict[str, str]:
        """Return the digest of each node's keys, once they are equal or all nodes have applied the same entries."""

        def applied() -> list[str | None]:
            return [node.info().get("raft_applied_index") for node in nodes]

        def attempt() -> dict[str, str] | None:
            before = applied()
            digests = {node.name: node.call("DEBUG", "DIGEST") for node in nodes}
            if not all(isinstance(digest, bytes) for digest in digests.values()):
                if defects := self.defects():
                    raise StuckError(f"no digests after {len(defects)} defects: {digests}")
                return None
            is_settled = len(set(digests.values())) == 1 or (before[0] and len({*before, *applied()}) == 1)
            return {name: digest.decode() for name, digest in digests.items()} if is_settled else None

        return wait_for(attempt, "all nodes to apply the same entries")

    def defects(self) -> list[str]:
        return [defect for node in self.all_nodes if node.process for defect in node.defects()]
