"""Large replies are encoded in slices that add up to the whole, and a reply that fails ends only its own connection."""

import json

import msgspec
import pytest

from kvservice.dispatch.clients import messages, tracking
from kvservice.dispatch.forwarding import replies_for_peers
from kvservice.dispatch.forwarding.forwarded import ReceivedCall, RemoteSession
from kvservice.errors import RequestError
from kvservice.gateway import connection as connection_module
from kvservice.gateway import unsent as unsent_module
from kvservice.gateway.connection import Connection
from kvservice.gateway.outbox import Outbox
from kvservice.gateway.unsent import Unsent
from kvservice.http.api.sending import _sliced
from kvservice.http.api.values import reply_to_json
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.limits import Limits
from kvservice.protocol.reply import (
    NULL_ARRAY,
    OK,
    ByProtocol,
    Encoded,
    ErrorReply,
    MapReply,
    PairsReply,
    PushReply,
    SetReply,
    Several,
    Verbatim,
)
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.protocol.reply_size import SLICE_BYTES, memory_of, size_of
from tests.kvservice.dispatch.forwarding.fake_cluster import next_response
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.gateway.test_connection import Wire, small_node

TEXT = 'aé"€\n'.encode() * 60_000
BINARY = bytes(range(256)) * 2000
SMALL = [1, None, 2.5, True, OK, NULL_ARRAY, ErrorReply(RequestError("no")), b"", [], {}]
LARGE = {
    "text": TEXT,
    "binary": BINARY,
    "cut character": TEXT + b"\xe2",
    "mixed": [*SMALL, TEXT, *SMALL, [[BINARY, SMALL]], TEXT],
    "many": [b"%d" % number for number in range(50_000)],
    "by protocol": [ByProtocol([1, TEXT, SMALL], {b"a": [{b"b": BINARY}]}), ByProtocol(TEXT, None)],
    "map": {b"a": TEXT, BINARY: {b"b": [TEXT]}},
    **{kind.__name__: kind([b"a", TEXT, BINARY, 1.5]) for kind in (SetReply, PairsReply, MapReply, PushReply)},
}
ONLY_RESP = {"verbatim": Verbatim(TEXT), "several": Several([TEXT, [TEXT]]), "encoded": Encoded(b"+OK\r\n" * 99_999)}


@pytest.mark.parametrize("kind", LARGE | ONLY_RESP)
def test_slices_of_large_reply_concatenate_to_its_resp_encoding(kind):
    replies = [OK, (LARGE | ONLY_RESP)[kind], 7]
    unsent = Unsent()
    unsent.add_replies(replies, 2)
    unsent.add_push(TEXT)
    unsent.add_replies(replies, 3)
    slices = [*iter(unsent.next_slice, b"")]
    is_equal = b"".join(slices) == encode_resp2(replies) + TEXT + encode_resp3(replies)
    assert is_equal
    assert max(map(len, slices)) <= SLICE_BYTES
    assert (unsent.size_bytes, unsent.pushed_bytes, unsent.memory_bytes) == (0, 0, 0)
    assert memory_of(replies) <= size_of(replies)


@pytest.mark.parametrize("kind", LARGE)
def test_slices_of_large_reply_concatenate_to_its_json_encoding(kind):
    slices = [*_sliced(LARGE[kind])]
    is_equal = json.loads(b"".join(slices)) == json.loads(msgspec.json.encode(reply_to_json(LARGE[kind])))
    assert is_equal
    assert max(map(len, slices)) <= 2 * SLICE_BYTES


class Loop:
    """The part of an event loop that a connection needs, backed by the fake node."""

    def __init__(self, node):
        self.call_soon = node.soon.append
        self.time = lambda: 0.0


def connected(node, request=b""):
    loop, wire = Loop(node), Wire()
    connection = node.new_connection(Connection, Limits(), loop, Outbox(loop.call_soon))
    connection.connection_made(wire)
    connection.data_received(request)
    settle(node)
    return connection, wire


def settle(node):
    node.turn()
    while node.driver.queued:
        node.commit()
        node.turn()


def no_memory(*_arguments):
    raise MemoryError


@pytest.mark.parametrize("place", ["encoding", "slicing", "writing"])
def test_failure_to_send_reply_closes_connection_but_entry_is_still_applied(monkeypatch, place):
    node = FakeNode()
    writer = node.peer()
    node.run(writer, f"SET old {'v' * (10 if place == 'encoding' else 2 * SLICE_BYTES)}")
    connection, wire = connected(node)
    if place == "writing":
        wire.write = no_memory
    else:
        monkeypatch.setattr(connection_module if place == "encoding" else unsent_module, "encode_resp2", no_memory)
    connection.data_received(b"GETDEL old\r\nINCR count\r\n")
    assert node.run(writer, "INCR count") == [2]
    assert connection.is_closed
    assert node.replica.this_node.buffers.held_bytes == node.replica.this_node.replies.held_bytes == 0


@pytest.mark.parametrize(
    ("request_bytes", "module", "encoder"),
    [
        pytest.param(b"SUBSCRIBE k\r\n", messages, "with_string", marks=pytest.mark.uncompiled),
        (b"HELLO 3\r\nCLIENT TRACKING ON BCAST\r\n", tracking, "encode_resp3"),
    ],
)
def test_client_is_closed_when_its_push_message_cannot_be_encoded(monkeypatch, request_bytes, module, encoder):
    node = FakeNode()
    connection, _wire = connected(node, request_bytes)
    monkeypatch.setattr(module, encoder, no_memory)
    assert node.run(node.peer(), "SET k v", "PUBLISH k v")[0] == OK
    assert connection.is_closed


def test_too_many_unsent_tracking_invalidations_are_replaced_by_one_that_covers_all_keys(monkeypatch):
    monkeypatch.setattr(tracking, "OWED_BYTES_MAX", 1000, raising=False)
    node = FakeNode()
    connection, wire = connected(node, b"HELLO 3\r\nCLIENT TRACKING ON BCAST\r\n")
    wire.sent = b""
    connection.add_pending()  # as while its command waits for a leader
    for number in range(100):
        node.run(node.peer(), f"SET key:{number} v")
    connection.remove_pending()
    node.turn()
    assert wire.sent == b">2\r\n$10\r\ninvalidate\r\n_\r\n"


def test_buffered_replies_keep_their_protocol_version_and_order_among_pushes():
    node = FakeNode()
    connection, wire = connected(node)
    connection.pause_writing()
    connection.data_received(b"GET none\r\n")
    connection.push(b"+pushed\r\n")
    connection.data_received(b"HELLO 3\r\n")
    assert connection.fast_path_protocol() == 0
    connection.resume_writing()
    node.turn()
    assert wire.sent.startswith(b"$-1\r\n+pushed\r\n%")


def forwarded_call(count):
    """Return a leader with a budget of 2 MiB, its stream from another node, and a caller there that waits."""
    node = small_node()
    stream = node.new_forwarded_stream("n2", lambda: None)
    session = RemoteSession(stream, 1)
    session.waiting.append((count, ReceivedCall(7, 0)))
    return node.replica.this_node.replies, stream, session


def passed_on(stream):
    responses = iter(lambda: next_response(stream), None)
    return [reply for response in responses for answer in response.replies for reply in decode_replies(answer.replies)]


def test_leader_counts_and_passes_on_replies_that_exceed_the_buffers_of_its_own_clients():
    memory, stream, session = forwarded_call(11)
    for _ in range(10):
        session.deliver([bytes(300_000)])
    assert 3_000_000 < memory.held_bytes < 3_100_000
    session.deliver([OK])
    assert [type(reply) for reply in passed_on(stream)] == [bytes] * 10 + [type(OK)]
    assert memory.held_bytes == 0


def test_reply_that_cannot_be_encoded_for_peer_becomes_reply_too_large_error(monkeypatch):
    _memory, stream, session = forwarded_call(1)
    monkeypatch.setattr(
        replies_for_peers, "encode_replies", lambda r: no_memory() if r == [b"v"] else encode_replies(r)
    )
    session.deliver([b"v"])
    assert [reply.cause.reason for reply in passed_on(stream)] == ["REPLY_TOO_LARGE"]
