"""What an ordered session applies is a prefix of what it has sent, whatever fails and wherever its commands are."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from kvservice.dispatch.forwarding import forwarded
from kvservice.dispatch.scripts.refusals import NoRoom
from kvservice.errors import Busy, Loading, Overloaded
from kvservice.grpc.session import ApiSession
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, link_from, moves
from tests.kvservice.fake_node import FakeNode

SEEDS = 150
PUSH = b"return redis.call('RPUSH', KEYS[1], ARGV[1])"
WRITES: list[Callable[[bytes, bytes], list[bytes]]] = [
    lambda key, number: [b"RPUSH", key, number],
    lambda key, number: [b"EVAL", PUSH, b"1", key, number],
    # A follower sends this one as a call, and not in a batch.
    lambda key, number: [b"APPEND", key + b":text", number + b" "],
]


class Stream:
    """An ordered session that writes rising numbers."""

    def __init__(self, node: FakeNode, loop: asyncio.AbstractEventLoop, key: bytes) -> None:
        self.key, self.sent = key, 0
        self.session = ApiSession(
            node.replica.machine,
            node.replica.this_node,
            node.replica.ids,
            node.replica.timers,
            node.replica.connections,
            "127.0.0.1:50000",
            loop,
        )
        self.session.sends_pipelines = self.session.is_ordered = True
        self._batches: list[tuple[list[bool], asyncio.Future[list[Reply]]]] = []

    def send(self, *kinds: int | None, has_ids: bool = False) -> None:
        """Send a batch of WRITES. None stands for a read."""
        commands = []
        for kind in kinds:
            command = [b"LLEN", self.key] if kind is None else WRITES[kind](self.key, b"%d" % self.sent)
            commands.append(self.session.once(command, f"{self.key.decode()} {self.sent}" * has_ids))
            self.sent += kind is not None
        self._batches.append(([kind is not None for kind in kinds], self.session.run(commands)))

    def reasons(self, *, only_of_writes: bool = False) -> list[str]:
        """Return the reason of each reply, which is empty for a success."""
        return [
            reply.cause.reason if isinstance(reply, ErrorReply) else ""
            for are_writes, replies in self._batches
            for is_write, reply in zip(are_writes, replies.result(), strict=True)
            if is_write or not only_of_writes
        ]

    def applied(self, cluster: FakeCluster) -> list[int]:
        node = cluster.nodes[cluster.leader]
        peer = node.peer()
        node.send(peer, f"LRANGE {self.key.decode()} 0 -1", f"GET {self.key.decode()}:text")
        cluster.settle()
        pushed, appended = peer.taken()
        return sorted(map(int, [*pushed, *(appended or b"").split()]))


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


def new_cluster() -> FakeCluster:
    cluster = FakeCluster(sends_batches=True)
    for node in cluster.nodes.values():
        node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    cluster.elect("n1")
    cluster.tell_all()
    cluster.settle()
    return cluster


def disturb(cluster: FakeCluster, rng: random.Random) -> None:
    """Begin one cause of temporary errors."""
    name = rng.choice(list(cluster.nodes))
    node = cluster.nodes[name]
    match rng.randrange(6):
        case 0:
            node.replica.status.log_bytes_max = rng.choice([-1, 600, 1500])
        case 1:
            node.driver.is_stalled = True
        case 2:
            node.replica.status.refusal = rng.choice([Loading(), Busy()])
        case 3 if name != cluster.leader:
            node.lead(None, node.driver.term)
        case 4:
            node.send(node.peer(), "CLIENT PAUSE 600000 WRITE")
        case _:
            cluster.pass_time(rng.choice([0.7, 1.5, 2.1]))


def recover(cluster: FakeCluster) -> None:
    for node in cluster.nodes.values():
        node.replica.status.log_bytes_max = 1 << 26
        node.replica.status.refusal, node.driver.is_stalled = None, False
        node.replica.pauses.unpause()
        if not node.driver.queued:
            # Scripts wait until the log is applied, and a fake node keeps the entries that another leader has replaced.
            node.driver.applied_index = node.driver.last_index


def test_ordered_sessions_apply_a_prefix_under_random_failures(loop: asyncio.AbstractEventLoop) -> None:
    first_errors: Counter[str] = Counter()
    for seed in range(SEEDS):
        rng, cluster, streams = random.Random(seed), new_cluster(), []
        for step in range(300):
            if step % 20 == 0:
                streams.append(Stream(rng.choice([*cluster.nodes.values()]), loop, b"k%d" % step))
            if (chance := rng.random()) < 0.3:
                kinds = rng.choice([[0], [0, None], [1], [2], [0, 1, 2, None]])
                rng.choice(streams[-3:]).send(*rng.choices(kinds, k=rng.randint(1, 4)), has_ids=rng.random() < 0.5)
            elif chance < 0.36:
                disturb(cluster, rng)
            elif chance < 0.5:
                recover(cluster)
            else:
                moves(cluster, rng)
        recover(cluster)
        cluster.tell_all()
        for _ in range(100):
            if not any(stream.session.waiting for stream in streams):
                break
            recover(cluster)
            cluster.settle()
            cluster.pass_time(0.2)
        for stream in streams:
            applied, reasons = stream.applied(cluster), stream.reasons(only_of_writes=True)
            assert applied == [*range(len(applied))], (seed, stream.key, reasons)
            assert not any(reasons[: reasons.count("")]), (seed, stream.key, reasons)
            assert len(applied) >= reasons.count(""), (seed, stream.key, reasons)
            first_errors[next(filter(None, stream.reasons()), "")] += 1
    assert first_errors.keys() >= {"", "NO_LEADER", "OVERLOADED", "LOADING", "BUSY", "LEADERSHIP_LOST"}, first_errors


def test_later_batch_that_has_waited_less_for_a_leader_is_not_sent(loop: asyncio.AbstractEventLoop) -> None:
    cluster = new_cluster()
    cluster.nodes["n2"].lead(None, 1)
    stream = Stream(cluster.nodes["n2"], loop, b"k")
    stream.send(0)
    cluster.pass_time(1.0)
    stream.send(0)
    cluster.pass_time(1.1)
    cluster.tell_all()
    stream.send(0)
    cluster.settle()
    assert stream.reasons() == ["NO_LEADER", "EARLIER_COMMAND_FAILED", "EARLIER_COMMAND_FAILED"]
    assert stream.applied(cluster) == []


@pytest.mark.parametrize("stopped_max", [0, forwarded.STOPPED_MAX])
def test_leader_refuses_call_that_was_on_its_way_when_an_earlier_one_failed(
    loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch, stopped_max: int
) -> None:
    monkeypatch.setattr(forwarded, "STOPPED_MAX", stopped_max)
    cluster = new_cluster()
    stream, link = Stream(cluster.nodes["n2"], loop, b"k"), link_from(cluster, "n2")
    for _ in range(2):
        stream.send(2)
        link.send()
    cluster.nodes["n1"].replica.status.log_bytes_max = -1
    link.arrive()
    cluster.turn()
    assert link.stream.is_refusing == (stopped_max == 0)
    recover(cluster)
    cluster.settle()
    assert stream.reasons() == ["OVERLOADED", "EARLIER_COMMAND_FAILED"]
    assert stream.applied(cluster) == []


def test_later_write_does_not_follow_the_read_that_is_left_of_a_lost_call(loop: asyncio.AbstractEventLoop) -> None:
    cluster = new_cluster()
    stream, link = Stream(cluster.nodes["n2"], loop, b"k"), link_from(cluster, "n2")
    stream.send(0)
    cluster.settle()
    stream.send(2, None)
    link.send()
    stream.send(2)
    assert stream.session.forwarded_calls == 2
    link.cut()
    cluster.settle()
    cluster.pass_time(2.1)
    cluster.settle()
    assert stream.reasons(only_of_writes=True) == ["", "LEADERSHIP_LOST", "EARLIER_COMMAND_FAILED"]
    assert stream.applied(cluster) == [0]


def test_later_write_is_not_sent_while_the_error_of_an_earlier_one_waits_for_its_turn(
    loop: asyncio.AbstractEventLoop,
) -> None:
    """The error waits behind a batch that is on its way. The last write is admitted before the second is refused."""
    cluster = new_cluster()
    n2 = cluster.nodes["n2"]
    stream = Stream(n2, loop, b"k")
    stream.send(0)
    cluster.settle()
    stream.send(0)
    n2.turn()
    link_from(cluster, "n2").send()
    stream.send(*[0] * 40)
    stream.send(0)
    n2.replica.status.log_bytes_max = n2.replica.forwarder.bytes_pending + 1000
    n2.replica.router.new_lane()
    recover(cluster)
    cluster.settle()
    assert stream.reasons() == ["", "", *["OVERLOADED"] * 40, "EARLIER_COMMAND_FAILED"]
    assert stream.applied(cluster) == [0, 1]


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_no_script_runs_behind_one_that_has_failed_in_the_same_entry(
    loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    cluster = new_cluster()
    runs = cluster.nodes["n1"].replica.router.scripts._runs
    run_scripts = runs._run_scripts

    def refuse_the_second(call, db, spec, scripts, *rest):
        if scripts[0][-1] == b"1":
            raise NoRoom(Overloaded())
        run_scripts(call, db, spec, scripts, *rest)

    monkeypatch.setattr(runs, "_run_scripts", refuse_the_second)
    stream = Stream(cluster.nodes[name], loop, b"k")
    stream.send(1, 1, 1, has_ids=True)
    stream.send(1, has_ids=True)
    cluster.settle()
    assert stream.reasons() == ["", "OVERLOADED", *["EARLIER_COMMAND_FAILED"] * 2]
    assert stream.applied(cluster) == [0]


@pytest.mark.parametrize("name", ["n1", "n2"])
def test_ordered_session_needs_no_more_entries_than_another(loop: asyncio.AbstractEventLoop, name: str) -> None:
    entries = []
    for is_ordered in (True, False):
        cluster = new_cluster()
        stream = Stream(cluster.nodes[name], loop, b"k")
        stream.session.is_ordered = is_ordered
        for _ in range(20):
            stream.send(0, None, 0, has_ids=True)
        cluster.settle()
        assert not any(stream.reasons())
        entries.append(len(cluster.log))
    assert entries[0] == entries[1] < 5
