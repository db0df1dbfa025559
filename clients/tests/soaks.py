"""The programs that write through each client, as processes, and what they said.

A program gets HOST:PORT,HOST:PORT,… SECONDS NAME; the password is in REDAN_PASSWORD, if there is one. With --bare
before them it uses the generated stubs alone, and repeats by itself. It prints a line for each write, before the next:

    set KEY          the key NAME:N was stored with the value N, for N from 1 on
    incr KEY VALUE   the counter NAME:counter was incremented by one, and the answer was VALUE
    pipe KEY VALUE   the counter NAME:piped was incremented by one within a pipeline of PIPED, and the answer was VALUE
    failed TEXT      a write failed for good; the program goes on

With `coordinate` instead of `soak` it watches the keys that begin with NAME: and takes the lock `soak` again and again,
with a time to live of 20 seconds. While it holds the lock, one transaction that expects its token appends the token to
the list soak:tokens and increments NAME:counter. It prints:

    watching           the watch has begun; what happened before may be missing
    event KEY VALUE    the watch told that KEY holds VALUE
    lock TOKEN VALUE   the transaction was answered with VALUE; `lost` instead if the lock was not held any more
    failed TEXT        something failed for good; the program goes on

With `calls` it gets only the addresses, and makes one call for each line of its input:

    increment KEY            increments by one
    pipeline WORDS;WORDS;…   sends one pipeline of these commands, each of which replies with an integer

For each it prints one line, with a word for each command: the integer, or `unknown:REASON`, `not_applied:REASON` or
`rejected:REASON`, by the class of the error.

More variables say how it connects; the bare stubs of Java and Rust ignore them:

    REDAN_USER              the ACL user
    REDAN_CACERT            the file of the authority, which turns TLS on
    REDAN_CERT, REDAN_KEY   the files of the client certificate
    REDAN_SERVER_NAME       the name in the certificates of the nodes
    REDAN_TIMEOUT           whole seconds until a write fails for good, 100 by default
    REDAN_ATTEMPT_TIMEOUT   whole seconds that one attempt may take, 2 by default

Guarantees: leaving the context leaves none of them behind.
Leaves to the caller: building them (.ci/clients/build_all), and a cluster. Tests skip what could not be built.
"""

from __future__ import annotations

import os
import re
import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.harness.process import ROOT
from tests.harness.waiting import pauses

BUILT: Final = ROOT / "build" / "clients"
STEP: Final = ROOT / ".ci" / "clients" / "step"
LANGUAGES: Final = tuple(
    steps.name
    for steps in sorted((ROOT / ".ci" / "clients" / "languages").iterdir())
    if (ROOT / "clients" / steps.name).is_dir()
)
WAIT_S: Final = 120.0
POLL_S: Final = 0.1
"""Each poll reads all that a program has printed, which takes processor time from the programs."""
LONG_S: Final = 600
"""Longer than any test: it ends them before."""
PIPED: Final = 5
KINDS: Final = {"soak": ("set", "incr", "pipe"), "coordinate": ("event", "lock")}
"""What the programs print when all is well."""


def languages_with(step: str) -> list[str]:
    """Return the languages whose clients have a program for a step."""
    steps = ROOT / ".ci" / "clients" / "languages"
    return [one for one in LANGUAGES if f"\n{step}()" in (steps / one).read_text(encoding="utf-8")]


def skip_without(*languages: str) -> None:
    """Skip the test unless the clients in these languages are built, which needs the tools of theirs."""
    for language in languages:
        if not (BUILT / f"{language}.built").exists():
            pytest.skip(
                f"clients/{language} is not built; .ci/clients/build_all builds it, or says which tools are missing"
            )


class Soak:
    """One program that writes."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        kinds: Sequence[str],
        addresses: Sequence[str],
        folder: Path,
        **variables: str,
    ) -> None:
        self.name = name
        self._kinds = kinds
        self._said = folder / f"{name}.said"
        with self._said.open("wb") as output:
            self._process = subprocess.Popen(
                [*command, ",".join(addresses), str(LONG_S), name],
                cwd=folder,
                stdout=output,
                stderr=subprocess.STDOUT,
                env={**os.environ, **variables},
            )

    def lines(self) -> list[list[str]]:
        """Return the words of each whole line so far."""
        return [line.split(" ") for line in self._said.read_text(encoding="utf-8").split("\n")[:-1]]

    def wait_for(self, more: int) -> None:
        """Wait for so many more lines of each kind."""
        goals = {kind: len(self.of_kind(kind)) + more for kind in self._kinds}
        lacking = more * len(goals)
        attempts = pauses(
            lambda: f"{self.name} to be served:\n{self._said.read_text()[-2000:]}", WAIT_S, lambda: lacking
        )
        while lacking := sum(max(0, goal - len(self.of_kind(kind))) for kind, goal in goals.items()):
            assert self._process.poll() is None, f"{self.name} ended:\n{self._said.read_text()[-2000:]}"
            time.sleep(max(next(attempts), POLL_S))

    def wait_for_line(self, pattern: str) -> None:
        """Wait for a line that matches, in upper or lower case; it may be the program's last."""
        deadline = time.monotonic() + WAIT_S
        while True:
            is_over = self._process.poll() is not None or time.monotonic() > deadline
            if any(re.match(pattern, " ".join(words), re.IGNORECASE) for words in self.lines()):
                return
            assert not is_over, f"{self.name} did not say {pattern}:\n{self._said.read_text()[-2000:]}"
            time.sleep(POLL_S)

    def stop(self) -> None:
        """End the process, wherever it is."""
        self._process.kill()
        self._process.wait(WAIT_S)

    def of_kind(self, kind: str) -> list[list[str]]:
        """Return the words of each line that begins so, without the first."""
        return [words for first, *words in self.lines() if first == kind]

    def keys(self) -> list[str]:
        """Return the keys whose SET was acknowledged."""
        return [key for (key,) in self.of_kind("set")]

    def values(self, kind: str) -> list[int]:
        """Return what increments were answered with, in order."""
        return [int(words[1]) for words in self.of_kind(kind)]

    def failures(self) -> list[str]:
        """Return everything that is no acknowledgement."""
        return [" ".join(words) for words in self.lines() if words[0] not in (*self._kinds, "watching")]


def wait_for_each(running: Sequence[Soak], more: int) -> None:
    """Wait until each program has printed so many more lines of each kind, counted from now."""
    with ThreadPoolExecutor(len(running)) as pool:
        list(pool.map(lambda soak: soak.wait_for(more), running))


@contextmanager
def soaks(addresses: Sequence[str], folder: Path, step: str, *options: str, **variables: str) -> Iterator[list[Soak]]:
    """Have the clients in all languages do a step of .ci/clients/step, side by side."""
    running: list[Soak] = []
    try:
        # Java gets a head start: while it warms up, the others would keep all cores busy.
        for language in sorted(languages_with(step), key=lambda one: one != "java"):
            name = "".join([language, *options])
            running.append(
                Soak(name, [str(STEP), language, step, *options], KINDS[step], addresses, folder, **variables)
            )
            if language == "java":
                running[-1].wait_for(1)
        yield running
    finally:
        for soak in running:
            soak.stop()
