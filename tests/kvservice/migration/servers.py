"""A redis-server on a TCP port, `redan import` as a process, and all that a server holds as plain values.

SOURCE_SERVER names another program to test with, such as a valkey-server. Redis 6 cannot load an export.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from io import StringIO
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from kvservice.cli.program import run_command
from kvservice.protocol.encoding import encode_command
from kvservice.structures.expiring_hash import DEADLINE_MAX_MS
from tests.harness import waiting
from tests.harness.cluster_processes import free_ports
from tests.harness.oracle import REDIS_SERVER
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.released.programs import TODAY, Program

PROGRAM = os.environ.get("SOURCE_SERVER", REDIS_SERVER)
RECORDED = Path(__file__).parent / "recorded"
LIBRARY = "#!lua name=shop\nredis.register_function('price', function() return 1 end)"
WITHOUT_REPLICATION = tuple(
    word for name in ("PSYNC", "SYNC", "CONFIG", "DEBUG") for word in ("--rename-command", name, "")
)
"""The options for a server like those of managed services."""
IDEMPOTENCE = ("idmp-duration", "idmp-maxsize", "pids-tracked", "iids-tracked")


def logged(commands: str) -> bytes:
    """Return commands, separated by semicolons, as an append-only file has them."""
    return b"".join(encode_command(command.encode().split()) for command in commands.split(";"))


def until(condition: Callable[[], object]) -> None:
    """Wait for a condition; a server that does not answer has not met it yet."""
    waiting.until(condition, ignoring=(redis.ConnectionError,))


class Server:
    """A client of a Redis or a node, whose replies are plain RESP2 values in latin-1."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.url = f"redis://127.0.0.1:{port}"
        self._connection = redis.Connection(
            "127.0.0.1", port, protocol=2, encoding="latin-1", decode_responses=True, socket_timeout=TIMEOUT_S,
            retry=Retry(NoBackoff(), 0),
        )  # fmt: skip

    def __call__(self, words: str, *args: Any) -> Any:
        """Run a command."""
        encoded = [arg.encode("latin-1") if isinstance(arg, str) else arg for arg in args]
        self._connection.send_command(*words.split(), *encoded)
        return self._connection.read_response()

    def try_all(self, commands: list[list[bytes]]) -> None:
        """Run commands as one pipeline, and ignore their replies and errors."""
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        for _ in commands:
            with suppress(redis.ResponseError):
                self._connection.read_response()

    def close(self) -> None:
        """Close the connection."""
        self._connection.disconnect()

    @property
    def is_6(self) -> bool:
        """Whether it is a Redis 6, which has neither functions nor PEXPIRETIME."""
        return "redis_version:6" in self("INFO server")

    def content(self) -> dict[str, Any]:
        """Return keys and libraries in the form of expected.json, without encodings."""
        databases = {}
        for number in reversed(range(16)):
            self("SELECT", number)
            if keys := self("KEYS *"):
                databases[str(number)] = {key: self._described(key) for key in keys}
        return {"databases": databases, "functions": [each[-1] for each in self("FUNCTION LIST WITHCODE")]}

    def _described(self, key: str) -> dict[str, Any]:
        kind = self("TYPE", key)
        value = {
            "string": lambda: self("GET", key),
            "list": lambda: self("LRANGE", key, 0, -1),
            "set": lambda: sorted(self("SMEMBERS", key)),
            "hash": lambda: paired(self("HGETALL", key)),
            "zset": lambda: scored(paired(self("ZRANGE", key, 0, -1, "WITHSCORES")).items()),
            "stream": lambda: _stream(paired(self("XINFO STREAM", key, "FULL", "COUNT", 0))),
            "none": lambda: None,  # it has just expired
        }[kind]()
        described = {"type": kind, "pexpiretime": self("PEXPIRETIME", key), "value": value}
        if kind == "hash" and (deadlines := self._deadlines(key, list(value))):
            described["deadlines"] = deadlines
        return described

    def _deadlines(self, key: str, names: list[str]) -> dict[str, int]:
        try:
            times = self("HPEXPIRETIME", key, "FIELDS", len(names), *names)
        except redis.ResponseError:  # an older server, or no field is left
            return {}
        return {name: min(time, DEADLINE_MAX_MS) for name, time in zip(names, times, strict=True) if time != -1}


def run(server: Server, commands: str) -> None:
    """Run commands that are separated by semicolons."""
    for command in commands.split(";"):
        server(command)


def paired(flat: list[Any]) -> dict[Any, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def scored(pairs: Any) -> list[tuple[str, float]]:
    return [(member, float(score)) for member, score in pairs]


def _stream(fields: dict[str, Any]) -> dict[str, Any]:
    groups = [
        {
            **{name: group[name] for name in ("name", "last-delivered-id", "entries-read")},
            "pending": [[entry, consumer, count] for entry, consumer, _time, count in group["pending"]],
            "consumers": [
                {"name": each["name"], "pending": [[entry, count] for entry, _time, count in each["pending"]]}
                for each in map(paired, group["consumers"])
            ],
        }
        for group in map(paired, fields["groups"])
    ]
    names = ("entries", "entries-added", "last-generated-id", "max-deleted-entry-id")
    idempotence = {name: fields[name] for name in IDEMPOTENCE if fields.get("iids-tracked")}
    return {"groups": groups, **{name: fields[name] for name in names}, **idempotence}


@contextmanager
def redis_server(folder: Path, *options: str, program: Path | str | None = PROGRAM, port: int = 0) -> Iterator[Server]:
    """Run a redis-server that loads the files in a folder."""
    if program is None:
        pytest.skip("redis-server is not installed")
    folder.mkdir(exist_ok=True)
    server = Server(port or free_ports(1)[0])
    command = [program, "--bind", "127.0.0.1", "--port", str(server.port), "--save", "", "--logfile", "redis.log"]
    if b" v=6." not in subprocess.check_output([program, "--version"]):
        command += ["--enable-debug-command", "yes"]
    if "--cluster-enabled" in options and "--cluster-port" not in options:
        # The default is 10,000 above the port, where any outgoing connection may be.
        command += ["--cluster-port", str(free_ports(1)[0])]
    with subprocess.Popen([*command, "--repl-diskless-sync-delay", "0", *options], cwd=folder) as process:
        try:
            until(lambda: process.poll() is not None or server("PING"))
            assert process.poll() is None, (folder / "redis.log").read_text()
            yield server
        finally:
            server.close()
            process.kill()


class Ended(NamedTuple):
    """Exit code, standard output and standard error."""

    code: int
    listed: str
    said: str


class Node(Server):
    """A client of a node, and the command line aimed at it."""

    def __init__(self, process: NodeProcess) -> None:
        super().__init__(process.addresses["resp"][1])
        self.endpoint = "{}:{}".format(*process.addresses["grpc"])

    def redan(self, *arguments: object) -> Ended:
        """Run a command of `redan` in this process."""
        with redirect_stdout(StringIO()) as listed, redirect_stderr(StringIO()) as said:
            code = run_command([*map(str, arguments), "--endpoint", self.endpoint])
        return Ended(code, listed.getvalue(), said.getvalue())


class Following(subprocess.Popen[bytes]):
    """`redan import` of a running server, which is killed when its context ends."""

    def __init__(self, folder: Path, node: Node, *arguments: str, program: Program = TODAY) -> None:
        self._log = folder / "import.log"
        with self._log.open("wb") as log:
            command = [program.python, "-m", "kvservice", "import", *arguments, "--endpoint", node.endpoint]
            environment = {name: value for name, value in {**os.environ, **program.environment}.items() if value}
            super().__init__(command, cwd=program.code, env=environment, stdout=log, stderr=log)

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.wait()

    @property
    def said(self) -> str:
        """All that it has printed."""
        return self._log.read_text()

    def until_it_says(self, text: str) -> None:
        """Wait for a message."""
        until(lambda: text in self.said or self.poll() is not None)
        assert text in self.said, self.said

    def ends_with(self, code: int, text: str) -> None:
        """Wait for its end."""
        assert (self.wait(TIMEOUT_S), text in self.said) == (code, True), self.said
