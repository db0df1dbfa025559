"""A long reply reaches a follower in pieces, which count towards its memory until the last one has come."""

from random import Random

import pytest

from kvservice.dispatch.forwarding import forwarded
from kvservice.errors import ReplyTooLarge
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1, link_from
from tests.kvservice.fake_node import texts

PIECE_BYTES = 1000
LONG = b"v" * (10 * PIECE_BYTES)


class Follower:
    """A follower with one client, in a cluster that stores a long value."""

    def __init__(self):
        self.cluster = cluster_led_by_n1()
        self.node = self.cluster.nodes["n2"]
        self.client = self.node.peer()
        self.memory = self.node.replica.this_node.replies
        assert self.ask(f"SET long {LONG.decode()}") == ["OK"]

    def ask(self, *lines):
        self.node.send(self.client, *lines)
        self.cluster.settle()
        return texts(self.client.taken())

    def receive_three_pieces(self, *lines):
        self.node.send(self.client, *lines)
        link = link_from(self.cluster, "n2")
        link.send()
        link.arrive()
        self.cluster.turn()
        self.cluster.end_rounds()
        link.answer()
        assert max(map(len, link.responses)) < 2 * PIECE_BYTES + 100
        for _ in range(3):
            link.come_back()
        assert self.memory.held_bytes == 3 * PIECE_BYTES
        return link


@pytest.fixture
def follower(monkeypatch):
    monkeypatch.setattr(forwarded, "RESPONSE_BYTES_MAX", PIECE_BYTES)
    return Follower()


def test_forwarded_replies_of_any_length_arrive_whole_and_in_order(follower):
    random = Random(1)
    for _ in range(200):
        # Lengths near a multiple of the size of a piece are the likeliest to go wrong.
        lengths = [random.randrange(4) * PIECE_BYTES + random.randint(-10, 10) for _ in range(random.randint(1, 4))]
        lengths = [abs(length) + 1 for length in lengths]
        assert follower.ask(*[f"GETRANGE long 0 {length - 1}" for length in lengths]) == [LONG[:n] for n in lengths]
        assert follower.memory.held_bytes == 0


def test_follower_that_would_die_of_long_reply_answers_with_error_and_passes_on_the_next_replies(follower, monkeypatch):
    follower.receive_three_pieces("GET long", "STRLEN long", "GET long")
    with monkeypatch.context() as patch:
        patch.setattr(follower.memory, "would_die", lambda: True)
        follower.memory.tick()
    assert follower.memory.held_bytes == 0
    follower.cluster.settle()
    error, *rest = follower.client.taken()
    assert (error.cause.reason, rest) == (ReplyTooLarge.reason, [len(LONG), LONG])
    assert follower.memory.held_bytes == 0


def test_pieces_of_reply_are_dropped_once_its_client_has_gone(follower):
    link = follower.receive_three_pieces("GET long")
    follower.client.close()
    link.come_back()
    assert follower.memory.held_bytes == 0
    follower.cluster.settle()
    assert follower.node.replica.forwarder.calls_pending == 0


@pytest.mark.parametrize("leader", ["n1", "n2", "n3"])
def test_read_is_repeated_and_its_pieces_are_freed_when_stream_breaks_within_its_reply(follower, leader):
    follower.receive_three_pieces("GET long").cut()
    assert follower.memory.held_bytes == 0
    if leader != follower.cluster.leader:
        follower.cluster.elect(leader)
        follower.cluster.tell_all()
    follower.cluster.settle()
    assert follower.client.taken() == [LONG]


def test_write_answered_from_log_frees_the_pieces_of_its_reply(monkeypatch):
    monkeypatch.setattr(forwarded, "RESPONSE_BYTES_MAX", PIECE_BYTES)
    cluster = cluster_led_by_n1()
    node = cluster.nodes["n2"]
    client, memory = node.peer(), node.replica.this_node.replies
    node.send(client, f"SET long {LONG.decode()}")
    cluster.settle()
    node.send(client, "GETDEL long")
    link = link_from(cluster, "n2")
    link.carry()
    cluster.turn()
    cluster.commit()
    link.answer()
    link.come_back()
    assert memory.held_bytes == PIECE_BYTES
    cluster.learn("n2")
    assert (texts(client.taken()), memory.held_bytes) == (["OK", LONG], 0)
    cluster.settle()
    assert (client.taken(), memory.held_bytes) == ([], 0)
