"""DEBUG DIGEST runs in slices, and covers one consistent state despite concurrent writes and snapshots."""

from __future__ import annotations

import random
from collections.abc import Callable

from kvservice.dispatch.slicing import dataset_walks
from kvservice.dispatch.slicing.dataset_walks import DatasetWalks
from kvservice.dispatch.slicing.scheduler import SliceScheduler
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import Pending, Reply, Status
from kvservice.state_machine.machine import Machine

ZEROS = Status(b"0" * 40)


class FakeNode:
    """A machine and timers that come due when a test says so."""

    def __init__(self) -> None:
        self.machine = Machine(TABLE, 16, random.Random)
        self.timers: list[Callable[[], None]] = []
        scheduler = SliceScheduler(lambda _seconds, act: self.timers.append(act))
        scheduler.budget_ns = 0
        self.walks = DatasetWalks(self.machine, scheduler)

    def write(self, *lines: str) -> None:
        machine = self.machine
        payload = encode_commands([line.encode().split() for line in lines])
        machine.begin_entry(machine.index + 1, 1, 1000 + machine.index, payload)
        machine.replay(payload)
        machine.end_entry()

    def ask(self) -> list[Reply]:
        replies: list[Reply] = []
        pending = Pending()
        pending.then(replies.append)
        self.walks.digest(pending)
        return replies

    def turn(self) -> None:
        timers, self.timers = self.timers, []
        for act in timers:
            act()

    def digest(self) -> Reply:
        replies = self.ask()
        while not replies:
            self.turn()
        return replies[0]


def filled(count: int = 2000) -> FakeNode:
    node = FakeNode()
    for number in range(count):
        node.write(f"SET k{number} v{number}")
    return node


def test_debug_digest_is_unaffected_by_concurrent_writes() -> None:
    still = filled().digest()
    node = filled()
    replies = node.ask()
    at = 0
    while not replies:
        assert node.machine.digesting is not None
        node.write(f"SET k{at} changed", f"DEL k{1999 - at}", f"SET new{at} 1")
        if at == 3:
            node.write("SWAPDB 0 1", "FLUSHALL")
        at += 1
        node.turn()
    assert at > 2000 // dataset_walks.SLICE_KEYS, "each turn does a part"
    assert replies == [still]
    assert node.machine.digesting is None
    assert node.digest() != still


def test_debug_digest_ignores_write_order_and_is_zero_for_empty_keyspace() -> None:
    node, other = FakeNode(), FakeNode()
    assert node.digest() == ZEROS
    node.write("SET a 1", "SET b 2")
    other.write("SET b 0", "SET a 1", "SET b 2", "SET c 3", "DEL c")
    assert node.digest() == other.digest() != ZEROS
    other.write("FLUSHALL")
    assert other.digest() == ZEROS


def test_debug_digest_depends_on_key_value_ttl_and_database() -> None:
    found = set()
    for lines in (["SET a 1"], ["SET a 1 EX 100"], ["SET a 1", "MOVE a 1"], ["SET a 2"], ["SET b 1"]):
        node = FakeNode()
        node.write(*lines)
        reply = node.digest()
        assert isinstance(reply, Status)
        found.add(reply.text)
    assert len(found) == 5


def test_debug_digest_includes_writes_made_while_an_earlier_debug_digest_is_running() -> None:
    node = filled()
    first = node.ask()
    node.write("SET later 1")
    second, third = node.ask(), node.ask()
    while not third:
        node.turn()
    assert first != second == third
    assert node.digest() == second[0]


def test_snapshot_and_debug_digest_can_run_concurrently() -> None:
    still = filled().digest()
    node = filled()
    walk = node.machine.begin_walk()
    replies = node.ask()
    copy = Machine(TABLE, 16, random.Random)
    loader = copy.loader()
    at = 0
    while (chunk := walk.next_slice(100)) is not None:
        loader.load(chunk)
        node.write(f"SET k{at} changed", f"DEL k{1999 - at}")
        at += 1
        node.turn()
    node.machine.snapshot = None
    while not replies:
        node.turn()
    assert replies == [still]
    assert dict(copy.databases[0].items()) == dict(filled().machine.databases[0].items())


def test_debug_digest_stops_when_all_its_clients_are_gone() -> None:
    node = filled()
    first, second = Pending(), Pending()
    node.walks.digest(first)
    node.turn()
    node.walks.digest(second)
    first.resolve(None)
    second.resolve(None)
    node.turn()
    assert not node.timers
    assert node.machine.digesting is None
    assert node.digest() != ZEROS
