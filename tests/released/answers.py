"""The questions that a release's ``expected.json`` asks of its data, and the check of a node's answers.

Guarantees: questions are asked in their order on one connection, and a failure lists every answer that differs.
Leaves to the caller: a node that holds the data of the archive.
"""

from __future__ import annotations

import hashlib
import json
import time
from pathlib import Path
from typing import Any, Final

import grpc
import hiredis
from google.protobuf import json_format

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.backups import endpoint_of
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S, NodeProcess

# The node sets these fields of a gRPC response anew for each call.
CHANGING_FIELDS: Final = ("header", "remaining")
# A lease that ends this soon may end while the questions are asked.
LEASE_MARGIN_MS: Final = 600_000


def questions(archive: Path) -> list[list[Any]]:
    """Return `[question, answer]` for an archive, in order; none for a release that has no questions."""
    answers = json.loads((archive.parent / "expected.json").read_text()).get("answers")
    return answers["all"] + answers[archive.name.partition(".")[0]] if answers else []


def check_answers(node: NodeProcess, archive: Path, *, consume: bool) -> None:
    """Assert that a node answers as the release did.

    XREADGROUP is the only question that changes later answers. It is asked with ``consume``, so in the last check.
    """
    asked = [
        (question, expected)
        for question, expected, *lease_end_ms in questions(archive)
        if all(end_ms > time.time() * 1000 + LEASE_MARGIN_MS for end_ms in lease_end_ms)
        and (consume or question[0] != "XREADGROUP")
    ]
    assert asked
    wrong = []
    with node.connect() as socket, grpc.insecure_channel(endpoint_of(node)) as channel:
        connection = Connection(socket)
        for question, expected in asked:
            answer = call(channel, *question[1:]) if question[0] == "gRPC" else command(connection, question)
            if isinstance(expected, str) and expected.startswith("sha256:"):
                answer = "sha256:" + hashlib.sha256(json.dumps(answer).encode()).hexdigest()
            if answer != expected:
                wrong.append(f"{question}: {answer!r} instead of {expected!r}")
    assert not wrong, "\n".join(wrong)


def command(connection: Connection, words: list[Any]) -> Any:
    """Run a command; return its reply without what is up to the node: order in sets and hashes, idle times."""
    reader = hiredis.Reader(encoding="latin-1")
    reader.feed(connection.send([[str(word).encode("latin-1") for word in words]])[0])
    reply = reader.gets()
    if isinstance(reply, hiredis.ReplyError):
        return {"error": str(reply).split()[0]}
    match words[0]:
        case "SMEMBERS":
            return sorted(reply)
        case "HGETALL":
            return sorted(map(list, zip(reply[::2], reply[1::2], strict=True)))
        case "XPENDING":
            return [[entry_id, consumer, deliveries] for entry_id, consumer, _idle_ms, deliveries in reply]
    return reply


def call(channel: grpc.Channel, method: str, request: dict[str, Any]) -> dict[str, Any]:
    """Call a method of KVService; requests and responses are in the JSON form of protobuf."""
    message = json_format.ParseDict(request, getattr(kv_pb2, f"{method}Request")())
    response = getattr(kv_pb2_grpc.KVServiceStub(channel), method)(message, timeout=TIMEOUT_S)
    fields = json_format.MessageToDict(response, preserving_proto_field_name=True)
    return {name: value for name, value in fields.items() if name not in CHANGING_FIELDS}
