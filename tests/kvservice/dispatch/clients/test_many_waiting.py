"""Clients that wait for keys cost nothing while nothing happens, however many they are."""

from __future__ import annotations

import gc
import sys

import pytest

from tests.kvservice.fake_clients import Clients


def lines_run_beside(waiting: int) -> int:
    """Return how many lines of Python a tick, a write to another key and a push take, while so many clients wait."""
    clients = Clients()
    node = clients.node
    peers = [node.peer() for _ in range(waiting)]
    for number, peer in enumerate(peers):
        node.send(peer, f"BLPOP queue:{number} 0")
    writer = node.peer()
    node.run(writer, "RPUSH other 1")
    assert not any(peer.replies for peer in peers)
    lines = 0

    def count(*_arguments: object) -> object:
        nonlocal lines
        lines += 1
        return count

    # What other tests have left would otherwise be freed, and counted, in between.
    gc.collect()
    before = sys.gettrace()
    sys.settrace(count)  # type: ignore[arg-type]
    try:
        node.replica.blocked.tidy()
        node.fire_timers()
        node.run(writer, "RPUSH other 2", "RPUSH queue:0 job")
    finally:
        sys.settrace(before)
    assert peers[0].taken() == [[b"queue:0", b"job"]]
    return lines


@pytest.mark.slow
def test_ten_thousand_blocked_clients_do_not_slow_down_other_commands() -> None:
    assert lines_run_beside(10_000) < 2 * lines_run_beside(10)
