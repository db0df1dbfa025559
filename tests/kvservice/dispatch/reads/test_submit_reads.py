"""On a leader with several voters, reads wait for a ReadIndex round, and each client's commands stay in order."""

from __future__ import annotations

import random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK
from replication.core.messages import EntryKind
from tests.kvservice.fake_node import START_MS, FakeNode, Peer, texts


@pytest.fixture
def wall_clock(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """A wall clock in ms that a test sets, for reads."""
    now = [START_MS]
    monkeypatch.setattr(FakeNode, "wall_clock_ms", lambda _node: now[0])
    return now


def leader_of_several(**settings: object) -> FakeNode:
    node = FakeNode(**settings)
    node.driver.reads_at_once = False
    node.lead("n1", 1, is_leader=True)
    return node


def test_read_is_not_answered_before_its_read_index_round_ends() -> None:
    """The node ends no round before the no-op of its term is committed, so a new leader answers nothing stale."""
    node = leader_of_several()
    peer = node.peer()
    node.send(peer, "GET k")
    node.turn()
    assert peer.taken() == []
    assert node.driver.log == [], "a read is not stored"
    node.end_round()
    assert peer.taken() == [None]
    assert peer.pending == 0


def test_read_sees_writes_applied_during_its_read_index_round() -> None:
    node = leader_of_several()
    reader, writer = node.peer(), node.peer()
    node.send(reader, "GET k")
    node.send(writer, "SET k 1")
    node.turn()
    node.commit()
    node.end_round()
    assert reader.taken() == [b"1"]


def test_read_does_not_overtake_earlier_read_of_same_client() -> None:
    """The first read waits for a round alone; the second one joins a later round, which an entry brings along."""
    node = leader_of_several()
    reader, another, writer = [node.peer() for _ in range(3)]
    node.send(reader, "GET k")
    node.turn()
    node.send(reader, "GET k")
    node.send(another, "GET k")
    node.send(writer, "SET k 1")
    node.turn()
    assert len(node.driver.reads) == 2
    node.commit()
    node.end_round()
    assert reader.taken() == [b"1", b"1"]


def test_reads_of_failed_read_index_round_are_retried_and_counted_once() -> None:
    node = leader_of_several()
    readers, writer = [node.peer() for _ in range(2)], node.peer()
    for reader in readers:
        node.send(reader, "GET k")
    node.turn()
    node.lead(None, 2)
    node.refuse_reads()
    node.lead("n1", 3, is_leader=True)
    node.run(writer, "SET k 1")
    node.turn()
    node.end_round()
    assert [reader.taken() for reader in readers] == [[b"1"]] * 2
    assert node.stats.of(TABLE.by_name[b"GET"]).calls == 2
    assert (node.machine.context.hits, node.machine.context.misses) == (2, 0)


def test_reads_that_arrive_together_from_several_clients_share_one_read_index_round() -> None:
    node = leader_of_several()
    peers = [node.peer() for _ in range(5)]
    for peer in peers:
        node.send(peer, "GET k", "GET j")
    node.turn()
    assert len(node.driver.reads) == 1
    node.end_round()
    assert [peer.taken() for peer in peers] == [[None, None]] * 5


def test_write_is_proposed_only_after_earlier_reads_of_same_client() -> None:
    node = leader_of_several()
    peer = node.peer()
    node.send(peer, "GET k")
    node.send(peer, "SET k 1")
    node.send(peer, "GET k")
    node.turn()
    assert node.driver.log == []
    node.end_round()
    assert peer.taken() == [None]
    node.turn()
    node.commit()
    assert peer.taken() == [OK, b"1"]


def test_reads_arriving_during_read_index_round_join_next_round() -> None:
    node = leader_of_several()
    peer = node.peer()
    node.send(peer, "GET k")
    node.turn()
    for _ in range(2):
        node.send(peer, "EXISTS k")
        node.turn()
    assert len(node.driver.reads) == 1
    node.end_round()
    assert peer.taken() == [None]
    node.fire_timers()
    node.turn()
    assert len(node.driver.reads) == 1
    node.end_round()
    assert peer.taken() == [0, 0]


def test_read_pipelined_after_write_is_answered_with_that_write_and_needs_no_read_index() -> None:
    node = leader_of_several()
    peer = node.peer()
    node.send(peer, "SET k 1")
    node.send(peer, "GET k")
    node.turn()
    assert not node.driver.reads
    node.commit()
    assert peer.taken() == [OK, b"1"]


def test_pipeline_of_reads_and_writes_waits_for_earlier_read_of_same_client() -> None:
    node = leader_of_several()
    peer = node.peer()
    node.send(peer, "GET k")
    node.send(peer, "STRLEN k", "NOSUCH", "SET k 1", "GET k")
    node.turn()
    assert peer.taken() == []
    node.end_round()
    node.turn()
    node.commit()
    assert texts(peer.taken()) == [
        None, 0, "ERR unknown command 'NOSUCH', with args beginning with: ", "OK", b"1",
    ]  # fmt: skip


def test_invalid_command_is_rejected_without_waiting_for_read_index_round() -> None:
    node = leader_of_several()
    peer = node.peer()
    node.send(peer, "NOSUCH", "GET")
    assert len(peer.taken()) == 2
    assert not node.driver.reads


def test_read_is_immediate_under_leader_lease_and_waits_after_lease_ends() -> None:
    node = leader_of_several()
    peer = node.peer()
    node.driver.reads_at_once = True
    node.send(peer, "GET k")
    assert peer.taken() == [None]
    node.driver.reads_at_once = False
    node.send(peer, "GET k")
    assert peer.taken() == []


def test_replies_stay_in_order_when_read_waits_for_read_index_and_then_for_expiry_to_commit(
    wall_clock: list[int],
) -> None:
    node = leader_of_several()
    peer = node.peer()
    node.run(peer, "SET k v PX 500", "SET j w")
    wall_clock[0] = node.driver.now_ms = START_MS + 1000
    node.send(peer, "GET j", "GET k", "GET j")
    node.turn()
    node.send(peer, "STRLEN j")
    node.turn()
    node.send(peer, "STRLEN k")
    assert len(node.driver.reads) == 1
    node.end_round(1)
    assert peer.taken() == [b"w"]
    node.send(peer, "SET j other")
    node.turn()
    node.commit()
    assert peer.taken() == [None, b"w"]
    node.end_round()
    node.turn()
    assert peer.taken() == [], "what waits behind a read that waited for time is not mixed with what follows"
    node.commit()
    assert peer.taken() == [1, 0]
    node.turn()
    node.commit()
    assert peer.taken() == [OK]


def test_read_waiting_for_key_expiry_to_commit_does_not_delay_other_clients(wall_clock: list[int]) -> None:
    node = leader_of_several()
    peers = [node.peer() for _ in range(4)]
    node.run(peers[0], "SET k v PX 500", "SET j w")
    wall_clock[0] = node.driver.now_ms = START_MS + 1000
    spec = TABLE.find(b"get")
    assert spec is not None
    calls = node.stats.of(spec).calls
    for peer, key in zip(peers, "jjkj", strict=True):
        node.send(peer, f"GET {key}")
    node.turn()
    node.end_round()
    assert [peer.taken() for peer in peers] == [[b"w"], [b"w"], [], [b"w"]]
    node.turn()
    node.commit()
    assert peers[2].taken() == [None]
    assert node.stats.of(spec).calls == calls + 4


def test_stale_read_is_answered_immediately_as_of_last_applied_entry(wall_clock: list[int]) -> None:
    node = leader_of_several(read_mode="stale")
    peer = node.peer()
    node.run(peer, "SET k v PX 500")
    wall_clock[0] = START_MS + 1000
    for leads in (True, False):
        node.lead("n1" if leads else "n2", 2, is_leader=leads)
        node.send(peer, "GET k")
        node.send(peer, "GET k", "STRLEN k")
        assert peer.taken() == [b"v", b"v", 1]
    assert node.driver.log[-1].kind == EntryKind.COMMANDS, "no entry was asked for"


@pytest.mark.parametrize("reads_at_once", [True, False])
def test_read_queued_behind_uncommitted_write_does_not_see_key_that_expired_in_between(reads_at_once: bool) -> None:
    node = leader_of_several()
    node.driver.reads_at_once = reads_at_once
    peer = node.peer()
    node.run(peer, "SET k v PX 60")
    node.send(peer, "SET other 1")
    node.turn()
    node.driver.now_ms += 75
    assert node.run(peer, "GET k") == [OK, None]


def test_stale_read_does_not_overtake_write_of_same_client() -> None:
    node = leader_of_several(read_mode="stale")
    peer = node.peer()
    node.send(peer, "SET k 1")
    node.send(peer, "GET k")
    assert peer.taken() == []
    node.turn()
    node.commit()
    assert peer.taken() == [OK, b"1"]


class Conversation:
    """What a caller asks, and what it must be told: it writes growing numbers into its own key."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.expected: list[object] = []
        self._number = 0
        self._latest: bytes | None = None

    def line(self, rng: random.Random) -> str:
        """Return the next command."""
        self._number += 1
        name = rng.choice(["SET", "GET", "GET", "NO", "CLIENT"])
        if name == "GET":
            self.expected.append(self._latest)
            return f"GET p{self.peer.id}"
        if name == "NO":
            self.expected.append(f"ERR unknown command 'NO{self._number}', with args beginning with: ")
            return f"NO{self._number}"
        self.expected.append("OK")
        if name == "CLIENT":
            return f"CLIENT SETNAME {self._number}"
        self._latest = b"%d" % self._number
        return f"SET p{self.peer.id} {self._number}"


@pytest.mark.slow
def test_random_reads_and_writes_with_read_index_rounds_are_answered_in_order() -> None:
    for seed in range(80):
        rng = random.Random(seed)
        node = leader_of_several()
        conversations = [Conversation(node.peer()) for _ in range(3)]
        for _ in range(60):
            conversation = rng.choice(conversations)
            node.send(conversation.peer, *(conversation.line(rng) for _ in range(rng.randint(1, 3))))
            if rng.random() < 0.5:
                node.turn()
            if rng.random() < 0.4 and node.driver.queued:
                node.commit(1)
            if rng.random() < 0.4 and node.driver.reads:
                node.end_round(1)
        for _ in range(200):
            node.turn()
            node.commit()
            node.end_round()
            node.fire_timers()
        for conversation in conversations:
            assert texts(conversation.peer.replies) == conversation.expected, seed
            assert (conversation.peer.pending, conversation.peer.holds) == (0, ())


def stale_leader() -> FakeNode:
    return leader_of_several(read_mode="stale")


def test_client_that_asks_for_linearizable_reads_gets_them_when_default_is_stale_reads() -> None:
    node = stale_leader()
    reader, careful = node.peer(), node.peer()
    careful.is_stale = False
    for peer in (reader, careful):
        node.send(peer, "GET k")
        node.send(peer, "GET k", "STRLEN k")
    node.turn()
    assert (reader.taken(), careful.taken()) == ([None, None, 0], [])
    node.end_round()
    node.turn()
    node.fire_timers()
    node.turn()
    node.end_round()
    assert careful.taken() == [None, None, 0]


def test_linearizable_read_sees_key_as_expired_while_stale_read_still_returns_it(wall_clock: list[int]) -> None:
    node = stale_leader()
    node.driver.reads_at_once = True
    reader, careful = node.peer(), node.peer()
    careful.is_stale = False
    node.run(reader, "SET k 1 PX 100")
    wall_clock[0] += 100
    assert node.run(reader, "GET k") == [b"1"]
    node.driver.now_ms += 100
    assert node.run(careful, "GET k") == [None]


def test_stale_read_is_answered_without_leader() -> None:
    node = leader_of_several()
    peer = node.peer()
    peer.is_stale = True
    peer.update_flags()
    node.lead(None, 2)
    node.send(peer, "GET k")
    node.send(peer, "GET k", "EXISTS k")
    assert peer.taken() == [None, None, 0]
