"""Drives the two load clients: resp_load.c for the Redis protocol, and call_load.go for gRPC and HTTP."""

from __future__ import annotations

import json
import random
import re
import string
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from hashlib import sha1
from pathlib import Path
from typing import Final, NamedTuple, Self

from bench.apps.drivers import built
from bench.breadth.calls import Calls, Step
from bench.breadth.jobs import SCRIPTS, Case, Data
from bench.breadth.servers import CaseError, Servers
from bench.lib import go_load
from bench.lib.report import SCRATCH

CLIENTS: Final = 50
PIPELINE_DEPTH: Final = 16
UNTIMED_DEPTH: Final = 500

_HERE: Final = Path(__file__).resolve().parent
_VALUE: Final = re.compile(r"<(\d+|sha:\w+|lua:\w+)>")
_MARK: Final = re.compile(r"@(cursor|n|c|\d+)(?:\+(\d+))?")
_MARK_KINDS: Final = {"n": 0, "c": -1, "cursor": -2}
"""As in resp_load.c."""


@cache
def _call_load() -> Path:
    return go_load.build(_HERE / "call_load.go")


@cache
def _value(name: str) -> str:
    kind, _, script = name.partition(":")
    if script:
        return SCRIPTS[script] if kind == "lua" else sha1(SCRIPTS[script].encode()).hexdigest()
    return "".join(random.Random(name).choices(string.ascii_uppercase, k=int(name)))


def with_values(text: str) -> str:
    """Replace the marks in angle brackets."""
    return _VALUE.sub(lambda found: _value(found[1]), text) if "<" in text else text


def _encode(arguments: Sequence[str]) -> str:
    return f"*{len(arguments)}\r\n" + "".join(f"${len(argument)}\r\n{argument}\r\n" for argument in arguments)


def encoded(data: Sequence[Data]) -> list[bytes]:
    """Return the commands that create some data."""
    return [_encode(list(map(with_values, text.split()))).encode() for part in data for text in part.commands()]


def _message(text: str) -> str:
    """Return commands that are sent together, as ``read_message`` in resp_load.c reads them."""
    marks = []

    def make_room(found: re.Match[str]) -> str:
        marks.append(f"{_MARK_KINDS.get(found[1], found[1])} {found[2] or 0}")
        return "\1".ljust(20 if found[1] == "cursor" else 8, "0")

    commands = [command.split() for command in _MARK.sub(make_room, text).split(" ; ")]
    request = "".join(_encode(list(map(with_values, command))) for command in commands)
    places = " ".join(f"{found.start()} {mark}" for found, mark in zip(re.finditer("\1", request), marks, strict=True))
    return f"{len(commands)} {len(marks)} {places} {len(request)}\n{request}"


class Replies(NamedTuple):
    """What a load client reports about a round."""

    elements: int
    nulls: int
    median_ns: int


class Load:
    """A load client that is connected to some servers, and waits for work."""

    def __init__(self, servers: Servers, program: Path, job: str, *arguments: object) -> None:
        self.servers = servers
        with tempfile.NamedTemporaryFile(dir=SCRATCH) as file:
            Path(file.name).write_bytes(job.encode())
            command, pipe = [program, file.name, *map(str, arguments)], subprocess.PIPE
            self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
            self._read_line()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        with suppress(BrokenPipeError):
            self._process.communicate()

    def run(self, first: int, count: int) -> Replies:
        """Run the jobs with these numbers. Raise CaseError at a wrong reply."""
        with suppress(BrokenPipeError):
            print(first, count, file=self._process.stdin, flush=True)
        return Replies(*map(int, self._read_line().split()))

    def _read_line(self) -> str:
        if not (line := self._process.stdout.readline()):
            raise CaseError(f"{self.servers.name}: {' '.join(self._process.stderr.read().split())}")
        return line


def resp_load(servers: Servers, case: Case, clients: int = CLIENTS, depth: int = 1) -> Load:
    steps, listeners = case.job.split(" | "), case.listeners
    expected = case.reply + "\r\n" * (len(case.reply) > 1)
    job = f"{case.reconnects:d} {listeners.count} {listeners.messages_per_job} {listeners.repeat:d} {len(steps)} "
    job += f"0 0 {len(expected)}\n{expected}" + "".join(map(_message, [case.greeting, listeners.command, *steps]))
    return Load(servers, built("resp_load", package=_HERE), job, clients, depth, *servers.ports)


def call_load(servers: Servers, calls: Calls, clients: int = CLIENTS) -> Load:
    def as_json(step: Step) -> dict[str, object]:
        return {name.replace("_", ""): field for name, field in step._asdict().items()}

    job = {"steps": list(map(as_json, calls.steps)), "greeting": list(map(as_json, calls.greeting))}
    job |= {"watch": calls.watch and as_json(calls.watch), "watchers": calls.watchers}
    address = servers.http if " " in calls.steps[0].method else servers.grpc
    return Load(servers, _call_load(), with_values(json.dumps(job)), clients, address)


def run_untimed(servers: Servers, job: str, first: int, count: int) -> None:
    """Run jobs in the order of their numbers."""
    with resp_load(servers, Case("", "", job, ""), clients=1, depth=UNTIMED_DEPTH) as load:
        load.run(first, count)
