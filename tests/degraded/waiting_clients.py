"""Clients that wait for the log on every node: a blocked worker, a subscriber, a caching client, a Watch and a lock.

Each stays with its node, and connects again after an error. They run in a process of their own, because gRPC's threads
stay in the network namespace in which they began.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from threading import Thread
from typing import Final, NamedTuple

import grpc
import hiredis

from bench.lib.resp_client import RespClient
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.process import ROOT

PAUSE_S: Final = 0.2
LIFETIME_S: Final = 900
"""The timeout of every call, and the TTL of leases. No client ends a wait by itself."""
NEWS: Final = b"news"
"""A channel, and a key."""


class Address(NamedTuple):
    name: str
    host: str
    resp_port: int
    grpc_port: int


class Report(NamedTuple):
    """What has happened since the start. Clients have names such as "worker of n1"."""

    served: dict[str, int]
    """How many replies, messages, invalidations, changes or locks each client has got."""
    waited_s: dict[str, float]
    """The longest time in which each was owed something, and got neither that nor an error."""
    disconnected: list[str]
    jobs: int
    job_delays_s: list[float]
    """The longest times from the acknowledgement of a job until a worker had it, or until now."""
    jobs_missing: int
    jobs_repeated: int


class Clients:
    """The threads of the child process. Writes go through the first node that takes them."""

    def __init__(self, nodes: Sequence[Address]) -> None:
        self._nodes = nodes
        self._stubs = {
            node: kv_pb2_grpc.KVServiceStub(grpc.insecure_channel(f"{node.host}:{node.grpc_port}")) for node in nodes
        }
        self._served: Counter[str] = Counter()
        self._waited_s: dict[str, float] = {}
        self._owed_since_s: dict[str, float] = {}
        self._listening: set[str] = set()
        self._disconnected: set[str] = set()
        self._pushed_s: dict[bytes, float] = {}
        self._taken_s: dict[bytes, float] = {}
        self._repeated = 0
        self.is_producing = True
        kinds = {
            "worker": self._work, "subscriber": self._subscribe, "caching client": self._cache, "Watch": self._watch,
            "lock": self._lock,
        }  # fmt: skip
        for node in nodes:
            for kind, run in kinds.items():
                name = f"{kind} of {node.name}"
                self._served[name] = 0
                Thread(target=self._reconnect, args=(run, name, node), daemon=True).start()
        Thread(target=self._produce, daemon=True).start()

    def report(self) -> Report:
        now_s, taken_s, pushed_s = time.monotonic(), dict(self._taken_s), dict(self._pushed_s)
        waited_s = dict(self._waited_s)
        for name, since_s in dict(self._owed_since_s).items():
            waited_s[name] = max(waited_s.get(name, 0), now_s - since_s)
        delays_s = sorted((taken_s.get(job, now_s) - at_s for job, at_s in pushed_s.items()), reverse=True)
        jobs = len(pushed_s), delays_s[:3], len(pushed_s.keys() - taken_s.keys()), self._repeated
        return Report(dict(self._served), waited_s, sorted(self._disconnected), *jobs)

    def _owe(self, name: str) -> None:
        self._owed_since_s.setdefault(name, time.monotonic())

    def _heard(self, name: str, *, is_served: bool = True) -> None:
        now_s = time.monotonic()
        self._waited_s[name] = max(self._waited_s.get(name, 0), now_s - self._owed_since_s.pop(name, now_s))
        self._served[name] += is_served

    def _reconnect(self, run: Callable[[str, Address], None], name: str, node: Address) -> None:
        while True:
            self._owe(name)
            try:
                run(name, node)
            except OSError, grpc.RpcError:
                self._disconnected.add(name)
            self._listening.discard(name)
            self._heard(name, is_served=False)
            time.sleep(PAUSE_S)

    def _produce(self) -> None:
        for number in count():
            for node in self._nodes if self.is_producing else ():
                with suppress(OSError), _connected(node) as client:
                    job = b"%d %b" % (number, node.name.encode())
                    if isinstance(client.call(b"RPUSH", b"jobs", job), int):
                        self._pushed_s[job] = time.monotonic()
                    if client.call(b"SET", NEWS, job) == b"OK" and isinstance(client.call(b"PUBLISH", NEWS, job), int):
                        for name in [*self._listening]:
                            self._owe(name)
                    break
            time.sleep(PAUSE_S)

    def _work(self, name: str, node: Address) -> None:
        with _connected(node) as client:
            while not isinstance(reply := client.call(b"BLPOP", b"jobs", b"1"), hiredis.ReplyError):
                if reply is not None:
                    self._repeated += reply[1] in self._taken_s
                    self._taken_s.setdefault(reply[1], time.monotonic())
                self._heard(name)
                self._owe(name)

    def _subscribe(self, name: str, node: Address) -> None:
        self._listen_after(name, node, b"SUBSCRIBE", NEWS)

    def _cache(self, name: str, node: Address) -> None:
        self._listen_after(name, node, b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", NEWS)

    def _listen_after(self, name: str, node: Address, *command: bytes) -> None:
        with _connected(node) as client:
            client.call(b"HELLO", b"3")
            if not isinstance(client.call(*command), hiredis.ReplyError):
                self._listen(name, iter(client.reply, None))

    def _watch(self, name: str, node: Address) -> None:
        responses = self._stubs[node].Watch(kv_pb2.WatchRequest(key=NEWS), timeout=LIFETIME_S)
        next(responses)
        self._listen(name, (response for response in responses if response.changes))

    def _listen(self, name: str, pushes: Iterator[object]) -> None:
        self._listening.add(name)
        self._heard(name, is_served=False)
        for _ in pushes:
            self._heard(name)

    def _lock(self, name: str, node: Address) -> None:
        """Wait for a lock that the client holds with another lease, and release that through the other nodes."""
        lock, stub = name.encode(), self._stubs[node]
        self._heard(name, is_served=False)
        holder, waiter = self._lease(), self._lease()
        try:
            self._anywhere(lambda each: each.Lock(kv_pb2.LockRequest(name=lock, lease_id=holder), timeout=LIFETIME_S))
            request = kv_pb2.LockRequest(name=lock, lease_id=waiter, wait={"seconds": LIFETIME_S})
            call = stub.Lock.future(request, timeout=LIFETIME_S)
            time.sleep(2 * PAUSE_S)
            self._revoke(holder)
            self._owe(name)
            if call.exception() is None:
                self._heard(name)
            elif "connect to another node" in call.details() or "ended the call" in call.details():
                # Other refusals, as for lack of disk space or of a majority, leave the client with its node.
                self._disconnected.add(name)
        finally:
            self._heard(name, is_served=False)
            self._revoke(waiter)

    def _lease(self) -> int:
        request = kv_pb2.LeaseGrantRequest(ttl={"seconds": LIFETIME_S})
        return self._anywhere(lambda stub: stub.LeaseGrant(request, timeout=LIFETIME_S)).lease_id

    def _revoke(self, lease: int) -> None:
        self._anywhere(lambda stub: stub.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease), timeout=LIFETIME_S))

    def _anywhere(self, call):
        """Repeat a call on one node after the other. An attempt with an unknown outcome may have revoked its lease."""
        for number in count():
            try:
                return call(self._stubs[self._nodes[number % len(self._nodes)]])
            except grpc.RpcError as error:
                if error.code() is grpc.StatusCode.NOT_FOUND:
                    return None
                time.sleep(PAUSE_S)
        raise AssertionError


def _connected(node: Address) -> RespClient:
    client = RespClient(node.resp_port, node.host)
    client.socket.settimeout(LIFETIME_S)
    return client


class WaitingClients:
    """The parent's end."""

    def __init__(self, child: subprocess.Popen[str]) -> None:
        self._child = child

    def report(self, *, keeps_producing: bool = True) -> Report:
        print(json.dumps(keeps_producing), file=self._child.stdin, flush=True)
        return Report(*json.loads(self._child.stdout.readline()))


@contextmanager
def waiting_clients(nodes: Sequence[Address]) -> Iterator[WaitingClients]:
    """Run the clients. The first of the nodes is the one that is to take the writes."""
    command = [sys.executable, "-m", __name__, json.dumps(nodes)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        try:
            yield WaitingClients(child)
        finally:
            child.kill()


if __name__ == "__main__":
    clients = Clients([Address(*node) for node in json.loads(sys.argv[1])])
    for line in sys.stdin:
        clients.is_producing = json.loads(line)
        print(json.dumps(clients.report()), flush=True)
