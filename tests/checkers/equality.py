"""Equality of the replicas.

Clients send all kinds of commands to the same few keys, with short deadlines, eviction and long writes. Afterwards all
nodes must hold the same: as they are, after kill -9, after a start with the other kind of modules, and restored from a
backup. Keys are compared one by one, with the order of their elements, so that nothing rests on the product's digest.
"""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import time
from contextlib import suppress
from functools import partial
from random import Random

import grpc

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.checkers.checker import Checker
from tests.checkers.cluster import PATIENCE_S, Node, Ports, StuckError, wait_for
from tests.checkers.random_commands import (
    ALL_FORMS,
    ALL_REDIS_8_FORMS,
    LIBRARY,
    YEAR_2100_MS,
    RandomCommands,
    plain,
    read_all_of,
)
from tests.checkers.resp import HOST, is_caused_by_a_fault

CLIENTS = 6
PIPELINES_OF_A_SESSION = 12
DATABASES = (0, 1)
POLICIES = ("allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-ttl")
SMALL_ENCODINGS = (
    *("set-max-listpack-entries", 3, "set-max-intset-entries", 2, "hash-max-listpack-entries", 3),
    *("zset-max-listpack-entries", 3, "stream-node-max-entries", 3),
)
# Keys must not expire between two comparisons. Distant deadlines stay, and are compared.
REMOVE_NEAR_DEADLINES = """
for database = 0, 1 do
  redis.call('SELECT', database)
  for _, key in ipairs(redis.call('KEYS', '*')) do
    local left = redis.call('PTTL', key)
    if left >= 0 and left < 86400000 then redis.call('PERSIST', key) end
  end
end
"""

Contents = dict[tuple[int, bytes], tuple[str, ...]]
"""By database and key: checksums of the value, the deadline and the encoding."""


def checksum(message) -> str:
    return hashlib.sha1(message.SerializeToString()).hexdigest()[:8]


def contents_of(channel: grpc.Channel) -> Contents:
    """Read all keys of one node, by stale reads, which no other node answers for it."""
    stub = kv_pb2_grpc.KVServiceStub(channel)

    def ask(database: int, commands: list[list]) -> list[kv_pb2.Value]:
        request = kv_pb2.PipelineRequest(database=database, read_mode=kv_pb2.READ_MODE_STALE)
        for command in commands:
            request.commands.add(args=[word if isinstance(word, bytes) else word.encode() for word in command])
        [response] = stub.Pipeline(iter([request]), timeout=PATIENCE_S, wait_for_ready=True)
        if errors := [value.error.message for value in response.values if value.HasField("error")]:
            raise StuckError(f"the keys cannot be read: {errors[0]}")
        return list(response.values)

    contents = {}
    for database in DATABASES:
        keys = [value.bulk for value in ask(database, [["KEYS", "*"]])[0].array.values]
        for start in range(0, len(keys), 50):
            some = keys[start : start + 50]
            types = [value.status for value in ask(database, [["TYPE", key] for key in some])]
            values = ask(database, list(map(full_read, some, types)))
            deadlines = ask(database, [["PEXPIRETIME", key] for key in some])
            encodings = ask(database, [["OBJECT", "ENCODING", key] for key in some])
            for key, *facts in zip(some, values, deadlines, encodings, strict=True):
                contents[database, key] = tuple(map(checksum, facts))
    return contents


def full_read(key: bytes, key_type: str) -> list:
    return ["XINFO", "STREAM", key, "FULL", "COUNT", "0"] if key_type == "stream" else read_all_of(key, key_type)


class Equality(Checker):
    OPERATIONS_PER_SECOND_MIN = {"commands": 20, "keys compared": 0}

    def start(self) -> None:
        cluster, random = self.cluster, Random(self.plan.seed)
        self._began = time.monotonic()
        self._forms = ALL_FORMS + ALL_REDIS_8_FORMS * cluster.has_redis_8()
        self._changes: dict[tuple[int, int], tuple[int, str]] = {}
        self._long_share, memory = random.choice([(0, "900kb"), (0.0005, "8mb")])
        settings = ["maxmemory", memory, "maxmemory-policy", random.choice(POLICIES)]
        settings += random.choice([(), SMALL_ENCODINGS])
        # Listeners change the way in which keys expire and writes are applied, so some runs have none.
        if random.random() < 0.7:
            settings += ["notify-keyspace-events", "EAn"]
            self.start_clients(1, self.subscribe)
            for ports in cluster.machines:
                self.start_clients(1, partial(self.watch, ports))
        self.report.notes.append(f"settings: {' '.join(map(str, settings))}")
        cluster.insist("CONFIG", "SET", *settings)
        cluster.insist("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.start_clients(CLIENTS, self.run_session)

    def run_session(self, random: Random) -> None:
        commands = RandomCommands(random, "shared", self._forms, self._long_share)
        commands.stream_id = int((time.monotonic() - self._began) * 1000)
        with self.cluster.connect(random.choice(list(self.cluster.nodes)).ports) as connection:
            connection.call("SELECT", random.choice([0, 0, 0, 0, 1]))
            for _ in range(PIPELINES_OF_A_SESSION):
                requests = [commands.request() for _ in range(random.choice([1, 8, 20, 80]))]
                if random.random() < 0.03:
                    requests.insert(len(requests) // 2, random.choice([plain("SWAPDB", 0, 1)] * 3 + [plain("FLUSHDB")]))
                replies = connection.pipeline([words for each in requests for words in each.on_the_wire()], random)
                if not any(map(is_caused_by_a_fault, replies)):
                    self.count("commands", sum(len(request.commands) for request in requests))
                if self.stopping.wait(0.02):
                    return

    def subscribe(self, random: Random) -> None:
        with self.cluster.connect(random.choice(list(self.cluster.nodes)).ports) as connection:
            connection.call("PSUBSCRIBE", "*")
            # Each PING takes one message or its own reply, so no read waits for a message that may never come.
            for _ in range(200):
                connection.pipeline([["PING"]] * 20)
                if self.stopping.wait(0.02):
                    return

    def watch(self, ports: Ports, _random: Random) -> None:
        """Follow the changes at one node for some seconds. A position in the log means the same change everywhere."""
        request = kv_pb2.WatchRequest(prefix=b"shared:", with_previous=True)
        with self.cluster.channel(ports) as channel, suppress(grpc.RpcError):
            for response in kv_pb2_grpc.KVServiceStub(channel).Watch(request, timeout=2):
                for change in response.changes:
                    self._compare_change(ports, change)
                self.count("changes watched", len(response.changes))
        self.stopping.wait(0.1)

    def _compare_change(self, ports: Ports, change: kv_pb2.KeyChange) -> None:
        seen = f"{change.event} {change.key.decode()} {checksum(change)}"
        first_port, first = self._changes.setdefault((change.index, change.place), (ports.grpc, seen))
        if seen == first:
            return
        text = f"change {change.index}.{change.place} is {first} at port {first_port}, and {seen} at {ports.grpc}"
        self.report.add_violation("Watch differs between nodes", text)
        # The log is compacted within seconds, and only its entries can explain the difference.
        with suppress(OSError):
            (kept := self.cluster.folder / "when-watch-differed").mkdir()
            for node in list(self.cluster.nodes):
                with suppress(OSError):
                    shutil.copytree(node.data_dir, kept / node.name)

    def judge(self) -> None:
        cluster = self.cluster
        self._come_to_rest()
        self._expected = self._state_of(cluster.nodes[0])
        self._compare("while running", cluster.nodes[1:])
        # One node starts from a snapshot of the final state, and the others replay their logs.
        cluster.nodes[0].call("SAVE")
        cluster.restart_all()
        self._compare("after kill -9", cluster.nodes)
        self._compare("after a restore", [restored := self._restore_backup()])
        restored.kill()

    def _come_to_rest(self) -> None:
        cluster = self.cluster
        cluster.insist("CONFIG", "SET", "maxmemory", 0)
        cluster.insist("EVAL", REMOVE_NEAR_DEADLINES, 0)
        # However the clients left the keys, there is something to compare.
        cluster.insist("SET", "last", "value", "PXAT", YEAR_2100_MS)

        def is_at_rest() -> bool:
            # An element that was handed to a client which has left goes back to its key within about a second.
            before = cluster.digests(cluster.nodes)
            time.sleep(1.5)
            return cluster.digests(cluster.nodes) == before

        wait_for(is_at_rest, "the keys to stop changing")

    def _state_of(self, node: Node) -> tuple[str, Contents]:
        with self.cluster.channel(node.ports) as channel:
            return self.cluster.digests([node])[node.name], contents_of(channel)

    def _compare(self, when: str, nodes: list[Node]) -> None:
        expected_digest, expected = self._expected
        for node in nodes:
            self.cluster.wait_until_serves(node)
        # A write is answered before a follower has applied it.
        self.cluster.wait_until_applied(nodes)
        for node in nodes:
            digest, found = self._state_of(node)
            self.count("keys compared", len(found))
            keys = sorted(key for key in expected | found if expected.get(key) != found.get(key))
            if keys or digest != expected_digest:
                examples = [(key, expected.get(key), found.get(key)) for key in keys[:3]]
                text = f"{node.name} has digest {digest} for {expected_digest}, and {len(keys)} other keys: {examples}"
                self.report.add_violation(f"keys differ {when}", text)

    def _restore_backup(self) -> Node:
        node, backup = self.cluster.new_node(), self.cluster.folder / "backup"
        endpoint = f"{HOST}:{self.cluster.nodes[0].ports.grpc}"
        for arguments in (
            ["backup", backup, "--endpoint", endpoint, "--timeout", "60s"],
            ["restore", backup, "--data-dir", node.data_dir, "--name", node.name],
        ):
            command = [self.plan.python, "-P", "-m", "kvservice", *arguments]
            ended = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENCE_S, check=False)
            if ended.returncode != 0:
                raise StuckError(f"redan {arguments[0]} failed: {ended.stdout}{ended.stderr}")
        self.cluster.start(node)
        return node
