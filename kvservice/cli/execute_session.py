"""Sends the commands of `redan ctl exec`, and prints their replies.

gRPC calls share no state, so the selected database and the commands of an open MULTI are kept here.

Guarantees: a command goes to an endpoint and not to the leader, so INFO describes a node that was named. It is sent
to another endpoint only if it was certainly not applied.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from math import isfinite
from time import monotonic
from typing import Any

import grpc

from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection
from kvservice.cli.keys import print_raw
from kvservice.cli.typed import words_of
from kvservice.cluster.client import ClusterClient, explained
from kvservice.errors import RequestError
from kvservice.protocol.encoding import format_double
from kvservice.protocol.reply import OK, QUEUED, ErrorReply, MapReply, Reply, SetReply, Status, Verbatim
from kvservice.protocol.reply_text import printed_whole
from kvservice.settings.durations import format_duration
from redan.kv.v1 import kv_pb2
from redan_client.errors import NotAppliedError, OutcomeUnknownError, error_of_failure
from redan_client.policy import is_node_at_fault


class ExecuteSession:
    """What a Redis connection would remember between commands."""

    def __init__(self, connection: Connection, database: int, output: str, timeout_seconds: float) -> None:
        self._client = ClusterClient(
            connection.endpoints, open_channel=connection.channel, metadata=connection.metadata
        )
        self._endpoint = self._client.best_endpoint("Execute")
        self._database = database
        self._output = output
        self._timeout_seconds = timeout_seconds
        self.queued: list[kv_pb2.Command] | None = None
        """The commands since MULTI; None outside a transaction."""

    @property
    def prompt(self) -> str:
        """The prompt, as redis-cli has it."""
        database = f"[{self._database}]" if self._database else ""
        return f"{self._endpoint}{database}{'' if self.queued is None else '(TX)'}> "

    def run_line(self, line: bytes) -> bool:
        """Run a line with the quoting of redis-cli, and return whether it succeeded."""
        try:
            args = words_of(line)
        except ValueError as error:
            complain(error)
            return False
        return not args or self.run(args)

    def run(self, args: list[bytes]) -> bool:
        """Run a command and print its reply. Return whether it succeeded, and for EXEC whether all commands did."""
        if args[0].upper() == b"AUTH":
            complain("to log in, start this command with --password-file FILE, and --user NAME if needed")
            return False
        started_s = monotonic()
        try:
            reply = self._reply_to(args)
        except grpc.RpcError as failure:
            self._report(failure)
            # The node gives up shortly before the deadline.
            if monotonic() - started_s > 0.8 * self._timeout_seconds:
                complain(f"--timeout is {format_duration(self._timeout_seconds)}; a blocking command may need more")
            return False
        if self._output == "json":
            print(json.dumps(_as_json(reply)), flush=True)
        elif self._output == "raw":
            print_raw([text] for text in _as_bytes(reply))
        else:
            print(printed_whole(reply), flush=True)
        return not (isinstance(reply, list) and any(isinstance(each, ErrorReply) for each in reply))

    def _reply_to(self, args: list[bytes]) -> Reply:
        queued = self.queued
        match args[0].upper(), *args[1:]:
            case [b"MULTI"] if queued is None:
                self.queued = []
                return OK
            case [b"DISCARD"] if queued is not None:
                self.queued = None
                return OK
            case [b"EXEC"] if queued is not None:
                self.queued = None
                request = kv_pb2.TxnRequest(database=self._database, success=queued)
                return [*map(_reply_of, self._call("Txn", request).values)] if queued else []
            case _ if queued is not None:
                queued.append(kv_pb2.Command(args=args))
                return QUEUED
            case [b"SELECT", number] if number.isdigit() and len(number) < 10:
                # The node refuses a database that does not exist, or that this user may not select.
                self._call("Execute", kv_pb2.ExecuteRequest(database=int(number), args=[b"PING"]))
                self._database = int(number)
                return OK
        return _reply_of(self._call("Execute", kv_pb2.ExecuteRequest(database=self._database, args=args)).value)

    def _call(self, method: str, request: Any) -> Any:
        deadline = monotonic() + self._timeout_seconds
        refused: set[str] = set()
        while True:
            try:
                return self._client.ask(self._endpoint, method, request, deadline - monotonic())
            except grpc.RpcError as failure:
                error = error_of_failure(failure)
                if not (isinstance(error, NotAppliedError) and error.reason and is_node_at_fault(error)):
                    raise
                refused.add(self._endpoint)
                self._client.avoid(self._endpoint)
                self._endpoint = self._client.best_endpoint(method)
                if self._endpoint in refused or monotonic() >= deadline:
                    raise

    def _report(self, failure: grpc.RpcError) -> None:
        error = error_of_failure(failure)
        if error.reason:
            # The node names the fields of the request, which this user has never seen.
            text = str(error).removeprefix("args: ").removesuffix("; set the field database")
            if found := re.match(r"success\[(\d+)\]\S*:", text):
                text = f"nothing was run, because of command {int(found[1]) + 1}:{text[found.end() :]}"
            complain(f"{error.metadata.get('prefix', 'ERR')} {text}")
            return
        doubt = "; a write may or may not have been applied" if isinstance(error, OutcomeUnknownError) else ""
        complain(f"{explained(self._endpoint, failure)[0]}{doubt}")
        self._endpoint = self._client.best_endpoint("Execute")


class _CommandError(RequestError):
    """The error of one command of a transaction. Its text begins with its prefix."""

    @property
    def line(self) -> str:
        return self.text


def _reply_of(value: kv_pb2.Value) -> Reply:
    match kind := value.WhichOneof("kind"):
        case None | "null":
            return None
        case "status":
            return Status(value.status.encode())
        case "verbatim":
            return Verbatim(value.verbatim.text)
        case "error":
            return ErrorReply(_CommandError(f"{value.error.prefix} {value.error.message}"))
        case "array":
            return [*map(_reply_of, value.array.values)]
        case "set":
            return SetReply(map(_reply_of, value.set.values))
        case "map":
            return MapReply(_reply_of(part) for entry in value.map.entries for part in (entry.key, entry.value))
    scalar: Reply = getattr(value, kind)
    return scalar


def _as_bytes(reply: Reply) -> Iterator[bytes | None]:
    """Yield the lines that `redis-cli --raw` prints."""
    match reply:
        case list():
            for element in reply:
                yield from _as_bytes(element)
        case Status() | Verbatim() | ErrorReply():
            yield reply.text
        case float():
            yield format_double(reply)
        case int():
            yield b"%d" % reply
        case bytes() | None:
            yield reply


def _as_json(reply: Reply) -> object:
    """Return a reply as JSON data. A map whose keys are not all different texts becomes a list of pairs."""
    match reply:
        case MapReply():
            keys, values = [*map(_as_json, reply[::2])], map(_as_json, reply[1::2])
            pairs = [*zip(keys, values, strict=True)]
            return dict(pairs) if len({key for key in keys if isinstance(key, str)}) == len(keys) else pairs
        case list():
            return [*map(_as_json, reply)]
        case Status() | Verbatim():
            return _as_json(reply.text)
        case ErrorReply():
            return {"error": _as_json(reply.text)}
        case float() if not isfinite(reply):
            return str(reply)
        case bytes():
            try:
                return reply.decode()
            except UnicodeDecodeError:
                return {"base64": b64encode(reply).decode()}
    return reply
