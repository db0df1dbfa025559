"""Random pipelines against a real Redis 7.2, and those with newer commands against a real Redis 8.8.

Each client has keys of its own. It sends a pipeline to some node and then to Redis, and every reply must be the same.
At the end of a session, so must the keys. A session ends early when a fault hides what became of a command.
"""

from __future__ import annotations

import itertools
import re
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from random import Random

from tests.checkers.checker import Checker
from tests.checkers.cluster import wait_for
from tests.checkers.random_commands import (
    COMPARABLE_FORMS,
    INSTEAD_OF_REPLIES,
    LIBRARY,
    REDIS_8_FORMS,
    RandomCommands,
    Request,
    plain,
    read_all_of,
)
from tests.checkers.resp import HOST, Connection, is_caused_by_a_fault
from tests.checkers.tools import REDIS_8_SERVER, REDIS_SERVER

CLIENTS = 6
PIPELINES_OF_A_SESSION = 25
UNORDERED = ("SMEMBERS", "SINTER", "SUNION", "SDIFF", "HKEYS", "HVALS", "GEOSEARCH")
# EXEC may answer null to the clients of a node that was away for ten seconds.
WATCHES_ARE_KEPT_S = 8.0
ABORTED = (INSTEAD_OF_REPLIES, None)


class DifferenceError(Exception):
    """Redan and Redis have answered differently, so their keys may differ from here on."""


def comparable(command: list, reply):
    if isinstance(reply, list) and command[0] in UNORDERED:
        return sorted(reply)
    if isinstance(reply, list) and command[0] == "HGETALL":
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    return reply


def shortened(value) -> str:
    return re.sub(r"(.)\1{20,}", r"\1…", repr(value))[:400]


def with_pops_as_removals(request: Request, replies: list) -> tuple[Request, list]:
    """SPOP chooses by chance, so Redis is asked to remove what Redan has chosen, and must find all of it."""
    commands, replies = list(request.commands), list(replies)
    for at, (command, reply) in enumerate(zip(commands, replies, strict=True)):
        members = [reply] if isinstance(reply, bytes) and not reply.startswith(b"failed") else reply
        if command[0] == "SPOP" and isinstance(members, list) and members:
            commands[at], replies[at] = ["SREM", command[1], *members], len(members)
    return request._replace(commands=commands), replies


def send(connection: Connection, requests: list[Request], cutting: Random | None = None) -> list[list]:
    """Send requests as one pipeline, and return the reply to each command of each."""
    wires = [request.on_the_wire() for request in requests]
    replies = connection.pipeline(list(itertools.chain(*wires)), cutting)
    if any(map(is_caused_by_a_fault, replies)):
        raise ConnectionAbortedError("a fault has hit the pipeline")
    rest = iter(replies)
    return [
        request.reply_of_each_command(list(itertools.islice(rest, len(wire))))
        for request, wire in zip(requests, wires, strict=True)
    ]


class Session:
    """One connection to a node and one to Redis, with new keys."""

    def __init__(self, checker: Checker, redan: Connection, redis: Connection, commands: RandomCommands):
        self.checker = checker
        self.redan = redan
        self.redis = redis
        self.commands = commands
        self.past: list[Request] = []

    def run(self) -> None:
        random = self.commands.random
        self.compare([plain("SELECT", random.choice([0, 0, 0, 1]))])
        for _ in range(PIPELINES_OF_A_SESSION):
            if self.checker.stopping.is_set():
                break
            self.compare([self.commands.request() for _ in range(random.choice([1, 3, 8, 20]))])
            if random.random() < 0.1:
                self.commands.choose_types()
        for database in (0, 1):
            self.compare_and_delete_keys(database)

    def compare_and_delete_keys(self, database: int) -> None:
        keys = self.commands.all_keys()
        types = self.redis.pipeline([["SELECT", database], *(["TYPE", key] for key in keys)])[1:]
        requests = [plain("SELECT", database)]
        for key, key_type in zip(keys, types, strict=True):
            read = ["PFCOUNT", key] if ":hll" in key else read_all_of(key, key_type.decode())
            requests += [plain(*read), plain("PEXPIRETIME", key)]
        self.compare([*requests, plain("DEL", *keys)])

    def compare(self, requests: list[Request]) -> None:
        is_watching = any(request.way == "WATCH" for request in requests)
        term = self.term() if is_watching else None
        began = time.monotonic()
        answered = send(self.redan, requests, self.commands.random)
        if is_watching and time.monotonic() - began > WATCHES_ARE_KEPT_S:
            raise ConnectionAbortedError("the node may have lost its watches")
        has_aborted = any(replies[-1] == ABORTED for replies in answered)
        if is_watching and has_aborted and self.term() != term:
            raise ConnectionAbortedError("a watch may have ended with its leader")
        pairs = [with_pops_as_removals(*pair) for pair in zip(requests, answered, strict=True)]
        expected = send(self.redis, [request for request, _replies in pairs])
        for (request, replies), replies_of_redis in zip(pairs, expected, strict=True):
            self.past.append(request)
            for command, ours, theirs in zip(request.commands, replies, replies_of_redis, strict=True):
                if comparable(command, ours) != comparable(command, theirs):
                    raise DifferenceError(self.describe(request, command, ours, theirs))
            self.checker.count(request.way, len(replies))

    def term(self) -> bytes:
        info = self.redan.call("INFO", "raft")
        if is_caused_by_a_fault(info):
            raise ConnectionAbortedError("a fault has hit INFO")
        return re.search(rb"raft_term:(\d+)", info)[1]

    def describe(self, request: Request, command: list, ours, theirs) -> str:
        related = [earlier for earlier in self.past[:-1] if any(word in earlier.keys for word in command[1:12])]
        lines = [f"{shortened(command[:12])} gave {shortened(ours)}, and in Redis {shortened(theirs)}, at the end of"]
        lines += [
            f"{each.way}: {'; '.join(shortened(words[:12]) for words in each.commands)}"
            for each in [*related[-5:], request]
        ]
        return "\n      ".join(lines).replace(f"{self.commands.prefix}:", "")


class RedisComparison(Checker):
    OPERATIONS_PER_SECOND_MIN = {
        "plain": 5,
        "MULTI": 2,
        "WATCH": 1,
        "EVAL": 2,
        "EVAL without keys": 1,
        "FCALL": 1,
        "MULTI with EVAL": 1,
    }

    def start(self) -> None:
        old_port, new_port = self.cluster.spare_ports
        self._start_redis(REDIS_SERVER, "7.2", old_port)
        self._oracles = [(old_port, COMPARABLE_FORMS)] * 2
        if self.cluster.has_redis_8():
            self._start_redis(REDIS_8_SERVER, "8.8", new_port)
            self._oracles.append((new_port, REDIS_8_FORMS))
        self.cluster.insist("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.start_clients(CLIENTS, self.run_session)

    def _start_redis(self, program: Path, version: str, port: int) -> None:
        flags = ["--bind", HOST, "--port", str(port), "--dir", self.cluster.folder, "--save", ""]
        redis = subprocess.Popen([program, *flags, "--logfile", f"redis-{version}.log"])
        self.cluster.cleanup.enter_context(redis)
        self.cluster.cleanup.callback(redis.kill)

        def prepare() -> bytes | None:
            with suppress(OSError), Connection(port) as connection:
                connection.call("FUNCTION", "LOAD", LIBRARY)
                return connection.call("INFO", "server")
            return None

        if f"redis_version:{version}.".encode() not in wait_for(prepare, "Redis to start"):
            raise RuntimeError(f"{program} is not Redis {version}")

    def run_session(self, random: Random) -> None:
        seed = random.getrandbits(48)
        long_share = random.choice([0, 0, 0.002])
        port, forms = random.choice(self._oracles)
        commands = RandomCommands(Random(seed), f"{seed:x}", forms, long_share)
        node = random.choice(list(self.cluster.nodes))
        with self.cluster.connect(node.ports) as redan, Connection(port) as redis:
            try:
                Session(self, redan, redis, commands).run()
            except DifferenceError as difference:
                self.report.add_violation("differs from Redis", f"at {node.name}: {difference}")
