"""How long a move of slots takes, and holds up clients, beside Valkey: ``python -m bench.features.shard_move``.

Each side has two shards of one node, which sync every write to disk. The first has all keys, and gives nearly all slots
to the second: Redan by a plan, Valkey 9.1 by CLUSTER MIGRATESLOTS. Meanwhile one client sends SET after SET of random
keys that move, and follows MOVED. Another one sets a key whose slot stays. Printed are the seconds until the last slot
has moved, and the longest waits of both clients in ms, also while the move is planned. The last row is Redan with
three nodes in each shard; it has nothing to compare with.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import count
from random import Random
from time import monotonic, perf_counter, sleep
from typing import Final, NamedTuple

import hiredis

from bench.apps.deployments import PEERS
from bench.lib.experiment import Cell, Table, print_and_save
from bench.lib.resp_client import RespClient, key_of, value_of
from bench.lib.servers import Redis, free_port
from bench.lib.shards import start_shards
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.state_machine.shard_plan import HOME_SLOT

STAYING: Final = b"{home}"
MOVING: Final = ((0, HOME_SLOT - 1), (HOME_SLOT + 1, SLOTS - 1))
WAIT_SECONDS_MAX: Final = 600.0
POLL_SECONDS: Final = 0.02


class Pair(NamedTuple):
    """Two running shards."""

    ports: tuple[int, int]
    """Where cluster clients reach the source and the target."""
    begin_move: Callable[[], object]


def until(condition: Callable[[], bool]) -> None:
    """Wait for a condition. Raise TimeoutError."""
    end_s = monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if monotonic() > end_s:
            raise TimeoutError
        sleep(POLL_SECONDS)


def checked(client: RespClient, *args: bytes | int) -> bytes:
    """Run a command that answers a string. Raise its error."""
    reply = client.call(*[b"%d" % arg if isinstance(arg, int) else arg for arg in args])
    if isinstance(reply, hiredis.ReplyError):
        raise reply
    return bytes(reply)


@contextmanager
def redan(nodes: int) -> Iterator[Pair]:
    """Run two shards of Redan. Clients connect to their leaders."""
    with ExitStack() as stack:
        source, target = start_shards(stack, 2, nodes)
        slots = ",".join(f"{first}-{last}" for first, last in MOVING)
        source.ctl("move", slots, "--to", "0")
        ports = source.cluster_ports[source.leader() or 0], target.cluster_ports[target.leader() or 0]
        with RespClient(ports[0]) as client:
            checked(client, b"FLUSHALL")
        yield Pair(ports, lambda: source.ctl("move", slots, "--to", "1", "--no-wait"))


@contextmanager
def valkey() -> Iterator[Pair]:
    """Run two primaries of Valkey."""
    with ExitStack() as stack:
        bus_ports = free_port(), free_port()
        servers = [
            stack.enter_context(
                Redis("always", ["--cluster-enabled", "yes", "--cluster-port", str(port)], PEERS["valkey"])
            )
            for port in bus_ports
        ]
        for server in servers:
            server.start()
        source, target = (stack.enter_context(server.client()) for server in servers)
        checked(source, b"CLUSTER", b"ADDSLOTSRANGE", 0, SLOTS - 1)
        checked(source, b"CLUSTER", b"MEET", b"127.0.0.1", servers[1].port, bus_ports[1])
        target_id = checked(target, b"CLUSTER", b"MYID")
        for client in (source, target):
            until(lambda: b"cluster_state:ok" in checked(client, b"CLUSTER", b"INFO"))  # noqa: B023 - called at once
        until(lambda: target_id in checked(source, b"CLUSTER", b"NODES"))
        migrate = [b"CLUSTER", b"MIGRATESLOTS", b"SLOTSRANGE", *MOVING[0], *MOVING[1], b"NODE", target_id]
        yield Pair((servers[0].port, servers[1].port), lambda: checked(source, *migrate))  # type: ignore[arg-type]


def longest_wait_ms(pair: Pair, next_key: Callable[[], bytes], moved: Future[float]) -> float:
    """Send SET after SET as a cluster client until the move has ended; return the longest wait."""
    longest_s = 0.0
    shard_of = bytearray(SLOTS)
    with RespClient(pair.ports[0]) as source, RespClient(pair.ports[1]) as target:
        while not moved.done():
            key = next_key()
            slot, sent_s = slot_of(key), perf_counter()
            while (reply := (source, target)[shard_of[slot]].call(b"SET", key, value_of(0))) != b"OK":
                if not str(reply).startswith("MOVED") or perf_counter() > sent_s + WAIT_SECONDS_MAX:
                    raise RuntimeError(f"SET answered {reply!r}")
                shard_of[slot] ^= 1
            longest_s = max(longest_s, perf_counter() - sent_s)
    return longest_s * 1000


def move_seconds(pair: Pair) -> float:
    """Move the slots; return the seconds from the acceptance of the move until the target serves the last slot."""
    last_key = next(key for number in count() if slot_of(key := key_of(number)) == SLOTS - 1)
    pair.begin_move()
    began_s = perf_counter()
    with RespClient(pair.ports[0]) as source, RespClient(pair.ports[1]) as target:
        until(lambda: isinstance(source.call(b"EXISTS", last_key), hiredis.ReplyError))
        until(lambda: isinstance(target.call(b"EXISTS", last_key), int))
    return perf_counter() - began_s


def measure(pair: Pair, keys: int) -> tuple[float, float, float]:
    """Return the seconds of the move, and the longest waits on a moving slot and on another in ms."""
    rng = Random(1)
    with RespClient(pair.ports[0]) as client:
        client.fill(keys)
    with ThreadPoolExecutor(3) as pool:
        moved = pool.submit(move_seconds, pair)
        moving = pool.submit(longest_wait_ms, pair, lambda: key_of(rng.randrange(keys)), moved)
        staying = pool.submit(longest_wait_ms, pair, lambda: STAYING, moved)
        figures = moved.result(), moving.result(), staying.result()
    with RespClient(pair.ports[0]) as source, RespClient(pair.ports[1]) as target:
        # Valkey deletes the keys at the source afterwards.
        until(lambda: bool(source.call(b"DBSIZE") + target.call(b"DBSIZE") == keys + 1))
    return figures


def main() -> None:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    keys = parser.parse_args().keys
    sides: dict[str, Callable[[], AbstractContextManager[Pair]]] = {
        "Valkey, no replicas": valkey,
        "Redan, one node each": partial(redan, 1),
        "Redan, three nodes each": partial(redan, 3),
    }
    rows: list[list[Cell]] = []
    for name, side in sides.items():
        with side() as pair:
            rows.append([name, *measure(pair, keys)])
    head = ["Shards", "Seconds", "Longest wait on a moving slot, ms", "On another slot, ms"]
    print_and_save("shard_move", Table("", head, rows))


if __name__ == "__main__":
    main()
