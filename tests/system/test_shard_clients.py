"""Eight cluster libraries, a plain client and gRPC keep counting while a released node goes to 3 shards, then 2.

The programs are those of tests/system/connect. Every client increments keys of its own and knows what each reply must
be, so an error, a lost write and a repeated one all show.
"""

import os
import subprocess
import threading
from contextlib import ExitStack
from itertools import count
from shutil import which

import pytest
import redis

from kvservice.cli.program import run_command
from redan_client import Client, Settings
from tests.harness.shard_processes import ShardProcesses, cluster_port_client
from tests.released.releases import DATABASES, HERE, unpack
from tests.system.test_connect import COMMANDS, JAVA, PACKAGES

pytestmark = [pytest.mark.tools, pytest.mark.timeout(600)]

LIBRARIES = ("redis-py", "valkey-glide", "ioredis", "node-redis", "go-redis", "rueidis", "Jedis", "Lettuce")
KEYS = 24
"""Of each client; enough for some to be in every range that moves."""
PAUSE_S = 0.005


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


def increment_with(library, address, stack):
    """Start the program that has a library, and return a function that increments a key with it."""
    command = next(command for libraries, command in COMMANDS.items() if library in libraries)
    environment = {**os.environ, "PACKAGES": str(PACKAGES)}
    process = subprocess.Popen(
        [*command, "", address], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True, bufsize=1
    )
    stack.enter_context(process)
    stack.callback(process.kill)

    def increment(key):
        process.stdin.write(f"{library}/shards {key}\n")
        # Some libraries log to standard output.
        return next(line for line in process.stdout if line.startswith(f"{key} ")).partition(" ")[2].strip()

    return increment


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
    reason="make debian-tools user-tools installs the clients",
)
def test_no_client_sees_an_error_while_shards_are_added_and_removed(tmp_path):
    # On a busy machine a parcel can take longer than the usual 2 s, after which its slots answer TRYAGAIN.
    cluster = ShardProcesses(tmp_path, options=("--leader-wait-ms", "20000"))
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
        cluster.prepare()
        # Cluster clients need a cluster from the start. One that is told the plain port finds the cluster ports.
        cluster.start(1, 2)
        cluster[0].until(lambda: plain.info("cluster")["cluster_enabled"], "the plain port to show a cluster")
        address = "{}:{}".format(*node.addresses["resp"])
        counters = [Counter(library, increment_with(library, address, stack)) for library in LIBRARIES]
        counters += [Counter("plain", stack.enter_context(node.client()).incr), Counter("gRPC", grpc.increment)]

        def count_on():
            for counter, goal in [(counter, counter.done + KEYS) for counter in counters]:
                cluster[0].until(lambda: counter.failure or counter.done >= goal, counter.name)  # noqa: B023
            assert [counter.failure for counter in counters if counter.failure] == []

        for counter in counters:
            stack.callback(counter.stopping.set)
            counter.start()
        count_on()
        for shards in (3, 2):
            cluster.rebalance(shards)
            count_on()
            for number, shard in cluster.shards.items():
                with cluster_port_client(shard["n1"]) as client:
                    assert (client.dbsize() > KEYS) == (number < shards)
            checked = subprocess.run(["redis-cli", "--cluster", "check", address], capture_output=True, check=False)
            assert checked.returncode == 0, checked.stdout.decode()
        assert contents(node, released) == released
