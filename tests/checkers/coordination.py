"""Leases, locks, request ids and versions, over gRPC.

Every call is repeated on any node until it is answered, with the same request id. So each write has happened exactly
once, and the keys at the end must be just what the acknowledged writes make.
"""

from __future__ import annotations

import itertools
import time
import uuid
from datetime import timedelta
from random import Random
from time import monotonic
from typing import NamedTuple

import grpc

from redan.kv.v1 import kv_pb2 as kv
from redan.kv.v1 import kv_pb2_grpc
from tests.checkers.checker import Checker
from tests.checkers.cluster import PATIENCE_S, StuckError, wait_for

LEASE_S = 2.0
# The nodes count whole milliseconds.
TOLERANCE_S = 0.01
WORTH_REPEATING = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "ABORTED", "CANCELLED")
# A fault can delay a slot move for longer than a call waits for it. No other RESOURCE_EXHAUSTED is expected.
SLOT_IS_MOVING = "is moving to another shard"
# The short one leaves the outcome of many calls unknown.
DEADLINES_S = (0.02, 3, 3, 3)


class Holding(NamedTuple):
    """A time in which a client was entitled to believe that it held the lock."""

    since: float
    until: float
    token: int


def new_id() -> str:
    return uuid.uuid4().hex


def command(*words) -> kv.Command:
    return kv.Command(args=[str(word).encode() for word in words])


class Coordination(Checker):
    OPERATIONS_PER_SECOND_MIN = {"leases": 0.2, "fenced writes": 0.05, "increments": 0.5, "updates by version": 0.2}

    def start(self) -> None:
        cluster = self.cluster
        self._stubs = {
            ports: kv_pb2_grpc.KVServiceStub(cluster.cleanup.enter_context(cluster.channel(ports)))
            for shard in cluster.shards
            for ports in shard.machines
        }
        self._leases: list[int] = []
        self._holdings: list[Holding] = []
        self._fenced_writes: list[int] = []
        self._increments: list[int] = []
        self._updates: list[int] = []
        self.start_clients(4, self.hold_lock)
        self.start_clients(3, self.increment)
        self.start_clients(3, self.update_by_version)

    def call(self, random: Random, method: str, request, timeout_s: float | None = None):
        """Return the response, or None if the lease that the request names has ended."""
        give_up = monotonic() + PATIENCE_S
        while monotonic() < give_up:
            stub = self._stubs[random.choice([node for shard in self.cluster.shards for node in shard.nodes]).ports]
            try:
                return getattr(stub, method)(request, timeout=timeout_s or random.choice(DEADLINES_S))
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.NOT_FOUND:
                    return None
                if error.code().name not in WORTH_REPEATING and SLOT_IS_MOVING not in error.details():
                    raise
            time.sleep(0.03)
        raise StuckError(f"{method} got no answer from any node")

    def _note_lease_ended(self, sign: str, lives_until: float) -> None:
        # A clock that is ahead ends leases early, as docs/guides/locks.md says. Tokens must still protect the data.
        if self.plan.clocks_are_right and (early_s := lives_until - monotonic()) > TOLERANCE_S:
            self.report.add_violation("lease ended early", f"{sign}, {early_s:.3f} s before its time")

    def hold_lock(self, random: Random) -> None:
        lives_until = monotonic() + LEASE_S
        grant = kv.LeaseGrantRequest(ttl=timedelta(seconds=LEASE_S), request_id=new_id())
        lease = self.call(random, "LeaseGrant", grant).lease_id
        self._leases.append(lease)
        self.count("leases")
        key = b"{home}leased:%d" % lease
        attached = self.call(random, "Set", kv.SetRequest(key=key, value=b"1", lease_id=lease, request_id=new_id()))
        renewing = monotonic()
        if not attached or not self.call(random, "LeaseKeepAlive", kv.LeaseKeepAliveRequest(lease_id=lease)):
            self._note_lease_ended(f"lease {lease} is not found", lives_until)
            return
        lives_until = renewing + LEASE_S
        lock = self.call(random, "Lock", kv.LockRequest(name=b"lock", lease_id=lease, wait=timedelta(seconds=0.7)), 3)
        if lock and lock.acquired:
            since = monotonic()
            self._write_fenced(random, lock.token, lives_until)
            if not self.call(random, "Get", kv.GetRequest(key=key)).HasField("value"):
                self._note_lease_ended(f"the key of lease {lease} is gone", lives_until)
            dies = random.random() < 0.02
            self._holdings.append(Holding(since, lives_until if dies else min(lives_until, monotonic()), lock.token))
            if dies:
                return
            if random.random() < 0.5:
                self.call(random, "Unlock", kv.UnlockRequest(name=b"lock", lease_id=lease))
        self.call(random, "LeaseRevoke", kv.LeaseRevokeRequest(lease_id=lease, request_id=new_id()))
        if self.call(random, "Get", kv.GetRequest(key=key)).HasField("value"):
            self.report.add_violation("key outlives its lease", f"lease {lease} was revoked")
        if lock and lock.acquired and self._try_token(random, lock.token, command("INCR", "{home}written too late")):
            self.report.add_violation("old token accepted", f"token {lock.token} of the revoked lease {lease}")
        time.sleep(0.03)

    def _try_token(self, random: Random, token: int, write: kv.Command) -> bool:
        compare = kv.Compare(key=b"lock", lock_token=token)
        return self.call(
            random, "Txn", kv.TxnRequest(compare=[compare], success=[write], request_id=new_id())
        ).succeeded

    def _write_fenced(self, random: Random, token: int, lives_until: float) -> None:
        if self._try_token(random, token, command("RPUSH", "{home}fenced", token)):
            self._fenced_writes.append(token)
            self.count("fenced writes")
        else:
            self._note_lease_ended(f"token {token} is refused", lives_until)

    def increment(self, random: Random) -> None:
        acknowledged = max(self._increments[-20:], default=0)
        if (seen := int(self.call(random, "Get", kv.GetRequest(key=b"counter")).value or 0)) < acknowledged:
            self.report.add_violation("stale read", f"Get answered {seen} after {acknowledged} was acknowledged")
        script = command("EVAL", "return redis.call('INCR', KEYS[1])", 1, "counter")
        method, request, number_in = random.choice(
            [
                ("Increment", kv.IncrementRequest(key=b"counter"), lambda response: response.value),
                ("Execute", kv.ExecuteRequest(args=script.args), lambda response: response.value.integer),
                ("Txn", kv.TxnRequest(success=[command("INCR", "counter")]), lambda txn: txn.values[0].integer),
            ]
        )
        request.request_id = new_id()
        self._increments.append(number := number_in(self.call(random, method, request)))
        self.count("increments")
        if random.random() < 0.2 and (again := number_in(self.call(random, method, request))) != number:
            self.report.add_violation("request id ran twice", f"{method} answered {number}, and then {again}")
        time.sleep(0.02)

    def update_by_version(self, random: Random) -> None:
        read = self.call(random, "Get", kv.GetRequest(key=b"versioned", versioning=kv.VERSIONING_WITH_CONTENT))
        value = int(read.value or 0) + 1
        script = command("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, "versioned", value)
        write = random.choice([command("SET", "versioned", value), script])
        compare = kv.Compare(key=b"versioned", version=read.version)
        if self.call(random, "Txn", kv.TxnRequest(compare=[compare], success=[write], request_id=new_id())).succeeded:
            if value in self._updates[-20:]:
                self.report.add_violation("lost update", f"two clients have written {value} after reading one less")
            self._updates.append(value)
            self.count("updates by version")
        time.sleep(random.uniform(0, 0.05))

    def judge(self) -> None:
        cluster, add_violation = self.cluster, self.report.add_violation
        if self.plan.clocks_are_right:
            holdings = sorted(holding for holding in self._holdings if holding.until - holding.since > TOLERANCE_S)
            for first, second in itertools.pairwise(holdings):
                if second.since < first.until - TOLERANCE_S or second.token <= first.token:
                    add_violation("two holders of a lock", f"{first} and {second}")
        written = [int(token) for token in cluster.insist("LRANGE", "{home}fenced", 0, -1)]
        if written != sorted(self._fenced_writes) or len(set(written)) < len(written):
            text = f"{len(self._fenced_writes)} were acknowledged; the list has {len(written)}: {written[:50]}"
            add_violation("fenced writes are not in the order of their tokens", text)
        if len(set(self._leases)) < len(self._leases):
            add_violation("lease id given twice", f"{len(set(self._leases))} ids for {len(self._leases)} leases")
        for key, numbers in (("counter", self._increments), ("versioned", self._updates)):
            final = int(cluster.insist("GET", key) or 0)
            if sorted(numbers) != list(range(1, final + 1)):
                text = f"{key} is {final} after {len(numbers)} writes with {len(set(numbers))} different results"
                add_violation("writes did not each count once", text)
        wait_for(lambda: not cluster.insist("KEYS", "{home}leased:*"), "the keys of all leases to expire")
