"""Random commands go through every node while leaders change and connections break, to test forwarding as a whole.

Each client appends tokens to its own value. Its replies, in request order, must agree with the final value: an
acknowledged token is there once and in the right place, a token reported as not applied is absent, and no token is
there twice.
"""

from __future__ import annotations

import random
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from kvservice.dispatch import router
from kvservice.dispatch.forwarding import sent_batches
from kvservice.dispatch.forwarding.received_batches import ReceivedBatches
from kvservice.errors import NotAppliedError, OutcomeUnknownError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import CONNECTION
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, moves
from tests.kvservice.dispatch.reads.lease_holder import Holder
from tests.kvservice.fake_node import FakeNode, Peer
from tests.simulation.planted_between_paths import edited

TOKEN_BYTES = 5


class Caller:
    """A client of one node, and the commands that it has sent."""

    def __init__(self, node: FakeNode, number: int) -> None:
        self.node = node
        self.peer: Peer = node.peer()
        self.key = f"key{number}"
        self.number = number
        self.asked: list[str] = []

    def ask(self, rng: random.Random) -> None:
        """Send one chunk of one to three commands."""
        lines = []
        for _ in range(rng.randint(1, 3)):
            place = len(self.asked)
            line = rng.choice(
                [f"APPEND {self.key} {self.number:02d}{place:03d}"] * 3
                + [f"GET {self.key}"] * 2
                + [f"STRLEN {self.key} extra", f"CLIENT SETNAME n{place}", "CLIENT GETNAME", f"ECHO e{place}"]
            )
            self.asked.append(line)
            lines.append(line)
        self.node.send(self.peer, *lines)

    def check(self, final: bytes) -> tuple[int, int]:
        """Check the replies against the final value. Return the numbers of unknown and of not applied writes."""
        replies = self.peer.replies
        assert len(replies) == len(self.asked)
        tokens = [final[at : at + TOKEN_BYTES].decode() for at in range(0, len(final), TOKEN_BYTES)]
        assert len(set(tokens)) == len(tokens), "a write ran twice"
        place_of = {token: place for place, token in enumerate(tokens)}
        # These are the positions of the newest write in the value, and of the newest one that the client knows to be
        # there. A write reported as unknown may be applied later, but before the client's next write.
        last = seen_last = -1
        unknown = refused = 0
        name: bytes | None = None
        for line, reply in zip(self.asked, replies, strict=True):
            words = line.split()
            if words[0] == "APPEND":
                place = place_of.get(words[2])
                if isinstance(reply, int):
                    assert place is not None, f"{line} was acknowledged and is lost"
                    assert reply == (place + 1) * TOKEN_BYTES, f"{line} got the reply of another"
                    seen_last = place
                elif is_a(reply, NotAppliedError):
                    assert place is None, f"{line} was told as not applied"
                    refused += 1
                else:
                    assert is_a(reply, OutcomeUnknownError), reply
                    unknown += 1
                if place is not None:
                    assert place > last, f"{line} ran before an earlier write of its caller"
                    last = place
            elif words[0] == "GET":
                if is_a(reply, (NotAppliedError, OutcomeUnknownError)):
                    continue
                seen = reply or b""
                assert isinstance(seen, bytes)
                assert final.startswith(seen), "a read of what never was"
                assert len(seen) >= (seen_last + 1) * TOKEN_BYTES, f"{line} did not see the caller's own write"
                seen_last = len(seen) // TOKEN_BYTES - 1
                last = max(last, seen_last)
            elif words[0] == "STRLEN":
                assert is_a(reply, Exception)
                assert b"wrong number of arguments" in text_of(reply)
            elif words[0] == "ECHO":
                assert reply == words[1].encode() or is_a(reply, (NotAppliedError, OutcomeUnknownError))
            elif words[1] == "SETNAME":
                name = words[2].encode()
            else:
                assert reply == name
        return unknown, refused


def is_a(reply: Reply, kind: type[Exception] | tuple[type[Exception], ...]) -> bool:
    return isinstance(reply, ErrorReply) and isinstance(reply.cause, kind)


def text_of(reply: Reply) -> bytes:
    assert isinstance(reply, ErrorReply)
    return reply.text


def converse(
    seed: int, steps: int, *, sends_batches: bool = False, read_mode: str = "linearizable"
) -> tuple[int, int, int]:
    rng = random.Random(seed)
    cluster = FakeCluster(sends_batches=sends_batches, read_mode=read_mode)
    cluster.elect("n1")
    cluster.tell_all()
    callers = [Caller(node, number) for number, node in enumerate(list(cluster.nodes.values()) * 2)]
    if read_mode == "follower-lease":
        for node in cluster.nodes.values():
            # The fake cluster grants no real leases. Without a time, each read makes the checks and then falls back.
            Holder(node).now_ms = 0
        for caller in callers:
            caller.peer.kind = CONNECTION
    for _ in range(steps):
        if rng.random() < 0.3:
            rng.choice(callers).ask(rng)
        elif sends_batches and rng.random() < 0.2:
            # After a refused batch, its sender forwards its calls for a while.
            refusing = rng.random() < 0.2
            cluster.turn()
            for link in [*cluster.links]:
                link.open()
                with patch.object(ReceivedBatches, "_take", return_value=False) if refusing else nullcontext():
                    link.send()
        else:
            moves(cluster, rng)
    cluster.tell_all()
    for _ in range(5):
        cluster.settle()
        cluster.pass_time(6.0)
    database = cluster.nodes[cluster.leader].machine.databases[0]
    unknown = refused = 0
    for caller in callers:
        final = database.get(caller.key.encode()) or b""
        assert isinstance(final, (bytes, bytearray))
        told_unknown, told_refused = caller.check(bytes(final))
        unknown += told_unknown
        refused += told_refused
        assert (caller.peer.pending, caller.peer.forwarded_calls, caller.peer.holds) == (0, 0, ())
    for node in cluster.nodes.values():
        assert node.replica.forwarder.calls_pending == 0
        assert node.replica.forwarder.bytes_pending == 0
    assert all(link.stream.callers == 0 for link in cluster.links if link.is_open)
    return sum(len(caller.asked) for caller in callers), unknown, refused


@pytest.mark.parametrize("first_seed", range(0, 400, 50))
def test_random_forwarded_commands_apply_in_order_and_at_most_once_across_failovers(first_seed: int) -> None:
    asked = unknown = 0
    for seed in range(first_seed, first_seed + 50):
        try:
            counts = converse(seed, 250)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        asked += counts[0]
        unknown += counts[1]
    assert asked > 5000
    assert 0 < unknown < asked / 20, "most outcomes are known"


@pytest.fixture
def appends_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Batch most APPENDs although the leader should check them, and resume batching right after a refusal."""
    monkeypatch.setattr(
        router, "needs_check_by_leader", lambda call, _table: any(args[2].endswith(b"7") for args in call.writes())
    )
    monkeypatch.setattr(sent_batches, "REFUSED_SECONDS", 0.0)


@pytest.mark.usefixtures("appends_in_batches")
@pytest.mark.parametrize("read_mode", ["linearizable", "follower-lease"])
@pytest.mark.parametrize("first_seed", range(0, 100, 50))
def test_mixed_batched_and_forwarded_commands_apply_in_order_and_at_most_once(first_seed: int, read_mode: str) -> None:
    for seed in range(first_seed, first_seed + 50):
        try:
            converse(seed, 400, sends_batches=True, read_mode=read_mode)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error


@pytest.mark.nightly
@pytest.mark.usefixtures("appends_in_batches")
@pytest.mark.parametrize(
    "bug",
    [
        (ReceivedBatches, "received", "batch.refusals == self._refusals and ", ""),
        (router.Router, "_try_batching", "not session.forwarded_calls and ", ""),
    ],
    ids=["a batch is taken after a refusal", "a batch overtakes forwarded calls"],
)
def test_randomized_test_of_forwarding_to_leader_detects_injected_ordering_bug(bug: tuple[type, str, str, str]) -> None:
    def converse_often() -> None:
        for seed in range(200):
            converse(seed, 400, sends_batches=True)

    with edited(*bug), pytest.raises(AssertionError):
        converse_often()
