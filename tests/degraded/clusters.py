"""The benchmarks' clusters of Redan and etcd, with a network namespace and a controllable disk for each node.

Guarantees: both have the same operations. One that the server refuses or does not answer raises one of FAILURES.
"""

from __future__ import annotations

import json
import re
import secrets
import shutil
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final, NamedTuple

import grpc
import hiredis
from google.protobuf import any_pb2

from bench.lib.clusters import NODES, Cluster, Etcd, RedanCluster, fetch
from bench.lib.resp_client import RespClient
from bench.lib.servers import free_port
from tests.degraded.faults import Disk, repeating
from tests.harness.links import NAMESPACES, NamespaceLinks, inside
from tests.harness.small_disk import small_disk
from tests.harness.waiting import until

MIB: Final = 1 << 20
CLIENT_TIMEOUT_S: Final = 10.0
"""Longer than etcd's own timeout of 7 s, so that the client does not end a write that either side would complete."""
FAILURES: Final = (OSError, HTTPException, hiredis.ReplyError)
NAMES: Final = [f"n{number}" for number in range(NODES + 1)]
"""The last one is for a node that joins."""


class Finding(NamedTuple):
    """Something wrong that the status reports."""

    title: str
    advice: str = ""
    is_alarm: bool = True
    """False for a headline, which can come before any alarm."""


class DegradedCluster(Cluster):
    """What the two sides have in common."""

    links: NamespaceLinks
    disks: list[Disk]

    @contextmanager
    def started(self, volume_bytes: int | None, logs: Path) -> Iterator[None]:
        """Run the nodes, and move this thread into their network. Without a size, they share the machine's disk."""
        with self, NamespaceLinks([*NAMES, "clients"]) as self.links, ExitStack() as stack:
            self.hosts = [self.links.address(name) for name in NAMES]
            self.disks = [Disk(self.folder / f"disk{number}") for number in range(len(NAMES))]
            if volume_bytes:
                for number in self.numbers:
                    stack.enter_context(small_disk(self.folder / NAMES[number], volume_bytes))
            stack.enter_context(inside(self.links.namespace("clients")))
            try:
                self.start()
                yield
            finally:
                for number in self.running():
                    self.kill(number)
                logs.mkdir(parents=True, exist_ok=True)
                for log in self.folder.glob("log*"):
                    shutil.copy(log, logs)

    def command(self, number: int) -> list[str]:
        namespace = NAMESPACES / self.links.namespace(NAMES[number])
        return ["nsenter", f"--net={namespace}", *self.disks[number].wrapper, *super().command(number)]

    def running(self) -> list[int]:
        return [number for number, process in list(self._processes.items()) if process.poll() is None]

    def stop(self, number: int, grace_s: float) -> int:
        """Stop a node as the kubelet does, with SIGKILL after the grace period; return its exit code."""
        process = self._processes[number]
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(grace_s)
        self.kill(number)
        return process.returncode

    def resize_volumes(self, size_bytes: int) -> None:
        for number in self.numbers:
            subprocess.run(["mount", "-o", f"remount,size={size_bytes}", self.folder / NAMES[number]], check=True)

    @contextmanager
    def filled_volume(self, number: int) -> Iterator[None]:
        """Take all free space of a node's volume, and again whenever the node frees some."""
        junk = self.folder / NAMES[number] / "another program"

        def fill() -> None:
            with suppress(OSError), junk.open("ab", buffering=0) as file:
                while file.write(bytes(MIB)):
                    pass

        try:
            with repeating(fill, 0.1):
                yield
        finally:
            junk.unlink()

    def peak_bytes(self) -> int:
        """Return the most resident memory that any of the running nodes has had."""
        peaks_kib = []
        for number in self.running():
            with suppress(OSError):
                status = Path(f"/proc/{self._processes[number].pid}/status").read_text()
                peaks_kib += re.findall(r"VmHWM:\s+(\d+)", status)
        return max(map(int, peaks_kib), default=0) * 1024

    def ask_all(self, ask: Callable[[int], Any]) -> dict[int, Any]:
        """Ask the running nodes in parallel; return the answers of those that give one."""
        with ThreadPoolExecutor(len(NAMES)) as pool:
            calls = {number: pool.submit(ask, number) for number in self.running()}
        return {number: call.result() for number, call in calls.items() if not isinstance(call.exception(), FAILURES)}

    def put_anywhere(self, numbers: Sequence[int], key: bytes, value: bytes) -> bool:
        """Try a write through one node after another; return whether any has acknowledged it."""
        for number in numbers:
            with suppress(*FAILURES):
                self.put(number, key, value)
                return True
        return False

    def put(self, number: int, key: bytes, value: bytes, timeout_s: float = CLIENT_TIMEOUT_S) -> None:
        raise NotImplementedError

    def get(self, number: int, key: bytes) -> bytes | None:
        raise NotImplementedError

    def delete(self, number: int, key: bytes) -> None:
        raise NotImplementedError

    def missing(self, number: int, keys: Sequence[bytes]) -> set[bytes]:
        """Return those of the keys that a node does not have."""
        raise NotImplementedError

    def value_bytes_max(self) -> int:
        raise NotImplementedError

    def term(self) -> int:
        """Return the highest term of any node."""
        raise NotImplementedError

    def findings(self) -> list[Finding]:
        """Return what the status says is wrong."""
        raise NotImplementedError


class DegradedRedan(DegradedCluster, RedanCluster):
    """Uses no gRPC, whose threads would stay in the network namespace in which they began."""

    def __init__(self, options: Sequence[str] = (), checkout: Path | None = None) -> None:
        # Without a secret, the status would always have an alarm about the peer port.
        options = ["--protected-mode", "no", "--cluster-secret", secrets.token_hex(), *options]
        super().__init__(options=options, checkout=checkout)

    def _membership(self, number: int) -> list[str]:
        peers = {NAMES[n]: f"{self.hosts[n]}:{self.peer_ports[n]}" for n in range(NODES)}
        if number < NODES:
            return ["--initial-cluster", ",".join(map("=".join, peers.items()))]
        return ["--join", ",".join(peers.values()), "--promote-learners", "yes"]

    def add_node(self) -> int:
        """Start a node that joins the cluster; return its number."""
        for ports in (self.resp_ports, self.client_ports, self.peer_ports, self._admin_ports):
            ports.append(free_port())
        self.start_node(NODES)
        self.numbers = range(NODES + 1)
        return NODES

    def client(self, number: int, timeout_s: float = CLIENT_TIMEOUT_S) -> RespClient:
        client = RespClient(self.resp_ports[number], self.hosts[number])
        client.socket.settimeout(timeout_s)
        return client

    def call(self, number: int, *args: bytes, timeout_s: float = CLIENT_TIMEOUT_S) -> Any:
        with self.client(number, timeout_s) as client:
            reply = client.call(*args)
        if isinstance(reply, hiredis.ReplyError):
            raise reply
        return reply

    def put(self, number: int, key: bytes, value: bytes, timeout_s: float = CLIENT_TIMEOUT_S) -> None:
        self.call(number, b"SET", key, value, timeout_s=timeout_s)

    def get(self, number: int, key: bytes) -> bytes | None:
        return self.call(number, b"GET", key)

    def delete(self, number: int, key: bytes) -> None:
        self.call(number, b"DEL", key)

    def missing(self, number: int, keys: Sequence[bytes]) -> set[bytes]:
        return {key for key, value in zip(keys, self.call(number, b"MGET", *keys), strict=True) if value is None}

    def value_bytes_max(self) -> int:
        return int(self.call(self.running()[0], b"CONFIG", b"GET", b"proto-max-bulk-len")[1])

    def leader(self) -> int | None:
        state = self._cluster_state()
        return NAMES.index(state["node"]) if state and state["leader"] == state["node"] else None

    def term(self) -> int:
        return max(state["term"] for state in until(self._states, "a node that answers"))

    def findings(self) -> list[Finding]:
        if (state := self._cluster_state()) is None:
            return [Finding("No node answers", is_alarm=False)]
        alarms = [Finding(alarm["title"], " ".join([alarm["text"], *alarm["commands"]])) for alarm in state["alarms"]]
        return alarms if state["state"] == "well" else [Finding(state["headline"], is_alarm=False), *alarms]

    def is_ready(self, number: int) -> bool:
        try:
            self._get(number, "readyz")
        except FAILURES:
            return False
        return True

    def count_events(self, number: int, event: str) -> int:
        return len(re.findall(rf'"event": ?"{event}"', (self.folder / f"log{number}").read_text()))

    def _cluster_state(self) -> dict[str, Any] | None:
        """Return the leader's view, or else another node's, as `redan ctl status` does."""
        return max(self._states(), key=lambda state: (state["leader"] == state["node"], state["term"]), default=None)

    def _states(self) -> list[dict[str, Any]]:
        return [json.loads(body) for body in self.ask_all(lambda number: self._get(number, "v1/cluster")).values()]

    def _get(self, number: int, path: str) -> bytes:
        return fetch(f"http://{self.hosts[number]}:{self._admin_ports[number]}/{path}")


class DegradedEtcd(DegradedCluster, Etcd):
    """Writes with gRPC, because etcd's JSON gateway is far slower for large values.

    gRPC connects from its own threads, which are outside the nodes' network, so it uses a Unix socket.
    """

    def command(self, number: int) -> list[str]:
        # etcd takes a socket's path only in the form of a host and a port, relative to its working directory.
        urls = f"http://{self.endpoints[number]},unix://socket:{number}"
        options = ["--listen-client-urls", urls, "--log-level", "info"]
        return ["env", f"--chdir={self.folder}", *super().command(number), *options]

    def start_node(self, number: int) -> None:
        (self.folder / f"socket:{number}").unlink(missing_ok=True)
        super().start_node(number)

    def put(self, number: int, key: bytes, value: bytes, timeout_s: float = CLIENT_TIMEOUT_S) -> None:
        # Any has the same encoding as a PutRequest with only a key and a value, so etcd's stubs are not needed.
        request = any_pb2.Any(type_url=key.decode(), value=value).SerializeToString()
        with grpc.insecure_channel(f"unix://{self.folder}/socket:{number}") as channel:
            try:
                channel.unary_unary("/etcdserverpb.KV/Put")(request, timeout=timeout_s)
            except grpc.RpcError as error:
                kind = TimeoutError if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED else OSError
                raise kind(error.details()) from error

    def get(self, number: int, key: bytes) -> bytes | None:
        found = self._call(number, "kv/range", _encoded(key=key), CLIENT_TIMEOUT_S).get("kvs")
        return b64decode(found[0]["value"]) if found else None

    def delete(self, number: int, key: bytes) -> None:
        self._call(number, "kv/deleterange", _encoded(key=key), CLIENT_TIMEOUT_S)

    def missing(self, number: int, keys: Sequence[bytes]) -> set[bytes]:
        request = {**_encoded(key=min(keys), range_end=max(keys) + b"\0"), "keys_only": True}
        found = self._call(number, "kv/range", request, CLIENT_TIMEOUT_S).get("kvs", ())
        return set(keys) - {b64decode(each["key"]) for each in found}

    def value_bytes_max(self) -> int:
        """Return the default of --max-request-bytes, less some room for the key and the header."""
        return 3 * MIB // 2 - 1024

    def leader(self) -> int | None:
        # A leader whose disk hangs goes on saying that it leads, so a majority must name the node.
        statuses = self.ask_all(self._status)
        named = [leader for _, leader in statuses.values()]
        return next((number for number, (own, _) in statuses.items() if 2 * named.count(own) > len(self.numbers)), None)

    def term(self) -> int:
        # Its status has the term of the last applied entry, which leaves out elections that nobody has won yet.
        logs = "".join(log.read_text() for log in self.folder.glob("log*"))
        return max(map(int, re.findall(r"became \w+ at term (\d+)", logs)))

    def findings(self) -> list[Finding]:
        healthy = self.ask_all(lambda number: fetch(f"http://{self.endpoints[number]}/health"))
        unhealthy = [NAMES[number] for number in self.numbers if number not in healthy]
        return [Finding(f"{' and '.join(unhealthy) if healthy else 'All'} unhealthy")] if unhealthy else []


def _encoded(**fields: bytes) -> dict[str, str]:
    return {name: b64encode(value).decode() for name, value in fields.items()}
