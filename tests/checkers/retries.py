"""Single writes and pipelines of the Python client package, which retries by itself.

Besides the faults of the run, each client loses some of its replies. The nodes keep few request ids, and now and then
all are pushed out between a lost reply and its retry. Each call writes a key of its own, so its results are known in
advance, and the key at the end shows what was applied, how often and in which order.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from random import Random
from typing import NamedTuple

import grpc

from redan.kv.v1 import kv_pb2 as kv
from redan.kv.v1 import kv_pb2_grpc
from redan_client import Client, NotAppliedError, OutcomeUnknownError, RedanError
from redan_client.connections import Connections
from tests.checkers.checker import Checker
from tests.checkers.cluster import StuckError, wait_for
from tests.checkers.plan import FEW_REQUEST_IDS
from tests.checkers.resp import HOST

CLIENTS = 6
LOST_SHARE = 0.1
OVERFLOW_EVERY_S = 15
"""For some seconds after an overflow no retry runs, because its first attempt may have been forgotten."""
MAJORITY_FAULTS = ("lose-majority", "outage", "outage-long", "kill-all")
LONG_PIPELINE = 600
WIDTH = 4
"""The digits of each number that a pipeline writes."""
RUN = "return redis.call(ARGV[1], KEYS[1], ARGV[2])"
CONTENTS = """
local contents = {}
for at, key in ipairs(KEYS) do
    local is_list = redis.call('TYPE', key).ok == 'list'
    contents[at] = is_list and table.concat(redis.call('LRANGE', key, 0, -1)) or redis.call('GET', key) or ''
end
return contents
"""


class Outcome(NamedTuple):
    """What a client was told about the writes of one call."""

    key: str
    is_pipeline: bool
    applied_min: int
    """How many writes there are up to the last one that has succeeded."""
    applied_max: int
    """How many there are before the first one that was reported as not applied."""


class LostReply(grpc.RpcError):
    """Looks like a connection that broke."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.UNAVAILABLE

    def details(self) -> str:
        return "the checker has dropped the reply"

    def trailing_metadata(self) -> tuple[()]:
        return ()


class Responses:
    """The responses of a stream as the client gets them."""

    def __init__(self, responses: Iterator[kv.PipelineResponse], call: grpc.Call) -> None:
        self._responses, self.cancel = responses, call.cancel

    def __iter__(self) -> Iterator[kv.PipelineResponse]:
        return self._responses


class Wire(grpc.UnaryUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
    """Counts what one client sends again, and loses some of its replies."""

    def __init__(self, checker: Retries, random: Random) -> None:
        self._checker, self._random = checker, random
        self.attempts = 0
        """Of the current call."""

    def _count_attempt(self, kind: str) -> None:
        self._checker.count(kind, int(self.attempts > 0))
        self.attempts += 1

    def intercept_unary_unary(self, continuation, details, request):
        if not isinstance(request, kv.IncrementRequest):
            return continuation(details, request)
        self._count_attempt("retries")
        is_lost = self._random.random() < LOST_SHARE
        if is_lost and self._random.random() < 0.3:
            raise LostReply
        call = continuation(details, request)
        if is_lost and call.exception() is None:
            self._checker.overflow_if_due(self._random)
            raise LostReply
        return call

    def intercept_stream_stream(self, continuation, details, requests):
        self._count_attempt("resent pipelines")
        call = continuation(details, requests)
        return Responses(self._pass_on(call), call)

    def _pass_on(self, call) -> Iterator[kv.PipelineResponse]:
        if self._random.random() < LOST_SHARE:
            # The commands are on their way, or some of them have run.
            time.sleep(self._random.uniform(0, 0.01))
            raise LostReply
        is_stopped = False
        for response in call:
            if self._random.random() < LOST_SHARE:
                raise LostReply
            if not is_stopped and any(value.error.reason == "EARLIER_COMMAND_FAILED" for value in response.values):
                self._checker.count("pipelines that a node stopped")
                is_stopped = True
            yield response


class Retries(Checker):
    OPERATIONS_PER_SECOND_MIN = {
        "increments": 0.5,
        "pipelines": 0.2,
        "retries": 0,
        "resent pipelines": 0,
        "expired ids": 0,
    }
    REQUIRED_FAULTS = ("lose-majority", "outage")

    def start(self) -> None:
        self._outcomes: list[list[Outcome]] = []
        self._overflowing = threading.Lock()
        self._overflow_due = 0.0
        for number in range(CLIENTS):
            wire = Wire(self, Random(f"{self.plan.seed} wire {number}"))
            client = Client([f"{HOST}:{ports.grpc}" for ports in self.cluster.machines])
            client._connections = Connections(partial(self._open, wire, number % 2 == 1))
            self.cluster.cleanup.callback(client.close)
            self._outcomes.append([])
            self.start_clients(1, partial(self._call, number, client, wire))
        self._outcomes.append([])
        self.start_clients(1, self._call_deposed_leader)

    def stop(self) -> None:
        # However slow the machine is, each kind of retry has happened.
        counts, kinds = self.report.operations, self.OPERATIONS_PER_SECOND_MIN
        with suppress(StuckError):
            wait_for(lambda: self.report.violations or all(counts[kind] for kind in kinds), "all kinds of retries")
        super().stop()

    def _open(self, wire: Wire, avoids_leader: bool, address: str) -> grpc.Channel:
        """Connect to the node at an address. For a client that is to use followers, it leads to the next node."""
        port = int(address.rpartition(":")[2])
        machines = [each for shard in self.cluster.shards for each in shard.machines]
        [ports] = [each for each in machines if port in (each.grpc, each.grpc_tls)]
        members = [node.ports for node in self.cluster.nodes]
        if avoids_leader and ports in members:
            ports = members[members.index(ports) - 1]
        return grpc.intercept_channel(self.cluster.channel(ports), wire)

    def overflow_if_due(self, random: Random) -> None:
        """Push all request ids out of the tables of the nodes, unless that has happened recently."""
        with self._overflowing:
            if time.monotonic() < self._overflow_due:
                return
            self._overflow_due = time.monotonic() + OVERFLOW_EVERY_S
        # They have the hash tags of the clients' keys, to reach the shards that have those.
        commands = [
            kv.Command(args=[b"SET", b"{%d}filler" % (at % CLIENTS), b""], request_id=uuid.uuid4().hex)
            for at in range(FEW_REQUEST_IDS * self.plan.shards * 2)
        ]
        batches = [kv.PipelineRequest(commands=commands[at : at + 500]) for at in range(0, len(commands), 500)]
        with self.cluster.channel(random.choice(self.cluster.nodes).ports) as channel, suppress(grpc.RpcError):
            list(kv_pb2_grpc.KVServiceStub(channel).Pipeline(iter(batches), timeout=5))

    def _call(self, number: int, client: Client, wire: Wire, random: Random) -> None:
        key = f"{{{number}}}{len(self._outcomes[number])}"
        wire.attempts = 0
        call = self._pipeline if random.random() < 0.4 else self._increment
        self._outcomes[number].append(call(client, key, random))
        time.sleep(random.uniform(0, 0.2))

    def _call_deposed_leader(self, random: Random) -> None:
        """Begin a long pipeline when the leader steps down. The other clients are all waiting for replies by then."""
        node, wire, outcomes = self.cluster.leader(), Wire(self, random), self._outcomes[CLIENTS]
        with Client(f"{HOST}:{node.ports.grpc}") as client:
            client._connections = Connections(partial(self._open, wire, False))
            with suppress(NotAppliedError):
                client.get("{0}")
            while node.info().get("raft_role") == "leader":
                if self.stopping.wait(0.05):
                    return
            outcomes.append(self._pipeline(client, f"{{{CLIENTS}}}{len(outcomes)}", random, LONG_PIPELINE))

    def _increment(self, client: Client, key: str, _random: Random) -> Outcome:
        try:
            result = client.increment(key)
        except (NotAppliedError, OutcomeUnknownError) as error:
            result = error
        self.count("increments")
        self._count_errors([result])
        if not isinstance(result, RedanError) and result != 1:
            self.report.add_violation("write applied twice", f"the only increment of {key} answered {result}")
        return Outcome(key, False, int(not isinstance(result, RedanError)), int(type(result) is not NotAppliedError))

    def _pipeline(self, client: Client, key: str, random: Random, count: int = 0) -> Outcome:
        """Add rising numbers to a list or a string. Every command answers its length."""
        write, read, step = random.choice([("RPUSH", "LLEN", 1), ("APPEND", "STRLEN", WIDTH)])
        # A node runs about 16 scripts of a new stream at a time, or 256 other commands.
        read_share, script_share = random.choice([0, 0, 0.2]), random.choice([0, 0.8])
        pipeline, lengths, writes = client.pipeline(), [], []
        for at in range(count or (LONG_PIPELINE if random.random() < 0.03 else random.randint(2, 60))):
            if random.random() < read_share:
                pipeline.command(read, key)
            else:
                start = ("EVAL", RUN, 1, key, write) if random.random() < script_share else (write, key)
                pipeline.command(*start, f"{len(writes):0{WIDTH}}")
                writes.append(at)
            lengths.append(len(writes) * step)
        results = pipeline.execute(raise_errors=False)
        self.count("pipelines")
        self._count_errors(results)
        for at, (result, length) in enumerate(zip(results, lengths, strict=True)):
            if result != length and not isinstance(result, (NotAppliedError, OutcomeUnknownError)):
                kind = "wrong result of a write" if at in writes else "wrong result of a read"
                self.report.add_violation(kind, f"command {at} on {key} answered {result!r} instead of {length}")
                break
        written = [results[at] for at in writes]
        applied_min = max((at + 1 for at, each in enumerate(written) if not isinstance(each, RedanError)), default=0)
        applied_max = next((at for at, each in enumerate(written) if type(each) is NotAppliedError), len(written))
        return Outcome(key, True, applied_min, applied_max)

    def _count_errors(self, results: list) -> None:
        reasons = {each.reason for each in results if isinstance(each, RedanError)}
        self.count("expired ids", int("REQUEST_ID_EXPIRED" in reasons))
        self.count("pipelines that failed as out of order", int("OUT_OF_ORDER" in reasons))
        self.count("calls that failed otherwise", int(bool(reasons - {"REQUEST_ID_EXPIRED", "OUT_OF_ORDER"})))

    def judge(self) -> None:
        self.count("losses of the majority", sum(self.report.faults[fault] for fault in MAJORITY_FAULTS))
        for outcomes in self._outcomes:
            for start in range(0, len(outcomes), 200):
                part = outcomes[start : start + 200]
                contents = self.cluster.insist("EVAL", CONTENTS, len(part), *[each.key for each in part])
                for outcome, content in zip(part, contents, strict=True):
                    self._judge(outcome, content)

    def _judge(self, outcome: Outcome, content: bytes) -> None:
        if outcome.is_pipeline:
            applied = [int(content[at : at + WIDTH]) for at in range(0, len(content), WIDTH)]
        else:
            applied = [0] * int(content or 0)
        text = f"{outcome} has left {applied}"
        if len(set(applied)) < len(applied):
            self.report.add_violation("write applied twice", text)
        elif applied != list(range(len(applied))):
            self.report.add_violation("applied writes are no prefix of their pipeline", text)
        elif len(applied) < outcome.applied_min:
            self.report.add_violation("lost write", text)
        elif len(applied) > outcome.applied_max:
            self.report.add_violation("refused write was applied", text)
