"""Several callers share a connection, as in ioredis: they send without waiting for replies, and never time out.

They mix scripts in several spellings, transactions, refused commands, and long replies around commands that pause.
Some send pipelines that are deep enough to be divided into parts.
Each connection must be closed by its node, or get all its replies in order. Each write appends a unique element to its
caller's list, so the lists show at the end how often it was applied.
"""

from __future__ import annotations

import hashlib
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from tests.checkers.checker import Checker
from tests.checkers.cluster import Node, StuckError, wait_for
from tests.checkers.resp import Connection, ErrorReply, is_caused_by_a_fault

CONNECTIONS = 9
CALLERS = 4
# Enough to keep sending throughout an outage, and so few bytes that a send never blocks.
# The load can exceed what the leader itself applies, and a busy machine needs over a minute for queues of 1,000.
UNANSWERED_MAX = 250
PAUSE_S = 0.1
WEIGHTS = {"script": 30, "write": 10, "transaction": 10, "read": 20, "echo": 10, "refused": 15, "long replies": 1}
DEEP_SHARE = 0.05
DEPTHS = {"script": (20, 120), "write": (300, 600), "transaction": (100,)}
# A node produces a reply of 2,000 elements or more in slices.
LONG = [b"%d" % number for number in range(2500)]
# A command on so many elements takes longer than a slice.
LARGE = 20_000
APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
APPEND_SHA = hashlib.sha1(APPEND.encode()).hexdigest()
LIBRARY = "#!lua name=shared\nredis.register_function('append', function(KEYS, ARGV) " + APPEND + " end)"
LONG_READS = (["LRANGE", "{big}list", 0, -1], ["ZRANGE", "{big}zset", 0, len(LONG) - 1])
REFILL = ["COPY", "{big}zset", "{big}copy", "REPLACE"]
PAUSING = (
    # This one pauses in the middle of its log entry. It removes nothing if another client was quicker.
    *[(["ZREMRANGEBYSCORE", "{big}copy", 1, "+inf"], (LARGE - 1, 0))] * 4,
    (["ZUNIONSTORE", "{big}copy", 1, "{big}zset"], (LARGE,)),
    (["ZINTERCARD", 2, "{big}zset", "{big}zset"], (LARGE,)),
)
REFUSED = (
    (["NOSUCH", "key"], "ERR unknown command"),
    (["GET"], "ERR wrong number"),
    (["EVAL", APPEND], "ERR wrong number"),
    (["EVAL", APPEND, 2, "key"], "ERR Number of keys"),
    (["EVALSHA", "0" * 40, 0], "NOSCRIPT"),
    (["INCR", "{big}list"], "WRONGTYPE"),
)
REFUSED_WITH_SHARDS = ((["EVAL", APPEND, 2, "{a}", "{b}", "x"], "CROSSSLOT"),)


@dataclass
class Caller:
    key: str
    outcomes: dict[bytes, object] = field(default_factory=dict)
    """The reply to the write of each element, or None while there is none."""
    length: int = 0
    """The length of the list in the latest reply."""

    def accept_length(self, reply, grown_by: int) -> bool:
        if not isinstance(reply, int) or reply < self.length + grown_by:
            return False
        self.length = reply
        return True


class Request(NamedTuple):
    kind: str
    commands: list[list]
    accept: Callable[[object], bool]
    """Takes the reply to the last command, and returns whether it is right."""


def write(caller: Caller, kind: str, random: Random) -> Request:
    element = b"%d" % len(caller.outcomes)
    caller.outcomes[element] = None
    push = ["RPUSH", caller.key, element]
    script = [*random.choice([("EVAL", APPEND), ("EVALSHA", APPEND_SHA), ("FCALL", "append")]), 1, *push[1:]]
    commands = {"write": [push], "script": [script], "transaction": [["MULTI"], push, ["EXEC"]]}[kind]

    def accept(reply) -> bool:
        if kind == "transaction" and isinstance(reply, list):
            [reply] = reply
        caller.outcomes[element] = reply
        return caller.accept_length(reply, 1)

    return Request(kind, commands, accept)


def draw_requests(caller: Caller, random: Random, *, has_shards: bool) -> list[Request]:
    """Return what a caller sends next."""
    match random.choices([*WEIGHTS], [*WEIGHTS.values()])[0]:
        case "write" | "script" | "transaction" as kind:
            return [write(caller, kind, random)]
        case "read":
            return [Request("read", [["LLEN", caller.key]], lambda reply: caller.accept_length(reply, 0))]
        case "echo":
            word = random.randbytes(8)
            return [Request("echo", [["ECHO", word]], lambda reply: reply == word)]
        case "refused":
            command, start = random.choice(REFUSED + REFUSED_WITH_SHARDS * 3 * has_shards)
            return [
                Request("refused", [command], lambda reply: type(reply) is ErrorReply and reply.text.startswith(start))
            ]
    first, last = (Request("long reply", [random.choice(LONG_READS)], lambda reply: reply == LONG) for _ in range(2))
    command, replies = random.choice(PAUSING)
    pausing = Request("pausing", [command], lambda reply: reply in replies)
    # Reads that follow a write are answered while its entry is applied.
    return [
        Request("pausing", [REFILL], lambda reply: reply == 1),
        write(caller, "write", random),
        first,
        pausing,
        last,
    ]


def violations_of(caller: Caller, stored: list[bytes]) -> list[tuple[str, str]]:
    """Compare a caller's list with the replies to its writes."""
    found, counts = [], Counter(stored)
    for element, reply in caller.outcomes.items():
        text = f"{element!r} of {caller.key} got the reply {reply}, and is stored {counts[element]} times"
        if counts[element] > 1:
            found.append(("write applied twice", text))
        elif isinstance(reply, int) and stored[reply - 1 : reply] != [element]:
            found.append(("wrong reply" if counts[element] else "lost write", text))
        elif isinstance(reply, ErrorReply) and not reply.text.startswith("UNKNOWN") and counts[element]:
            found.append(("refused write applied", text))
    return found


class Client:
    """One connection and its callers."""

    def __init__(self, checker: Checker, node: Node, connection: Connection, random: Random):
        self.checker = checker
        self.node = node
        self.connection = connection
        self.random = random
        self.callers = [Caller(f"caller:{random.getrandbits(64):x}") for _ in range(CALLERS)]
        self.unanswered: deque[Request] = deque()
        self.sent = self.answered = 0
        self.is_closed = False

    def run(self) -> None:
        """Send until the run stops, and receive all replies. Raises OSError if the node closes the connection."""
        self.connection.wait_without_timeout(PAUSE_S, self.send_more)
        while not self.checker.stopping.wait(self.random.uniform(0, PAUSE_S)):
            self.send_more()
            while self.unanswered:
                self.receive()

    def send_more(self) -> None:
        if self.checker.stopping.is_set() or len(self.unanswered) >= UNANSWERED_MAX:
            return
        random, requests = self.random, []
        is_deep = random.random() < DEEP_SHARE
        for caller in random.choices(self.callers, k=random.choice([0, 2] if is_deep else [1, 2, 8])):
            requests += draw_requests(caller, random, has_shards=self.checker.plan.shards > 1)
        spellings = [str.upper, str.lower, str.capitalize]
        if is_deep:
            kind, seed = random.choice([*DEPTHS]), random.random()
            # The same kind of script and one spelling throughout, as the compiled path needs them.
            requests += [write(self.callers[0], kind, Random(seed)) for _ in range(random.choice(DEPTHS[kind]))]
            spellings = [random.choice(spellings)]
            self.checker.count("deep pipeline")
        self.unanswered += requests
        self.sent += len(requests)
        commands = [command for request in requests for command in request.commands]
        # If the node has closed the connection, its last replies are still to be read.
        with suppress(ConnectionError):
            self.connection.send([[random.choice(spellings)(name), *words] for name, *words in commands])

    def receive(self) -> None:
        request = self.unanswered[0]
        replies = [self.connection.read() for _ in request.commands]
        self.unanswered.popleft()
        self.answered += 1
        if request.accept(replies[-1]):
            self.checker.count(request.kind)
        elif not any(map(is_caused_by_a_fault, replies)):
            text = f"at {self.node.name}, {request.commands} got {repr(replies)[:300]}"
            self.checker.report.add_violation("wrong reply", text)


class SharedConnections(Checker):
    OPERATIONS_PER_SECOND_MIN = {
        "script": 2, "write": 0.5, "read": 1, "refused": 1, "long reply": 0, "pausing": 0, "deep pipeline": 0
    }  # fmt: skip
    REQUIRED_FAULTS = ("outage", "transfer")

    def start(self) -> None:
        self._clients: list[Client] = []
        insist = self.cluster.insist
        insist("SCRIPT", "LOAD", APPEND)
        insist("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        insist("ZADD", "{big}zset", *(number for number in range(LARGE) for _ in range(2)))
        insist("SORT", "{big}zset", "LIMIT", 0, len(LONG), "STORE", "{big}list")
        self.start_clients(CONNECTIONS, self._connect)

    def _connect(self, random: Random) -> None:
        nodes = [node for shard in self.cluster.shards for node in shard.nodes]
        # The node with the fewest connections, so that each fault meets some.
        counts = Counter(client.node for client in list(self._clients) if not client.is_closed)
        node = min(random.sample(nodes, len(nodes)), key=counts.__getitem__)
        with self.cluster.connect(node.ports) as connection:
            self._clients.append(client := Client(self, node, connection, random))
            try:
                client.run()
            finally:
                client.is_closed = True

    def after_fault(self) -> None:
        """Wait for the replies to all that was sent, because the next fault might close a silent connection."""
        sent = {client: client.sent for client in list(self._clients)}

        def silent() -> list[Client]:
            return [client for client, count in sent.items() if not client.is_closed and client.answered < count]

        try:
            wait_for(lambda: not silent(), "the replies on shared connections")
        except StuckError:
            for client in silent():
                oldest = [request.commands for request in list(client.unanswered)[:4]]
                self.report.add_violation("no reply", f"a connection to {client.node.name} still waits for {oldest}")
            raise

    def stop(self) -> None:
        self.stopping.set()
        self.after_fault()
        super().stop()

    def judge(self) -> None:
        self.report.notes.append(f"connections: {len(self._clients)}, of which {CONNECTIONS} at a time")
        for caller in (caller for client in self._clients for caller in client.callers if caller.outcomes):
            self.report.violations += violations_of(caller, self.cluster.insist("LRANGE", caller.key, 0, -1))
