"""Run every data command at a usual size and at a hundred times that, and report costs that grow faster than in Redis.

Usage: python -m bench.features.size_sweep [--only COMMAND…] [--dimensions NAME…]. It needs `make bench-tools`.

The commands and their required arguments come from COMMAND DOCS, so a new command is covered. Each runs alone and in a
script, on fresh copies of a value that is large in one dimension. Each value also goes through a snapshot, the first
writes after a restart, its deletion, and a move to another shard, for which Redis uses MIGRATE. A case is reported if
the processor time of Redan grows more than three times as fast as that of Redis 8.8, or if another client's PING waits
more than 50 ms.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count
from statistics import median
from time import perf_counter, sleep
from typing import Any, Final, NamedTuple

import hiredis

from bench.lib.experiment import Cell, Table, print_and_save, progress
from bench.lib.report import TOOLS
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import Redan, Redis, Server, cpu_seconds
from bench.lib.shards import start_shards
from kvservice.keyspace.slots import SLOTS, slot_of

FACTOR: Final = 100
GROWTH_MAX: Final = 3
WAIT_MS_MAX: Final = 50
REPEATS: Final = 3
IN_SCRIPT: Final = (b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0")
ONE_EXPIRING: Final = (b"EX", b"9999", b"FIELDS", b"1")

FIRST_WRITES: Final = 100
WRITES: Final = {
    b"string": (b"APPEND", b"x"), b"hash": (b"HSET", b"new", b"1"), b"list": (b"RPUSH", b"new"),
    b"set": (b"SADD", b"new"), b"sorted-set": (b"ZINCRBY", b"1", b"new"), b"stream": (b"XADD", b"*", b"new", b"1"),
    b"geo": (b"GEOADD", b"1", b"1", b"new"),
}  # fmt: skip
"""A write for each group, without its key."""
REDIS: Final = TOOLS / "redis" / "bin" / "redis-server"

Command = tuple[bytes, ...]
Cost = tuple[float, float]
"""Processor time, and the wait of another client's PING, in ms."""
HEAD: Final = ("Operation", "Large in", "Redis, ms", "Redan, ms", "PING, ms")


class Dimension(NamedTuple):
    """One way in which a value can be large."""

    name: str
    groups: tuple[bytes, ...]
    """The groups of the commands that run on it, besides the generic ones."""
    usual_size: int
    commands: Callable[[bytes, int], list[Command]]
    """Returns what stores the value at a key with a size."""


def _each(start: bytes, element: Callable[[int], Command]) -> Callable[[bytes, int], list[Command]]:
    return lambda key, size: [(start, key, *element(number)) for number in range(size)]


def _with_long(group: bytes, start: bytes, element: Callable[[bytes], Command]) -> Dimension:
    def commands(key: bytes, size: int) -> list[Command]:
        return [(start, key, *element(b"m%d" % number + b"x" * size * (number == 7))) for number in range(10)]

    return Dimension(f"bytes of a {group.decode()} element", (group,), 10_000, commands)


def _stream(key: bytes, entries: int = 10, pending: int = 10, consumers: int = 0, groups: int = 0) -> list[Command]:
    return [
        *[(b"XADD", key, b"%d-1" % number, b"field", b"value") for number in range(1, entries + 1)],
        *[(b"XGROUP", b"CREATE", key, b"group%d" % number, b"0") for number in range(groups + 1)],
        *[(b"XGROUP", b"CREATECONSUMER", key, b"group0", b"consumer%d" % number) for number in range(consumers)],
        (b"XREADGROUP", b"GROUP", b"group0", b"consumer0", b"COUNT", b"%d" % pending, b"STREAMS", key, b">"),
    ]


DIMENSIONS: Final = (
    Dimension("string bytes", (b"string", b"bitmap"), 40_000, lambda key, n: [(b"SETRANGE", key, b"%d" % n, b"x")]),
    Dimension("fields", (b"hash",), 1000, _each(b"HSET", lambda n: (b"m%d" % n, b"1"))),
    Dimension("expiring fields", (b"hash",), 1000, _each(b"HSETEX", lambda n: (*ONE_EXPIRING, b"m%d" % n, b"1"))),
    Dimension("list elements", (b"list",), 1000, _each(b"RPUSH", lambda n: (b"m%d" % n,))),
    Dimension("set members", (b"set",), 1000, _each(b"SADD", lambda n: (b"m%d" % n,))),
    Dimension("scored members", (b"sorted-set",), 1000, _each(b"ZADD", lambda n: (b"%d" % n, b"m%d" % n))),
    Dimension("positions", (b"geo",), 1000, _each(b"GEOADD", lambda n: (b"%f" % (n / 1000), b"9", b"m%d" % n))),
    Dimension("stream entries", (b"stream",), 1000, lambda key, n: _stream(key, entries=n)),
    Dimension("pending entries", (b"stream",), 1000, lambda key, n: _stream(key, entries=n, pending=n)),
    Dimension("consumers", (b"stream",), 100, lambda key, n: _stream(key, consumers=n)),
    Dimension("consumer groups", (b"stream",), 10, lambda key, n: _stream(key, groups=n)),
    _with_long(b"hash", b"HSET", lambda text: (text, text)),
    _with_long(b"list", b"RPUSH", lambda text: (text,)),
    _with_long(b"set", b"SADD", lambda text: (text,)),
    _with_long(b"sorted-set", b"ZADD", lambda text: (b"1", text)),
    _with_long(b"stream", b"XADD", lambda text: (b"*", b"field", text)),
)  # fmt: skip
WORDS: Final = {
    "group": b"group0", "groupname": b"group0", "consumer": b"consumer0", "consumername": b"consumer0", "id": b"5-1",
    "field": b"m5", "member": b"m5", "element": b"m5", "pivot": b"m5", "start": b"1", "end": b"5", "stop": b"5",
    "min": b"1", "max": b"5", "seconds": b"9999", "milliseconds": b"9999999",
}  # fmt: skip
"""Arguments by their name in COMMAND DOCS. Any other is 1."""
OWN_WORDS: Final = {
    (b"xadd", "id"): b"*", (b"xreadgroup", "id"): b">", (b"xread", "id"): b"999999999-1",
    **{(name, "min"): b"[m1" for name in (b"zlexcount", b"zrangebylex", b"zremrangebylex", b"zrevrangebylex")},
    **{(name, "max"): b"[m1" for name in (b"zlexcount", b"zrangebylex", b"zremrangebylex", b"zrevrangebylex")},
}  # fmt: skip


def _as_dict(pairs: list[Any]) -> dict[bytes, Any]:
    return dict(zip(pairs[::2], pairs[1::2], strict=True))


def words_of(command: bytes, arguments: list[Any]) -> Iterator[bytes]:
    """Yield a word for each required argument; the first alternative of a choice."""
    for argument in map(_as_dict, arguments):
        name, kind = argument[b"name"].decode().lower(), argument[b"type"]
        if b"optional" in argument.get(b"flags", ()):
            continue
        if b"token" in argument:
            yield argument[b"token"]
        if kind in (b"block", b"oneof"):
            inner = argument[b"arguments"]
            is_xadd_id = kind == b"oneof" and command == b"xadd"
            yield from [b"*"] if is_xadd_id else words_of(command, inner if kind == b"block" else inner[:1])
        elif kind == b"key":
            yield b"other" if name.startswith(("dest", "dst", "newkey")) else b"key"
        elif kind != b"pure-token":
            yield OWN_WORDS.get((command, name)) or WORDS.get(name, b"1")


def calls_of(client: RespClient) -> Iterator[tuple[bytes, Command]]:
    """Yield the group and a call of every command that takes a key."""
    for name, pairs in sorted(_as_dict(client.call(b"COMMAND", b"DOCS")).items()):
        docs = _as_dict(pairs)
        subcommands = {each: _as_dict(about) for each, about in _as_dict(docs.get(b"subcommands", [])).items()}
        for leaf, about in (subcommands or {name: docs}).items():
            call = (*leaf.split(b"|"), *words_of(leaf, about.get(b"arguments", [])))
            if b"key" in call:
                yield docs[b"group"], (*call, b"ALPHA") if leaf.startswith(b"sort") else call


def store(client: RespClient, dimension: Dimension, key: bytes, size: int) -> None:
    """Store the value of a dimension."""
    commands = [encode(*command) for command in dimension.commands(key, size)]
    client.run_many(len(commands), commands.__getitem__)


def cost_of(act: Callable[[], object], pids: Sequence[int], ports: Sequence[int]) -> Cost:
    """Return the processor time that some servers spend until ``act`` returns, and the longest wait of a PING."""
    waits = [0.0]
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        others = [stack.enter_context(RespClient(port)) for port in ports]
        before_s = sum(map(cpu_seconds, pids))
        acting = pool.submit(act)
        while not acting.done():
            for other in others:
                began_s = perf_counter()
                other.call(b"PING")
                waits.append(1000 * (perf_counter() - began_s))
            sleep(0.002)
        acting.result()
        return 1000 * (sum(map(cpu_seconds, pids)) - before_s), max(waits)


def checked(client: RespClient, *words: bytes) -> None:
    """Run a command. Raise its error."""
    if isinstance(reply := client.call(*words), hiredis.ReplyError):
        raise reply


class Side:
    """A server with two connections."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.client, self._other = server.client(), server.client()

    def store(self, dimension: Dimension) -> None:
        """Store the value of a dimension in both sizes."""
        self.client.call(b"FLUSHALL")
        for key, size in ((b"usual", dimension.usual_size), (b"large", FACTOR * dimension.usual_size)):
            store(self.client, dimension, key, size)
            self.client.call(b"COPY", key, key + b":key")

    def _cpu_seconds(self) -> float:
        # The kernel updates the clock of a running process only at its ticks.
        sleep(0.001)
        return self._server.cpu_seconds()

    def measure(self, call: Command, original: bytes, is_write: bool) -> Cost | None:
        """Return the processor time of a call and the wait of a PING behind it, in ms; None if the call fails."""
        call = tuple(original + b":key" if word == b"key" else word for word in call)
        spent, waits = [], []
        for _ in range(REPEATS):
            before_s, began_s = self._cpu_seconds(), perf_counter()
            self.client.socket.sendall(encode(*call))
            self._other.call(b"PING")
            waits.append(1000 * (perf_counter() - began_s))
            reply = self.client.reply()
            spent.append(max(0.01, 1000 * (self._cpu_seconds() - before_s)))
            if isinstance(reply, hiredis.ReplyError):
                return None
            if is_write:
                self.client.call(b"DEL", b"other")
                self.client.call(b"COPY", original, original + b":key", b"REPLACE")
        return median(spent), median(waits)

    def costs_of_events(self, dimension: Dimension, size: int) -> dict[str, Cost]:
        """Measure what happens to a value besides commands, while it is the only one."""
        server, (name, *rest) = self._server, WRITES[dimension.groups[0]]

        def write() -> None:
            for _ in range(FIRST_WRITES):
                checked(self.client, name, b"key", *rest)

        def delete() -> None:
            checked(self.client, b"DEL", b"key")
            while self.client.info(b"memory")["lazyfree_pending_objects"] != "0":
                sleep(0.05)

        self.client.call(b"FLUSHALL")
        store(self.client, dimension, b"key", size)
        costs = {"a snapshot": cost_of(partial(checked, self.client, b"SAVE"), [server.pid], [server.port])}
        self.client.socket.close()
        self._other.socket.close()
        server.stop()
        server.start(keys=1)
        self.client, self._other = server.client(), server.client()
        costs["the first writes after a restart"] = cost_of(write, [server.pid], [server.port])
        costs["deletion"] = cost_of(delete, [server.pid], [server.port])
        return costs


class Moves:
    """Two shards, and two Redis servers."""

    def __init__(self, stack: ExitStack) -> None:
        self._shards = start_shards(stack, 2, 1)
        self._redises = [stack.enter_context(Redis("os", program=REDIS)) for _ in range(2)]
        for server in self._redises:
            server.start()
        self._keys = (key for number in count() if slot_of(key := b"%d" % number) < SLOTS // 4)

    def ours(self, dimension: Dimension, size: int) -> Cost:
        """Move the slot of a value."""
        source, key = self._shards[0], next(self._keys)
        move = partial(source.ctl, "move", str(slot_of(key)), "--to")
        move("0")
        with RespClient(source.cluster_ports[0]) as client:
            store(client, dimension, key, size)
        pids, ports = [each.pids[0] for each in self._shards], [each.cluster_ports[0] for each in self._shards]
        return cost_of(partial(move, "1"), pids, ports)

    def theirs(self, dimension: Dimension, size: int) -> Cost:
        """Move a value with MIGRATE."""
        (source, target), key = self._redises, next(self._keys)
        with source.client() as client:
            store(client, dimension, key, size)
            move = partial(checked, client, b"MIGRATE", b"127.0.0.1", b"%d" % target.port, key, b"0", b"60000")
            return cost_of(move, [source.pid, target.pid], [source.port, target.port])


def finding(costs: Sequence[Cost]) -> list[Cell]:
    """Return the figures of a case to report, or none. ``costs``: ours at both sizes, then those of Redis."""
    (usual_ms, _), (large_ms, wait_ms), (their_usual_ms, _), (their_large_ms, _) = costs
    if large_ms / usual_ms <= GROWTH_MAX * max(1, their_large_ms / their_usual_ms) and wait_ms <= WAIT_MS_MAX:
        return []
    return [f"{their_usual_ms:.2f} to {their_large_ms:.1f}", f"{usual_ms:.2f} to {large_ms:.1f}", round(wait_ms)]


def finding_of(ours: Side, theirs: Side, call: Command, is_write: bool) -> list[Cell] | None:
    """Return the figures of a call to report, or none; None if it fails on either server."""
    found = [side.measure(call, key, is_write) for side in (ours, theirs) for key in (b"usual", b"large")]
    measured = [each for each in found if each is not None]
    return finding(measured) if len(measured) == len(found) else None


def sweep_events(ours: Side, theirs: Side, moves: Moves, dimensions: list[Dimension]) -> Iterator[list[Cell]]:
    """Yield the rows for snapshots, restarts, deletion and slot moves."""
    for dimension in dimensions:
        sizes = dimension.usual_size, FACTOR * dimension.usual_size
        costs = [
            side.costs_of_events(dimension, size) | {"a slot move": move(dimension, size)}
            for side, move in ((ours, moves.ours), (theirs, moves.theirs))
            for size in sizes
        ]
        for event in costs[0]:
            if figures := finding([each[event] for each in costs]):
                yield [event, dimension.name, *figures]
    progress(f"4 events measured in {len(dimensions)} dimensions")


def sweep_commands(ours: Side, theirs: Side, dimensions: list[Dimension], only: list[str]) -> Iterator[list[Cell]]:
    """Yield the rows for commands."""
    calls = [(group, call) for group, call in calls_of(ours.client) if not only or call[0].decode() in only]
    measured: set[Command] = set()
    for dimension in dimensions:
        ours.store(dimension)
        theirs.store(dimension)
        for call in [call for group, call in calls if group in (*dimension.groups, b"generic")]:
            name = b"|".join(call[:2]) if call[0] in (b"xgroup", b"xinfo", b"object") else call[0]
            is_write = b"write" in ours.client.call(b"COMMAND", b"INFO", name)[0][2]
            for place, start in (("", ()), (" in a script", IN_SCRIPT)):
                if (figures := finding_of(ours, theirs, (*start, *call), is_write)) is not None:
                    measured.add(call)
                if figures:
                    yield [name.decode().upper().replace("|", " ") + place, dimension.name, *figures]
    left_out = sorted({call[0].decode().upper() for _group, call in calls if call not in measured})
    progress(f"{len(measured)} commands measured; not measured: {' '.join(left_out)}")


def main() -> None:
    """Start both servers and sweep."""
    parser = argparse.ArgumentParser(prog="python -m bench.features.size_sweep", description=__doc__)
    parser.add_argument("--only", nargs="+", default=[], type=str.lower, metavar="COMMAND")
    parser.add_argument("--dimensions", nargs="+", choices=[each.name for each in DIMENSIONS])
    options = parser.parse_args()
    dimensions = [each for each in DIMENSIONS if not options.dimensions or each.name in options.dimensions]
    with Redan("os") as redan, Redis("os", program=REDIS) as redis, ExitStack() as stack:
        redan.start()
        redis.start()
        ours, theirs = Side(redan), Side(redis)
        rows = [*sweep_commands(ours, theirs, dimensions, options.only)]
        if not options.only:
            rows += sweep_events(ours, theirs, Moves(stack), dimensions)
    print_and_save("size_sweep", Table("", HEAD, rows))


if __name__ == "__main__":
    main()
