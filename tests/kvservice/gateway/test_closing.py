"""A connection closes, or resumes reading, as soon as the last thing that it was waiting for has ended."""

from itertools import permutations

import pytest

from kvservice.gateway.connection import BACKLOG_MAX
from kvservice.gateway.listener import Listener
from kvservice.protocol.session import Hold
from tests.kvservice.gateway.paired_nodes import SteppedNode


@pytest.fixture(params=[False, True], ids=lambda has_front: f"front={has_front}")
def node(request):
    node = SteppedNode(has_front=request.param)
    yield node
    node.close()


def test_gracefully_closed_connection_closes_after_its_pending_reply(node):
    client = node.connect()
    client.send([[b"EVAL", b"return 1", b"0"]])
    client.send([[b"GET", b"key"]])
    client.connection.close(after_replies=True)
    node.settle()
    assert (client.taken(), client.connection.is_closed) == (b":1\r\n", True)


def test_gracefully_closed_connection_stays_open_while_it_still_waits_for_anything(node):
    holds = node.node.replica.holds
    for first, second in permutations(Hold, 2):
        connection = node.connect().connection
        holds.hold(connection, first)
        holds.hold(connection, second)
        connection.close(after_replies=True)
        holds.release(connection, first)
        if second is not Hold.CALLS and {first, second} != {Hold.CALLS, Hold.PIPELINE}:  # These end by themselves.
            node.node.turn()
        assert not connection.is_closed
        holds.release(connection, second)
        node.turn()
        assert connection.is_closed


def test_gracefully_closed_blocked_connection_is_closed_after_timeout(node):
    client = node.connect()
    assert node.ask(client, "BLPOP queue 0") == b""
    client.connection.close(after_replies=True)
    assert not client.connection.is_closed
    node.node.fire_timers()
    assert client.connection.is_closed


def test_node_resumes_reading_from_connection_once_its_queued_commands_are_submitted():
    node = SteppedNode(has_front=False)
    client = node.connect()
    client.send([[b"EVAL", b"return 1", b"0"]])
    for _ in range(BACKLOG_MAX + 1):
        client.send([[b"BLPOP", b"queue", b"0"]])
    assert not client.is_reading
    node.settle()
    # Otherwise the node would not notice that the blocked client disconnects.
    assert client.is_reading


def test_client_is_not_idle_while_it_waits_for_a_reply_or_reads_one():
    node = SteppedNode(has_front=False, timeout=5)
    listener, client = (
        Listener(
            node.node.replica.this_node,
            node.node.replica.status,
            node.node.replica.runner,
            node.node.replica.catch_up,
            node.node.new_gate,
            node.node.new_connection,
            node._loop,
        ),
        node.connect(),
    )
    client.send([[b"SET", b"key", b"value"]])
    listener.close_idle(100)
    node.settle()
    listener.close_idle(101)
    assert not client.connection.is_closed
    node._loop.time = lambda: 200
    client.connection.resume_writing()
    listener.close_idle(201)
    assert not client.connection.is_closed
    listener.close_idle(206)
    assert client.connection.is_closed
