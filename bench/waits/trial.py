"""One run of a job on one server.

Guarantees: the job begins on an empty server, and its measured part on one at rest. The other clients go on until the
server is at rest again, because followers apply a write after its client has the reply. A change of leader fails the
run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import perf_counter, sleep
from typing import Any, Final, NamedTuple

from bench.waits.other_clients import OtherClients
from bench.waits.sending import Word, command, pipeline
from bench.waits.servers import Server

LEAD_SECONDS: Final = 0.02
"""For how long the other clients send before the job begins."""


class Figures(NamedTuple):
    """What a run has measured."""

    longest_wait_ms: float
    job_ms: float


class Trial:
    """What a job works with. It prepares its data, sends its load inside ``measured``, and checks the outcome."""

    def __init__(self, server: Server, scale: float) -> None:
        self.server = server
        self.figures: Figures | None = None
        self._scale = scale

    def sized(self, count: int) -> int:
        """Return a count of the job at the scale of this run."""
        return max(1, round(count * self._scale))

    def send(self, *commands: bytes) -> list[Any]:
        """Send commands to the leader as a pipeline, and return their replies. Raise RuntimeError for an error."""
        return pipeline(self.server, commands)

    def call(self, *words: Word) -> Any:
        """Run one command on the leader, and return its reply. Raise RuntimeError for an error."""
        return self.send(command(*words))[0]

    @contextmanager
    def measured(self) -> Iterator[None]:
        """Time the block, while other clients use the leader and one follower."""
        self.server.rest()
        with OtherClients(self.server.ports[:2]) as others:
            sleep(LEAD_SECONDS)
            began_s = perf_counter()
            yield
            job_ms = (perf_counter() - began_s) * 1000
            self.server.rest()
            self.figures = Figures(others.stop(), job_ms)


Job = Callable[[Trial], None]


def run_once(job: Job, server: Server, scale: float) -> Figures:
    """Run a job, and return its figures. Raise RuntimeError or OSError if it fails."""
    trial = Trial(server, scale)
    term = server.term()
    try:
        job(trial)
    finally:
        # Not left to the next job, so that freeing the keys does not fall into the turn of another server.
        trial.call("FLUSHALL")
        server.rest()
    if server.term() != term:
        raise RuntimeError("there was an election")
    assert trial.figures is not None
    return trial.figures


def expect(what: str, found: object, expected: object) -> None:
    """Raise RuntimeError unless a job's outcome is the expected one."""
    if found != expected:
        raise RuntimeError(f"{what}: {found!r:.200} instead of {expected!r:.200}")
