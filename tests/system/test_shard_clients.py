"""Cluster libraries, plain clients and gRPC keep working while a node from a release grows to 3 shards, then to 2.

The programs are those of tests/system/connect. Every client increments keys of its own and knows what each reply must
be, so an error, a lost write and a repeated one all show.
"""

import os
import subprocess
import threading
from contextlib import ExitStack
from functools import partial
from itertools import count
from queue import SimpleQueue
from shutil import which

import pytest
import redis

from kvservice.cli.program import run_command
from kvservice.keyspace.slots import slot_of
from redan_client import Client, Settings
from tests.harness.cluster_processes import SECRET
from tests.harness.shard_processes import ShardProcesses, cluster_port_client
from tests.released.releases import DATABASES, HERE, unpack
from tests.system.test_connect import COMMANDS, JAVA, PACKAGES
from tests.system.test_packages import Program as QueueProgram
from tests.system.test_packages import started

pytestmark = [pytest.mark.tools, pytest.mark.timeout(600)]

LIBRARIES = ("redis-py", "valkey-glide", "ioredis", "node-redis", "go-redis", "rueidis", "Jedis", "Lettuce")
CLIENTS = [f"{library}/shards" for library in LIBRARIES]
PIPELINES = [f"{library}/pipelines" for library in LIBRARIES if library != "Jedis"]
"""The pipelines of Jedis do not follow MOVED."""
KEYS = 24
"""The number of keys per client. It is enough for every range of slots that moves to contain some."""
PAUSE_S = 0.02


class Counter(threading.Thread):
    """Increments its keys in turn, until a reply is wrong or it is told to stop."""

    def __init__(self, name, increment):
        super().__init__(name=name, daemon=True)
        self.done = 0
        self.failure = ""
        self.stopping = threading.Event()
        self._increment = increment

    def run(self):
        for number in count():
            key, expected = f"{self.name}:{number % KEYS}", number // KEYS + 1
            try:
                reply = self._increment(key)
            except Exception as error:
                reply = repr(error)
            if str(reply) != str(expected):
                self.failure = f"{key}: {reply}, not {expected}"
            self.done = number + 1
            if self.failure or self.stopping.wait(PAUSE_S):
                return


class Program:
    """A running program of tests/system/connect, whose clients can be used from a thread each."""

    def __init__(self, command, address, stack):
        environment = {**os.environ, "PACKAGES": str(PACKAGES)}
        self._process = subprocess.Popen(
            [*command, "", address, address], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
        )
        self._replies = {}
        reader = threading.Thread(target=self._read, daemon=True)
        reader.start()
        stack.enter_context(self._process)
        stack.callback(reader.join)
        stack.callback(self._process.kill)

    def increment(self, client, key):
        reply = self._replies[key] = SimpleQueue()
        os.write(self._process.stdin.fileno(), f"{client} {key}\n".encode())
        return reply.get()

    def _read(self):
        for line in self._process.stdout:
            key, _, reply = line.decode().strip().partition(" ")
            # Some libraries log to standard output.
            if key in self._replies:
                self._replies.pop(key).put(reply)


def counters_of(clients, prefix, address, stack):
    """Start the programs that have these clients, and return a counter for each. It connects when it starts."""
    counters = []
    for libraries, command in COMMANDS.items():
        if its_clients := [client for client in clients if client.partition("/")[0] in libraries]:
            program = Program(command, address, stack)
            counters += [Counter(f"{prefix}:{each}", partial(program.increment, each)) for each in its_clients]
    return counters


def contents(node, only=None):
    """Return the DUMP and the expiry time of all keys, or of some, by database and name."""
    found = {}
    for db in range(DATABASES):
        with redis.Redis(*node.addresses["resp"], db=db) as client:
            for key in client.keys() if only is None else [key for its_db, key in only if its_db == db]:
                found[db, key] = client.dump(key), client.pexpiretime(key)
    return found


@pytest.mark.skipif(
    not (which("java") and which("node") and (JAVA / "classes").exists() and (PACKAGES / "clients" / "go").exists()),
    reason="make client-tools installs the clients",
)
def test_no_client_sees_an_error_while_shards_are_added_and_removed(tmp_path):
    # On a busy machine, moving a batch of slots can take longer than the usual 2 s, after which they answer TRYAGAIN.
    cluster = ShardProcesses(tmp_path, options=("--leader-wait-ms", "20000", "--cluster-enabled", "yes", *SECRET))
    folder = cluster.folder_of(0) / "n1"
    folder.mkdir(parents=True)
    unpack(HERE / "b11048f" / "one-node-stopped.tar.gz", folder)
    with cluster, ExitStack() as stack:
        node = cluster[0]["n1"]
        plain = stack.enter_context(node.client())
        grpc = stack.enter_context(Client(node.grpc_endpoint, settings=Settings(timeout=60.0)))
        # `prepare` refuses leases whose keys lack the hash tag {home}.
        for lease in [*grpc.list_leases()]:
            assert run_command(["ctl", "lease", "revoke", str(lease), "--endpoint", node.grpc_endpoint]) == 0
        released = contents(node)
        assert released
        address = "{}:{}".format(*node.addresses["resp"])
        counters = []

        def count_on(*new_counters):
            for counter in new_counters:
                stack.callback(counter.stopping.set)
                counter.start()
                counters.append(counter)
            for counter, goal in [(counter, counter.done + KEYS) for counter in counters]:
                cluster[0].until(lambda: counter.failure or counter.done >= goal, counter.name)  # noqa: B023
            assert [counter.failure for counter in counters if counter.failure] == []

        # The slot map of these clients names the plain port, so their commands are relayed until they reload it.
        timeouts = {"socket_timeout": 60}
        sentinel = redis.Sentinel([node.addresses["resp"]], sentinel_kwargs=timeouts, **timeouts)
        count_on(
            *counters_of(CLIENTS, "before", address, stack),
            Counter("plain", plain.incr),
            Counter("Sentinel", stack.enter_context(sentinel.master_for("mymaster")).incr),
            Counter("gRPC", grpc.increment),
        )
        cluster.prepare()
        cluster.start(1, 2)
        # These are given the same address, and find the cluster ports.
        count_on(*counters_of([*CLIENTS, *PIPELINES, "Redisson/shards"], "after", address, stack))
        for shards in (3, 2):
            cluster.rebalance(shards)
            count_on()
            for number, shard in cluster.shards.items():
                with cluster_port_client(shard["n1"]) as client:
                    assert (client.dbsize() > KEYS) == (number < shards)
            checked = subprocess.run(["redis-cli", "--cluster", "check", address], capture_output=True, check=False)
            assert checked.returncode == 0, checked.stdout.decode()
        assert contents(node, released) == released


@pytest.mark.nightly
@pytest.mark.skipif(
    not (which("node") and (PACKAGES / "node_modules").exists()), reason="make user-tools installs BullMQ"
)
def test_bullmq_runs_every_job_once_while_its_queue_moves_between_shards(tmp_path):
    kinds = "plain", "cluster"
    slots = [str(slot_of(kind.encode())) for kind in kinds]
    with ShardProcesses(tmp_path, shards=2, options=("--leader-wait-ms", "20000")) as cluster, ExitStack() as stack:
        addresses = cluster[0]["n1"].addresses
        queues = [
            QueueProgram(tmp_path, addresses[plane], "node", "job_queues.mjs", kind)
            for kind, plane in zip(kinds, ("resp", "cluster"), strict=True)
        ]
        for queue in queues:
            stack.enter_context(started(queue))
        for target in ("0", "1", "0", "1"):
            cluster.shard_ctl("move", *slots, "--to", target)
            for queue, goal in [(queue, queue.rounds + 5) for queue in queues]:
                cluster[0].until(lambda: queue.rounds >= goal, queue.name)  # noqa: B023
        for queue in queues:
            queue.end()
            assert "met " not in queue.said
            assert " 0 unknown" in queue.said
