"""With shards, an ordered session keeps a prefix for each slot, and sends nothing on after a failure."""

from __future__ import annotations

import pytest

from kvservice.errors import Busy, Loading
from kvservice.protocol.reply import OK, ErrorReply
from tests.kvservice.shards.test_relay import Client, Cluster


def ordered_client(cluster: Cluster) -> Client:
    client = cluster.client()
    client.session.is_ordered = True
    return client


def reasons(client: Client) -> list[str]:
    return [each.cause.reason if isinstance(each, ErrorReply) else "" for each in client.session.taken()]


def test_owner_runs_nothing_of_an_ordered_request_behind_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    admitter = cluster.by_number[1].replica.admitter
    monkeypatch.setattr(admitter.shortcuts, "are_open", lambda: False)
    monkeypatch.setattr(admitter, "refusal_of", lambda _session, _spec, args: Busy() if b"new" in args else None)
    client = ordered_client(cluster)
    client.send("SET b new", "GETSET b done")
    cluster.run(0.5)
    assert reasons(client) == ["BUSY", "EARLIER_COMMAND_FAILED"]
    assert cluster.client()("GET b") == [None]


def test_ordered_command_is_not_relayed_again_behind_a_failure() -> None:
    cluster = Cluster()
    first, second = (node.replica.status for node in cluster.by_number[1:])
    first.refusal, second.refusal = Busy(), Loading()
    client = ordered_client(cluster)
    client.send("SET b new", "SET c done")
    cluster.settle()
    first.refusal = second.refusal = None
    cluster.run(0.5)
    assert reasons(client) == ["BUSY", "LOADING"]
    assert cluster.client()("GET c") == [None]


def test_ordered_session_does_not_notice_that_its_slots_move() -> None:
    cluster = Cluster()
    client = ordered_client(cluster)
    cluster.plan(a=1, b=2, c=0)
    for number in range(200):
        client.send(*[f"RPUSH {key} {number}" for key in "abc"], "SET d 1")
        cluster.step(0.02)
    cluster.run(1)
    assert cluster.home.table.plan.is_done
    assert client() == [reply for length in range(1, 201) for reply in (length, length, length, OK)]
