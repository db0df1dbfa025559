"""What the checkers have in common."""

from __future__ import annotations

import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random

from tests.checkers.cluster import Cluster, StuckError, wait_for
from tests.checkers.plan import Report


class Checker:
    """A run calls `start`, injects faults, and then calls `stop` and `judge` on a cluster that serves again."""

    OPERATIONS_PER_SECOND_MIN: dict[str, float]
    """By kind of operation. Far below what a busy machine makes, and far above what stuck clients do."""
    SHARE_OF_TIME = 1.0
    ONLY_FAULTS: tuple[str, ...] = ()
    """The faults of a long run, if only these can show what the checker looks for."""
    REQUIRED_FAULTS: tuple[str, ...] = ()
    """The faults that each run of `python -m tests.checkers` has, however short it is."""

    def __init__(self, cluster: Cluster, report: Report):
        self.cluster = cluster
        self.report = report
        self.plan = report.plan
        self.stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self._counting = threading.Lock()
        cluster.cleanup.callback(self.stopping.set)

    def start(self) -> None:
        raise NotImplementedError

    @contextmanager
    def during_long_fault(self) -> Iterator[None]:
        """Surround a fault that lasts as long as its work takes, which is minutes on a busy machine."""
        yield

    def after_fault(self) -> None:
        """Check what must hold once the cluster serves again."""

    def stop(self) -> None:
        self.stopping.set()
        wait_for(lambda: not any(thread.is_alive() for thread in self._threads), "the clients to get their replies")

    def judge(self) -> None:
        """Check what could not be checked while the clients ran."""

    def count(self, kind: str, operations: int = 1) -> None:
        with self._counting:
            self.report.operations[kind] += operations

    def start_clients(self, count: int, turn: Callable[[Random], None]) -> None:
        """Start threads that each call a function again and again until the run stops."""
        for _ in range(count):
            random = Random(f"{self.plan.seed} {len(self._threads)}")
            self._threads.append(threading.Thread(target=self._run_client, args=(turn, random), daemon=True))
            self._threads[-1].start()

    def _run_client(self, turn: Callable[[Random], None], random: Random) -> None:
        while not self.stopping.is_set():
            try:
                turn(random)
            except TimeoutError, StuckError:
                self.report.add_violation("no reply", traceback.format_exc())
            except OSError:
                # A fault has ended the connection.
                self.stopping.wait(0.2)
            except Exception:
                self.report.add_violation("client failed", traceback.format_exc())
                return
