"""What indexes cost, and how long they hold up others: ``python -m bench.features.indexes``.

    documents     build, queries and writes of an index on documents of 1 KB
    texts         build and queries of a tenth as many hashes with 150 words each
    one-node      another client's SET beside a build, a query and a bulk load
    three-nodes   the same, with each of the two clients at the leader and at a follower

Queries are medians at one client. Bulk writes are pipelines of 500, and are timed until the index has them. No node
takes snapshots.

With ``--read-mode``, the three nodes have that mode, and a client at each of them reads 50 times a second. "Local
reads" has the share at the leader and at each follower, in which queries count too.
"""

from __future__ import annotations

import argparse
import multiprocessing
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import accumulate
from random import Random
from statistics import median
from time import perf_counter, sleep
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.features.documents import CREATE, FIRST_PLACED, document, milliseconds
from bench.lib.clusters import RedanCluster
from bench.lib.experiment import Cell, Table, print_and_save, progress
from bench.lib.read_leases import FOLLOWER_LEASE, local_shares, on_loopback, reading_at, reads_at, wait_for_leases
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import NO_SNAPSHOTS

if TYPE_CHECKING:
    from multiprocessing.connection import Connection

PARTS: Final = ("documents", "texts", "one-node", "three-nodes")
CREATE_TEXTS: Final = b"FT.CREATE texts PREFIX 1 text: SCHEMA body TEXT user TAG"
PIPELINE: Final = 500
WRITES_MAX: Final = 50_000
VOCABULARY: Final = 50_000
WORDS_PER_TEXT: Final = 150
WAIT_SECONDS_MAX: Final = 1200
POLL_SECONDS: Final = 0.05
SET_EVERY_SECONDS: Final = 0.005

Row = list[Cell]


class Node:
    """A client of one node. An error reply raises RuntimeError, so that no failure is timed as an answer."""

    def __init__(self, cluster: RedanCluster, number: int) -> None:
        self.cluster = cluster
        self.port = cluster.resp_ports[number]
        self._client = RespClient(self.port)

    def close(self) -> None:
        """Close the connection."""
        self._client.close()

    def call(self, *words: bytes) -> Any:
        """Run a command."""
        reply = self._client.call(*words)
        if isinstance(reply, Exception):
            raise RuntimeError(f"{words[:3]} failed: {reply}") from reply
        return reply

    def search(self, index: bytes, query: str, options: str = "") -> int:
        """Run a query, and return the number of its matches."""
        words = f"{options} TIMEOUT 10000 DIALECT 2".encode().split()
        return int(self.call(b"FT.SEARCH", index, query.encode(), *words)[0])

    def write(self, commands: Sequence[bytes]) -> None:
        """Send encoded commands in pipelines."""
        self._client.run_many(len(commands), commands.__getitem__, PIPELINE)

    def fill(self, count: int) -> None:
        """Store the first so many documents."""
        self._client.run_many(count, insertion, PIPELINE)

    def wait_for_index(self, index: bytes, count: int) -> None:
        """Wait until an index is complete, with so many keys."""
        deadline = perf_counter() + WAIT_SECONDS_MAX
        while perf_counter() < deadline:
            reply = self.call(b"FT.INFO", index)
            fields = dict(zip(reply[::2], reply[1::2], strict=True))
            if not int(fields[b"indexing"]) and int(fields[b"num_docs"]) == count:
                return
            sleep(POLL_SECONDS)
        raise TimeoutError(f"the index {index!r} did not reach {count} keys")

    def memory_at_rest(self) -> int:
        """Wait until the node has no work left, and return the size of its process."""
        self.cluster.rest(WAIT_SECONDS_MAX)
        return int(self._client.info(b"memory")["used_memory_rss"])


@contextmanager
def started(size: int, fsync: str, flags: Sequence[str]) -> Iterator[list[Node]]:
    """Start an empty cluster, and return its nodes with the leader first."""
    with RedanCluster(size, [*NO_SNAPSHOTS, "--fsync", fsync, *flags]) as cluster, ExitStack() as clients:
        cluster.start()
        leader = cluster.leader()
        numbers = sorted(cluster.numbers, key=lambda number: number != leader)
        yield [clients.enter_context(closing(Node(cluster, number))) for number in numbers]
        if cluster.leader() != leader:
            raise RuntimeError("the leader has changed during the measurement")


def insertion(number: int) -> bytes:
    """Return the command that stores a document."""
    return encode(b"JSON.SET", b"order:%d" % number, b"$", document(number))


def build(nodes: Sequence[Node], create: bytes, count: int) -> None:
    """Create an index, and wait until it is complete on some nodes of a cluster."""
    words = create.split()
    nodes[0].call(*words)
    for node in nodes:
        node.wait_for_index(words[1], count)


# -- the cost of an index ---------------------------------------------------------------------------------------------


def build_rows(node: Node, create: bytes, count: int) -> Iterator[Row]:
    """Build an index, and yield its time and memory."""
    before = node.memory_at_rest()
    yield [f"Build of {count:,}, s", milliseconds(partial(build, [node], create, count)) / 1000]
    yield ["Growth of the process for each, bytes", (node.memory_at_rest() - before) / count]


def query_ms(node: Node, index: bytes, queries: Sequence[str], options: str = "") -> float:
    """Return the median time of some queries."""
    return median(milliseconds(partial(node.search, index, query, options)) for query in queries)


def write_rate(node: Node, commands: Sequence[bytes], count_after: int) -> float:
    """Return how many writes of documents a node applies and indexes in a second."""
    began = perf_counter()
    node.write(commands)
    node.wait_for_index(b"orders", count_after)
    return len(commands) / (perf_counter() - began)


def documents(node: Node, count: int) -> Iterator[Row]:
    """Measure an index with two tags, two numbers and a short text."""
    random = Random(0)

    def ranges(size: int, repeats: int) -> list[str]:
        starts = [FIRST_PLACED + random.randrange(count - size) for _ in range(repeats)]
        return [f"@placed:[{start} ({start + size}]" for start in starts]

    node.fill(count)
    yield from build_rows(node, CREATE, count)
    narrow = [f"@customer:{{c{random.randrange(count // 10)}}} @state:{{open|paid}}" for _ in range(1000)]
    for name, queries, options in (
        ("10 matches, sorted", narrow, "SORTBY total"),
        ("Range of a hundredth", ranges(count // 100, 100), ""),
        ("Range of a quarter", ranges(count // 4, 15), ""),
        ("Negation", ["-@state:{paid}"] * 15, ""),
        ("Half, sorted", ["@state:{open}"] * 15, "SORTBY total DESC"),
        ("Phrase in all", ['"spare parts"'] * 5, ""),
    ):
        yield [f"{name}, ms", query_ms(node, b"orders", queries, options)]
    more = min(count // 4, WRITES_MAX)
    inserts = [insertion(count + number) for number in range(more)]
    yield ["Inserts per s", write_rate(node, inserts, count + more)]
    deletes = [encode(b"DEL", b"order:%d" % number) for number in range(more)]
    yield ["Deletes per s", write_rate(node, deletes, count)]


def vocabulary(random: Random) -> list[str]:
    """Return invented words, of which up to three share a stem."""
    syllables = [consonant + vowel for consonant in "bdfgklmnprstvz" for vowel in "aiou"]
    stems = dict.fromkeys("".join(random.choices(syllables, k=3)) + "k" for _ in range(20_000))
    return [stem + ending for ending in ("", "s", "ing") for stem in stems][:VOCABULARY]


def texts(node: Node, count: int) -> Iterator[Row]:
    """Measure an index on long texts, whose words have the frequencies of Zipf's law."""
    random = Random(0)
    words = vocabulary(random)
    weights = list(accumulate(1 / (rank + 10) for rank in range(len(words))))
    commands = []
    for number in range(count):
        body = " ".join(random.choices(words, cum_weights=weights, k=WORDS_PER_TEXT))
        commands.append(encode(b"HSET", b"text:%d" % number, b"body", body.encode(), b"user", b"%d" % (number % 100)))
    node.write(commands)
    yield from build_rows(node, CREATE_TEXTS, count)
    for name, query in (
        ("Rare word", words[9000]),
        ("Frequent word", words[5]),
        ("Phrase of frequent words", f'"{words[3]} {words[8]}"'),
        ("Prefix", f"{words[700][:5]}*"),
    ):
        yield [f"{name}, ms", query_ms(node, b"texts", [query] * 15)]


# -- another client's SET ---------------------------------------------------------------------------------------------


def time_sets(port: int, parent: Connection) -> float:
    """Send SETs until the parent sends anything, and return the 99th percentile of their times, in ms."""
    times: list[float] = []
    deadline = perf_counter() + WAIT_SECONDS_MAX
    with RespClient(port) as client:
        parent.send("connected")
        while perf_counter() < deadline:
            began = perf_counter()
            reply = client.call(b"SET", b"lock", b"holder", b"PX", b"30000")
            times.append((perf_counter() - began) * 1000)
            if reply != b"OK":
                raise RuntimeError(f"SET failed: {reply}")
            if parent.poll(SET_EVERY_SECONDS):
                break
    return sorted(times)[len(times) * 99 // 100]


class Sets(NamedTuple):
    """The result of ``time_sets`` at each node, and the shares of local reads meanwhile."""

    times: list[float]
    local_reads: str | None


def sets_beside(act: Callable[[], object], nodes: Sequence[Node], pool: ProcessPoolExecutor) -> Sets:
    """Time SETs at some nodes during an action. Each has a process, so that it does not wait for this one's GIL."""
    nodes[0].cluster.rest(WAIT_SECONDS_MAX)
    ports = nodes[0].cluster.resp_ports
    addresses = on_loopback(sorted(ports, key=lambda port: port != nodes[0].port))
    wait_for_leases(addresses)
    before = reads_at(addresses)
    results = []
    with ExitStack() as stops:
        for node in nodes:
            here, there = multiprocessing.Pipe()
            results.append(pool.submit(time_sets, node.port, there))
            stops.callback(here.send, "stop")
            if not here.poll(WAIT_SECONDS_MAX):
                raise TimeoutError("the other client did not connect")
            here.recv()
        act()
    return Sets([result.result() for result in results], local_shares(reads_at(addresses, before)))


def repeat_query(node: Node, query: str, seconds: float) -> None:
    """Keep a node busy with one client's query."""
    deadline = perf_counter() + seconds
    while perf_counter() < deadline:
        node.search(b"orders", query)


def waits(nodes: Sequence[Node], count: int, seconds: float, pool: ProcessPoolExecutor) -> Iterator[Row]:
    """Measure how long the work of an index holds up a client that does not use it."""
    by_role = dict(zip(("leader", "follower"), nodes, strict=False))
    beside = partial(sets_beside, nodes=list(by_role.values()), pool=pool)
    more = range(count, count + min(count // 4, WRITES_MAX))
    inserts = [insertion(number) for number in more]

    def beside_load(writer: Node) -> Sets:
        sets = beside(partial(writer.write, inserts))
        writer.write([encode(b"DEL", b"order:%d" % number) for number in more])
        return sets

    def rows(situation: str, sets: Sets, other: str, other_sets: Sets) -> Iterator[Row]:
        for role, time, other_time in zip(by_role, sets.times, other_sets.times, strict=True):
            yield [situation, role, time, other, other_time, time - other_time, time / other_time, sets.local_reads]

    nodes[0].fill(count)
    alone = beside(partial(sleep, seconds))
    unindexed = {role: beside_load(node) for role, node in by_role.items()}
    yield from rows("Build", beside(partial(build, nodes, CREATE, count)), "alone", alone)
    for role, node in by_role.items():
        for name, query in (("Phrase in all", '"spare parts"'), ("Negation", "-@state:{paid}")):
            yield from rows(
                f"{name} at the {role}", beside(partial(repeat_query, node, query, seconds)), "alone", alone
            )
    for role, node in by_role.items():
        yield from rows(f"Bulk load at the {role}", beside_load(node), "no index", unindexed[role])


def measure(part: str, options: argparse.Namespace) -> Table:
    """Run one part on new nodes."""
    progress(f"measuring {part}")
    count = options.documents
    with ExitStack() as stack:
        flags = ["--read-mode", options.read_mode] if options.read_mode and part == "three-nodes" else []
        nodes = stack.enter_context(started(3 if part == "three-nodes" else 1, options.fsync, flags))
        if flags:
            stack.enter_context(reading_at(on_loopback([node.port for node in nodes])))
        if part in ("one-node", "three-nodes"):
            pool = stack.enter_context(ProcessPoolExecutor(2, multiprocessing.get_context("spawn")))
            head = [
                "Beside",
                "SET at the",
                "Its time",
                "Compared with",
                "That time",
                "Difference",
                "Ratio",
                "Local reads",
            ]
            rows = waits(nodes, count, options.seconds, pool)
            return Table(f"{part}, 99th percentile of another client's SET in ms", head, list(rows))
        rows = documents(nodes[0], count) if part == "documents" else texts(nodes[0], count // 10)
        return Table(part, ["Measure", "Result"], list(rows))


def main() -> None:
    """Print a table for each part."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--documents", type=int, default=100_000)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--fsync", choices=("always", "os"), default="always")
    parser.add_argument("--read-mode", choices=("linearizable", FOLLOWER_LEASE), help="for three-nodes")
    parser.add_argument("--seconds", type=float, default=4, help="for which SETs are timed alone and beside a query")
    options = parser.parse_args()
    print_and_save("indexes", *[measure(part, options) for part in options.only])


if __name__ == "__main__":
    main()
