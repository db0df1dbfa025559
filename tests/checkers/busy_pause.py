"""Stops a node in the middle of serving pipelined reads, and checks the reads that are sent while it is stopped.

A pause at a random moment mostly finds a node waiting for input, where it has decided nothing yet.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from tests.checkers.cluster import Node, wait_for
from tests.checkers.resp import Connection, encode

KEY = "busy"
OLD, NEW = b"old" * 300, b"new"
CONNECTIONS = 100
# Short enough for a node to receive a pipeline in one piece with the read that follows.
PIPELINE_READS = 300
PIPELINE = encode(("STRLEN", KEY)) * PIPELINE_READS
# A node sends replies of this size before it turns to the next connection.
FIRST_PIPELINE = [("GET", KEY)] * 100


@contextmanager
def stopped(node: Node) -> Iterator[None]:
    node.process.send_signal(signal.SIGSTOP)
    try:
        os.waitid(os.P_PID, node.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)


def replies_after_pause(node: Node, other: Node) -> list:
    """Return a node's replies to reads that were sent after another node had replaced OLD by NEW."""
    replies = []
    wait_for(lambda: node.call("SET", KEY, OLD) == b"OK", f"{node.name} to take a write")
    with ExitStack() as stack:
        try:
            first, *rest = (stack.enter_context(Connection(node.ports.resp)) for _ in range(CONNECTIONS))
            for connection in (first, *rest):
                connection.send([("GET", KEY)])
            for connection in (first, *rest):
                connection.read()
            # This short stop lets the node find all pipelines at once.
            with stopped(node):
                first.send(FIRST_PIPELINE)
                for connection in rest:
                    connection.send_bytes(PIPELINE)
            first.read()
            with stopped(node):
                wait_for(lambda: other.call("SET", KEY, NEW) == b"OK", "the majority to take a write")
                for connection in rest:
                    connection.send([("GET", KEY)])
            for connection in rest:
                for _ in range(PIPELINE_READS):
                    connection.read()
                replies.append(connection.read())
        except ConnectionError:
            # A node that finds no leader in time sends its clients away.
            pass
    return replies
