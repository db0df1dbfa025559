"""Repeated leadership transfers, as an operator would request them."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S

BETWEEN_S = 0.1


@contextmanager
def leadership_going_round(cluster: ClusterProcesses) -> Iterator[list[str]]:
    """Transfer leadership to each node in turn in the background; yield a growing list of the leaders' names.

    On leaving the context, an assertion fails if any transfer was refused.
    """
    done = threading.Event()
    had_it: list[str] = []
    refused: list[Exception] = []

    def go_round() -> None:
        waiting = list(cluster.nodes)
        while not done.wait(BETWEEN_S):
            name = next(name for name in waiting if name != cluster.leader().name)
            waiting.remove(name)
            waiting.append(name)
            try:
                cluster.ctl("transfer", name)
            except RuntimeError as error:
                refused.append(error)
                return
            had_it.append(name)

    going = threading.Thread(target=go_round, daemon=True)
    going.start()
    try:
        yield had_it
    finally:
        done.set()
        going.join(TIMEOUT_S)
    assert not refused, refused
    assert not going.is_alive()
