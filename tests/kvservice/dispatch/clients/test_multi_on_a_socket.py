"""Transactions that arrive in one piece on a connection, where the replies before that of EXEC are sent as one."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from tests.kvservice.fake_node import FakeNode, resp
from tests.kvservice.gateway.test_connection import connected

WHOLE = ("MULTI", "SET k 1", "INCR k", "EXEC")
QUEUED = b"+QUEUED\r\n" * 2
DONE = b"*2\r\n+OK\r\n:2\r\n"


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    made = asyncio.new_event_loop()
    yield made
    made.close()


def sent_for(node: FakeNode, loop: asyncio.AbstractEventLoop, *chunks: bytes) -> bytes:
    connection, wire = connected(node, loop)
    connection.fd = 100
    for chunk in chunks:
        connection.data_received(chunk)
        node.turn()
        node.commit()
    connection.flush()
    return wire.sent


def test_repeated_pipelined_transaction_returns_reply_for_each_command(loop: asyncio.AbstractEventLoop) -> None:
    assert sent_for(FakeNode(), loop, resp(*WHOLE), resp(*WHOLE)) == (b"+OK\r\n" + QUEUED + DONE) * 2


def test_client_reply_skip_suppresses_only_multi_reply_of_pipelined_transaction(
    loop: asyncio.AbstractEventLoop,
) -> None:
    assert sent_for(FakeNode(), loop, resp("CLIENT REPLY SKIP"), resp(*WHOLE)) == QUEUED + DONE


def test_pipelined_transaction_that_succeeded_before_is_rejected_once_memory_is_full(
    loop: asyncio.AbstractEventLoop,
) -> None:
    node = FakeNode(maxmemory=1 << 30)
    assert sent_for(node, loop, resp(*WHOLE)).endswith(DONE)
    assert node.run(node.peer(), "CONFIG SET maxmemory 1") != []
    assert sent_for(node, loop, resp(*WHOLE)).count(b"-OOM ") == 2
