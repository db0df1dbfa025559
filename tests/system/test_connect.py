"""The clients of docs/guides/connect.md, with the settings of that page, through the death of the leader.

The programs in ``connect`` contain the page's snippets. Their arguments are the password, the address in front of all
nodes, and the addresses of the nodes. For each input line "CLIENT KEY" they send one INCR, and print the key with the
reply or the error. Every INCR has a key of its own, so a value of 2 proves that the library repeated it.
"""

from __future__ import annotations

import os
import re
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from shutil import which
from textwrap import dedent
from time import monotonic, sleep
from typing import Final, NamedTuple

import pytest

from tests.harness.backups import running
from tests.harness.client_proxies import PASSWORD, ProxiedCluster
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.links import ReachableCluster, cut_off, has_namespaces
from tests.harness.process import ROOT

PAGE: Final = ROOT / "docs/guides/connect.md"
SOURCES: Final = Path(__file__).parent / "connect"
PACKAGES: Final = ROOT / "build" / "user-tools"
JAVA: Final = PACKAGES / "clients" / "java"
WRITES: Final = 5
"""The number of increments in a row that must succeed before the leader dies, and again afterwards."""
PAUSE_S: Final = 0.2
"""The pause between the attempts of a client that does not succeed."""
GLIDE_REFRESH_S: Final = 30
"""The cluster client of valkey-glide keeps a topology for up to this long, the first one too."""


def java(jars: Path) -> tuple[str, ...]:
    return "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{JAVA}/classes:{jars}/*", "Clients"


COMMANDS: Final = {
    ("redis-py", "valkey-glide"): (str(PACKAGES / "venv" / "bin" / "python"), str(SOURCES / "clients.py")),
    ("ioredis", "node-redis"): ("node", str(SOURCES / "clients.mjs")),
    ("go-redis", "rueidis"): (str(PACKAGES / "clients" / "go"),),
    ("Jedis", "Lettuce", "Redisson"): java(JAVA),
    ("Lettuce-6",): java(PACKAGES / "lettuce-6"),
    ("phpredis",): ("php", str(SOURCES / "clients.php")),
}
"""By the libraries that a program has. A client is named after its library, with a variant after a slash.
Lettuce-6 is the version that Spring Data Redis 3.5 brings."""
SENTINEL_CLIENTS: Final = [f"{library}/sentinel" for library in ("redis-py", "ioredis", "go-redis", "Lettuce")]
CLUSTER_CLIENTS: Final = ["Lettuce/cluster", "Lettuce-6/cluster", "phpredis/cluster", "valkey-glide/cluster"]


@pytest.fixture
def _installed() -> None:
    if not (
        all(which(command[0]) for command in COMMANDS.values())
        and all(path.exists() for path in (JAVA / "classes", PACKAGES / "lettuce-6", PACKAGES / "node_modules"))
        and subprocess.run(["php", "--ri", "redis"], capture_output=True, check=False).returncode == 0
    ):
        pytest.skip("make client-tools installs the clients")


class Row(NamedTuple):
    """A library's row in the table of docs/guides/connect.md."""

    version: str
    repeats: bool
    error: str


def table() -> dict[str, Row]:
    rows = re.findall(r"^\| \[(\S+)\]\(#\S+\) \| (\S+) \| (yes|no)\b.*\| `(\S+)` \|$", PAGE.read_text(), re.MULTILINE)
    return {library: Row(version, repeats == "yes", error) for library, version, repeats, error in rows}


class Program:
    """A running program of ``connect``."""

    def __init__(self, command: Sequence[str], cluster: ProxiedCluster) -> None:
        self.results: dict[str, str] = {}
        self.process = subprocess.Popen(
            [*command, PASSWORD, *cluster.addresses],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "PACKAGES": str(PACKAGES)},
            text=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for line in self.process.stdout:
            key, _, result = line.strip().partition(" ")
            self.results[key] = result

    def close(self) -> None:
        self.process.kill()
        self._reader.join()
        self.process.communicate()


class Client:
    """One client in a program."""

    def __init__(self, name: str, program: Program, cluster: ProxiedCluster) -> None:
        self.name = name
        self.library = name.partition("/")[0]
        self.keys: list[str] = []
        self.results = program.results
        self.unknown_error = ""
        self.lost_key = ""
        self.recovered_s = 0.0
        self._process = program.process
        self._cluster = cluster

    def send(self, kind: str) -> str:
        key = f"{kind}:{self.name}:{len(self.keys)}"
        self.keys.append(key)
        os.write(self._process.stdin.fileno(), f"{self.name} {key}\n".encode())
        return key

    def result(self, key: str) -> str:
        self._until(lambda: key in self.results, f"a result for {key}")
        return self.results[key]

    def write(self) -> None:
        """Increment keys until several increments in a row succeed."""

        def succeeds() -> bool:
            if all(self.result(self.send("plain")).isdigit() for _ in range(WRITES)):
                return True
            sleep(PAUSE_S)
            return False

        self._until(succeeds, "successful increments")

    def recover(self) -> None:
        """Send increments without waiting for results, as a busy application does, until one succeeds."""
        first = len(self.keys)

        def succeeds() -> bool:
            self.send("plain")
            sleep(PAUSE_S)
            return any(self.results.get(key, "").isdigit() for key in self.keys[first:])

        self._until(succeeds, "a new connection")
        self.recovered_s = monotonic()
        for key in self.keys:
            self.result(key)
        self.write()

    def get_unknown(self) -> None:
        """Send an increment that is applied and answered with UNKNOWN."""

        def is_reported() -> bool:
            self.unknown_error = self.result(self.send("unknown"))
            return self.unknown_error.isdigit() or "UNKNOWN" in self.unknown_error

        self._until(is_reported, "UNKNOWN")

    def lose_reply(self) -> None:
        """Send an increment that is applied, and whose reply does not arrive."""

        def is_applied() -> bool:
            if not self.lost_key or (self.lost_key in self.results and self.lost_key not in self._cluster.marked_keys):
                self.lost_key = self.send("lost")
            return self.lost_key in self._cluster.marked_keys and bool(direct.exists(self.lost_key))

        with self._cluster.client() as direct:
            self._until(is_applied, "an increment to be applied")

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        def is_met() -> bool:
            assert self._process.poll() is None, f"the program of {self.name} has ended"
            return condition()

        try:
            self._cluster.until(is_met, what)
        except TimeoutError as error:
            last = {key: self.results.get(key) for key in self.keys[-3:]}
            raise AssertionError(f"{self.name} waited in vain for {what}: {last}") from error


@contextmanager
def started(cluster: ProxiedCluster, names: Sequence[str]) -> Iterator[list[Client]]:
    clients: list[Client] = []
    with ExitStack() as stack:
        for libraries, command in COMMANDS.items():
            if own := [name for name in names if name.partition("/")[0] in libraries]:
                program = Program(command, cluster)
                stack.callback(program.close)
                clients += [Client(name, program, cluster) for name in own]
        assert len(clients) == len(names)
        yield clients


def each(clients: Sequence[Client], step: Callable[[Client], None]) -> None:
    with ThreadPoolExecutor(len(clients)) as pool:
        steps = [pool.submit(step, client) for client in clients]
    errors = [error for one in steps if (error := one.exception())]
    if errors:
        raise ExceptionGroup(step.__name__, errors)


def fail_over(cluster: ProxiedCluster, clients: Sequence[Client], *, silently: bool = False) -> set[str]:
    """Kill the leader while each client waits for the reply to an applied write; return those that repeated a write."""
    each(clients, Client.write)
    each(clients, Client.get_unknown)
    each(clients, Client.lose_reply)
    cluster.kill(cluster.leader(), silently=silently)
    each(clients, Client.recover)
    repeating = set()
    with cluster.client() as direct:
        for client in clients:
            assert "UNKNOWN" in client.unknown_error, f"{client.name} hides UNKNOWN"
            for key, value in zip(client.keys, direct.mget(client.keys), strict=True):
                if client.results[key].isdigit():
                    assert value == client.results[key].encode(), f"{key} was acknowledged"
                if int(value or 0) > 1:
                    repeating.add(client.name)
    return repeating


def test_snippets_in_connect_docs_match_tested_client_programs() -> None:
    shown = re.findall(r"^```(?!haproxy)\w+\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    sources = "".join(path.read_text() for path in SOURCES.glob("?lients.*"))
    run = re.findall(r"begin snippet\n(.*?)^\s*(?:#|//) end snippet", sources, re.MULTILINE | re.DOTALL)
    assert sorted(shown) == sorted(map(dedent, run))


def test_connect_docs_list_tested_client_library_versions() -> None:
    locks = ROOT / ".ci" / "locks" / "user-tools"
    files = ("requirements.lock", "package.json", "clients/go.mod", "clients/pom.xml")
    pins = "".join((locks / name).read_text() for name in files).lower()
    packages = {"redis-py": "redis", "node-redis": "redis", "go-redis": "go-redis/v9", "Lettuce": "lettuce-core"}
    rows = table()
    assert rows.keys() == {library for libraries in COMMANDS for library in libraries} - {"Lettuce-6"}
    del rows["phpredis"]  # Debian chooses its version.
    for library, row in rows.items():
        package = packages.get(library, library).lower()
        assert re.search(rf'{package}(==|": "| v|</artifactid>\s*<version>){re.escape(row.version)}\b', pins), library


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.usefixtures("_installed")
def test_client_libraries_with_documented_settings_lose_or_repeat_no_write_on_failover(
    tmp_path: Path,
) -> None:
    rows = table()
    expected_to_repeat = {f"{library}/defaults" for library, row in rows.items() if row.repeats} | {"Lettuce-6"}
    names = [*rows, *SENTINEL_CLIENTS, *expected_to_repeat, "rueidis/defaults"]
    with ProxiedCluster(tmp_path) as cluster, started(cluster, names) as clients:
        assert fail_over(cluster, clients) == expected_to_repeat
    for client in clients:
        assert client.unknown_error.partition(": ")[0] == rows[client.library.removesuffix("-6")].error, client.name


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.usefixtures("_installed")
def test_client_libraries_with_documented_settings_fail_over_when_leader_host_vanishes(tmp_path: Path) -> None:
    names = [*table(), *SENTINEL_CLIENTS]
    with ProxiedCluster(tmp_path) as cluster, started(cluster, names) as clients:
        assert fail_over(cluster, clients, silently=True) == set()


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.root
@pytest.mark.usefixtures("_installed")
@pytest.mark.parametrize("cluster_enabled", ["no", "yes"])
def test_client_libraries_fail_over_when_leader_is_partitioned_from_its_peers(
    tmp_path: Path, cluster_enabled: str
) -> None:
    """With -s, this prints each client's time without service."""
    if not (which("haproxy") and has_namespaces()):
        pytest.skip("needs HAProxy, and root for network namespaces")
    names = [*table(), *SENTINEL_CLIENTS] if cluster_enabled == "no" else [*CLUSTER_CLIENTS, "rueidis"]
    with ReachableCluster(tmp_path, "--cluster-enabled", cluster_enabled, password=PASSWORD) as cluster:
        nodes = cluster.leader_first()
        cluster.addresses = ["127.0.0.1:6379", *("{}:{}".format(*node.addresses["resp"]) for node in nodes)]
        [settings] = re.findall(r"^```haproxy\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
        for number, node in enumerate(nodes, 1):
            settings = settings.replace(f"10.0.0.{number}:", f"{node.addresses['resp'][0]}:")
        # All clients begin at the leader.
        (tmp_path / "haproxy.cfg").write_text(settings.replace("balance leastconn", "balance first"))
        haproxy = running(tmp_path / "haproxy.log", "haproxy", "-f", tmp_path / "haproxy.cfg")
        with haproxy, started(cluster, names) as clients:
            each(clients, Client.write)
            if "valkey-glide/cluster" in names:
                sleep(GLIDE_REFRESH_S)
            cut_off(cluster, nodes[0])
            cut_s = monotonic()
            each(clients, Client.recover)
            print("".join(f"\n{client.name}: {client.recovered_s - cut_s:.1f} s" for client in clients))
            with started(cluster, names) as new_clients:
                # These start with the cut-off node first in their list, and must not reuse a key.
                for new, old in zip(new_clients, clients, strict=True):
                    new.keys = [*old.keys]
                each(new_clients, Client.write)
        direct = cluster.client_of(nodes[1])
        for client in clients:
            acknowledged = [key for key in client.keys if client.results[key].isdigit()]
            assert direct.mget(acknowledged) == [client.results[key].encode() for key in acknowledged], client.name


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.usefixtures("_installed")
def test_cluster_mode_client_libraries_find_new_leader_after_failover(tmp_path: Path) -> None:
    with ProxiedCluster(tmp_path, plane="cluster") as cluster, started(cluster, CLUSTER_CLIENTS) as clients:
        assert fail_over(cluster, clients) <= {"Lettuce-6/cluster"}  # The page warns that 6.6 repeats writes.


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.usefixtures("_installed")
def test_the_standalone_client_of_glide_cannot_fail_over_between_addresses(tmp_path: Path) -> None:
    names = ["valkey-glide/all-nodes", "valkey-glide/static"]
    with ProxiedCluster(tmp_path) as cluster, started(cluster, names) as clients:
        standard, static = clients
        assert "Primary conflict" in standard.result(standard.send("plain"))
        static.write()
        # It writes to the node that it connected to first, which need not be the first address.
        cluster.kill(cluster.node_of_last_increment)
        cluster.leader()
        assert not any(static.result(static.send("plain")).isdigit() for _ in range(2))


PREDIS: Final = """
require 'Predis/autoload.php';
$client = new Predis\\Client(array_slice($argv, 1), ['replication' => 'sentinel', 'service' => 'mymaster']);
echo var_export($client->get('key'), true), ' ', $client->incr('key'), ' ', $client->get('key');
"""


@pytest.mark.nightly
@pytest.mark.tools
def test_predis_reads_and_writes_through_the_sentinel_port(tmp_path: Path) -> None:
    if not Path("/usr/share/php/Predis").exists():
        pytest.skip("make client-tools installs Predis")
    with ClusterProcesses(tmp_path, 3, "--sentinel-addr", "127.0.0.1:0") as cluster:
        sentinels = ["tcp://{}:{}".format(*node.addresses["sentinel"]) for node in cluster.running()]
        ran = subprocess.run(["php", "-r", PREDIS, *sentinels], capture_output=True, text=True, check=False)
    assert ran.stdout == "NULL 1 1", ran.stderr
