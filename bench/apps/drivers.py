"""The client processes of a load: jobs.c, built on first use, and BullMQ under Node.

Guarantees: a client keeps its connections between runs, so that connecting is not measured. It checks every reply, and
a run with a wrong one raises RuntimeError. A run ends: the clients give up on a server that is silent for 20 s.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from random import getrandbits
from typing import Final

from bench.apps.loads import LIMITED_LOGIN, Load, steps_file
from bench.lib.report import SCRATCH, TOOLS
from compiled_modules import C_STANDARD

HERE: Final = Path(__file__).parent
BULLMQ: Final = TOOLS / "node_modules" / "bullmq"
BUILD_SECONDS_MAX: Final = 60.0


class Driver:
    """A client process that is connected to its servers."""

    def __init__(self, process: subprocess.Popen[bytes], errors: Path) -> None:
        self._process = process
        self._errors = errors

    def run(self, seconds: float) -> tuple[int, float]:
        """Begin jobs for so many seconds; return how many were done, and the seconds until the last one was."""
        jobs, took = self._ask(seconds, 0, getrandbits(31))
        return int(jobs), float(took)

    def latencies(self, seconds: float, rate: float, seed: int) -> list[float]:
        """Let jobs arrive at random; return the sorted ms from when each was due until it was done. Not for BullMQ."""
        return sorted(map(float, self._ask(seconds, rate, seed)[2:]))

    def _ask(self, seconds: float, rate: float, seed: int) -> list[bytes]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with suppress(BrokenPipeError):
            os.write(self._process.stdin.fileno(), b"%f %f %d\n" % (seconds, rate, seed))
        answer = self._process.stdout.readline().split()
        if not answer:
            raise RuntimeError(self._errors.read_text(errors="replace").strip()[-2000:])
        return answer


@contextmanager
def driving(
    load: Load, ports: Sequence[int], *, waits_for_replica: bool, is_shared: bool = False, is_limited: bool = False
) -> Iterator[Driver]:
    """Start the client of a load, with its connections spread over the ports, and end it afterwards.

    ``is_shared``: all clients use one connection. ``is_limited``: they log in as the limited user. BullMQ ignores both.
    """
    environment = os.environ | ({"JOBS_AUTH": LIMITED_LOGIN} if is_limited else {})
    environment["JOBS_SECOND_STEP_SHARE"] = str(load.second_step_share)
    SCRATCH.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="driver-", dir=SCRATCH) as folder:
        steps, errors = Path(folder) / "steps", Path(folder) / "errors"
        command: list[object]
        if load.steps:
            steps.write_bytes(steps_file(load.steps, waits_for_replica=waits_for_replica))
            command = [built("jobs"), steps, load.clients, 1 if is_shared else load.clients, load.keys, *ports]
        else:
            command = ["node", HERE / "bullmq.mjs", TOOLS, load.clients, *ports]
        with (
            errors.open("wb") as log,
            subprocess.Popen(
                list(map(str, command)), env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
            ) as process,
        ):
            try:
                yield Driver(process, errors)
            finally:
                process.kill()


def built(name: str, *flags: str, package: Path = HERE) -> Path:
    """Return the program or library that is made of a C file of a package."""
    source, program = package / f"{name}.c", SCRATCH / name
    if not program.exists() or program.stat().st_mtime < source.stat().st_mtime:
        SCRATCH.mkdir(parents=True, exist_ok=True)
        # Renamed into place, because another run may be executing the old one.
        with tempfile.TemporaryDirectory(dir=SCRATCH) as folder:
            made = Path(folder) / name
            command = ["cc", C_STANDARD, "-O2", "-Wall", *flags, "-o", made, source, "-lm"]
            subprocess.run(command, check=True, timeout=BUILD_SECONDS_MAX)
            made.replace(program)
    return program
