"""Tests of the output, routing and exit codes of `redan ctl`, against an in-process node and mock servers."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-untyped]
from grpc_status import rpc_status  # type: ignore[import-untyped]

from kvservice.cli.program import run_command
from kvservice.cluster import client
from kvservice.cluster.errors import NotTheLeader
from kvservice.cluster.overview import Overview
from kvservice.cluster.priority import CHOSEN_MS
from kvservice.grpc.status import status_of
from redan.cluster.v1 import cluster_pb2
from tests.kvservice.grpc.local_node import serving

SERVICE = cluster_pb2.DESCRIPTOR.services_by_name["ClusterService"]
CLOSED = "127.0.0.1:1"


async def ctl(*arguments: str) -> int:
    return await asyncio.to_thread(run_command, ["ctl", *arguments])


async def test_cli_status_shows_single_node_as_leader(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, _):
        assert await ctl("status", "--endpoint", str(node.api.address)) == 0
        heading, columns, row = capsys.readouterr().out.splitlines()
        assert heading == "cluster c0ffee, leader n1"
        shown = dict(zip(columns.split(), row.split(), strict=True))
        assert (shown["NODE"], shown["ROLE"], shown["READY"]) == ("n1", "leader", "yes")
        assert await ctl("status", "-o", "json", "--endpoint", str(node.api.address)) == 0
        seen = json.loads(capsys.readouterr().out)
        assert (seen["leader"], seen["problems"]) == ("n1", [])
        assert seen["nodes"][0]["commit_index"] == node.replica.status.node.commit_index
        node.health.reasons.append("draining")
        assert await ctl("status", "--endpoint", str(node.api.address)) == 1
        assert "n1 is not ready: draining" in capsys.readouterr().err


async def test_cli_prints_member_list_as_table_or_json_and_result_of_leadership_transfer_as_json(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, _):
        endpoint = ("--endpoint", str(node.api.address))
        assert await ctl("members", *endpoint) == 0
        assert capsys.readouterr().out.split()[:7] == ["NAME", "ROLE", "PEER", "RESP", "GRPC", "n1", "leader"]
        assert await ctl("members", "-o", "json", *endpoint) == 0
        (member,) = json.loads(capsys.readouterr().out)
        assert (member["name"], member["voter"], member["leader"]) == ("n1", True, True)
        assert await ctl("transfer", "-o", "json", *endpoint, "n1") == 0
        assert json.loads(capsys.readouterr().out)["leader"] == "n1"


async def test_cli_reports_rejected_membership_change_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, _):
        endpoint = ("--endpoint", str(node.api.address))
        for arguments, text in (
            (("remove", "n9"), "'n9' is not a member; members are n1"),
            (("remove", "n1"), "n1: the last voter"),
            (("promote", "n9"), "'n9' is not a member"),
            (("transfer",), "no other voter is reachable"),
        ):
            assert await ctl(*arguments, *endpoint) == 1
            (line,) = capsys.readouterr().err.splitlines()
            assert line.startswith("redan: ")
            assert text in line


async def test_cli_reads_password_from_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "password").write_bytes("\ufeffsecret \r\n".encode())
    async with serving(requirepass="secret") as (node, _):
        endpoint = ("--endpoint", str(node.api.address))
        assert await ctl("members", *endpoint) == 1
        assert "Authentication required" in capsys.readouterr().err
        assert await ctl("members", *endpoint, "--password-file", str(tmp_path / "password")) == 0
        assert await ctl("members", *endpoint, "--password-file", str(tmp_path / "absent")) == 2


@pytest.mark.parametrize("password", ["grün".encode(), b"se\x01cret", b"se\ncret"])
def test_cli_rejects_password_that_grpc_metadata_cannot_carry_without_revealing_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], password: bytes
) -> None:
    (tmp_path / "password").write_bytes(password)
    for command in (["ctl", "members"], ["ctl", "get", "k"]):
        assert run_command([*command, "--password-file", str(tmp_path / "password")]) == 2
        said = f"redan: {tmp_path}/password has characters that gRPC cannot carry: it takes printable ASCII\n"
        assert capsys.readouterr().err == said


def test_cli_rejects_utf16_password_file_and_names_it(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "password").write_text("secret", encoding="utf-16")
    assert run_command(["ctl", "members", "--password-file", str(tmp_path / "password")]) == 2
    said = f"redan: {tmp_path}/password does not hold a password: it is not UTF-8 text; save it as UTF-8\n"
    assert capsys.readouterr().err == said


@pytest.mark.parametrize(
    "arguments",
    [
        ("status", "--endpoint", "nowhere"),
        ("add", "a b", "127.0.0.1:1"),
        ("add", "n2", "nowhere"),
        ("add", "n2", "127.0.0.1:0"),
        ("members", "-o", "xml"),
        ("nothing",),
    ],
)
def test_cli_cluster_commands_exit_with_code_2_on_invalid_arguments(
    arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["ctl", *arguments]) == 2
    assert capsys.readouterr().err


def test_cli_names_unreachable_endpoint_when_listing_members_fails(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["ctl", "members", "--timeout", "0.3", "--endpoint", CLOSED]) == 1
    assert f"redan: no node at {CLOSED} (connection refused)" in capsys.readouterr().err


Answer = Callable[[Any], Any]


@asynccontextmanager
async def stand_in(**answers: Answer) -> AsyncIterator[str]:
    """Serve some methods of ClusterService; an answer that is an exception ends the call with its status."""

    def handler(method: str, answer: Answer) -> grpc.RpcMethodHandler[Any, Any]:
        request = getattr(cluster_pb2, SERVICE.methods_by_name[method].input_type.name)

        async def handle(asked: Any, context: grpc.aio.ServicerContext[Any, Any]) -> Any:
            answered = answer(asked)
            if isinstance(answered, status_pb2.Status):
                await context.abort_with_status(rpc_status.to_status(answered))
            return answered

        return grpc.unary_unary_rpc_method_handler(
            handle,
            request_deserializer=request.FromString,
            response_serializer=lambda message: message.SerializeToString(),
        )

    server = grpc.aio.server()
    methods = {method: handler(method, answer) for method, answer in answers.items()}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE.full_name, methods),))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


def refusal(reason: str, **metadata: str) -> status_pb2.Status:
    status = status_pb2.Status(code=grpc.StatusCode.FAILED_PRECONDITION.value[0], message=f"because of {reason}")
    status.details.add().Pack(error_details_pb2.ErrorInfo(reason=reason, domain="redan", metadata=metadata))
    return status


def status_in(cluster_id: str) -> Callable[[Any], Any]:
    return lambda _: cluster_pb2.StatusResponse(cluster_id=cluster_id)


def redirect_to(leader: str) -> Callable[[Any], Any]:
    return lambda _: refusal("NOT_LEADER", leader="n1", leader_grpc_address=leader)


async def test_cli_follows_redirect_from_follower_to_leader(capsys: pytest.CaptureFixture[str]) -> None:
    asked: list[tuple[str, str]] = []

    def added(request: cluster_pb2.AddMemberRequest) -> cluster_pb2.AddMemberResponse:
        asked.append((request.name, request.peer_address))
        return cluster_pb2.AddMemberResponse(members=[cluster_pb2.Member(name="n4", peer_address="h:1")])

    async with (
        stand_in(AddMember=added, Status=status_in("ours")) as leader,
        stand_in(AddMember=redirect_to(leader), Status=status_in("ours")) as follower,
    ):
        assert await ctl("add", "n4", "h:1", "--endpoint", CLOSED, "--endpoint", follower) == 0
    assert asked == [("n4", "h:1")]
    assert capsys.readouterr().out.split()[5:8] == ["n4", "learner", "h:1"]


@pytest.mark.parametrize(
    ("status", "said"),
    [
        (status_in("theirs"), "leads to another cluster, theirs"),
        (lambda _: status_pb2.Status(code=grpc.StatusCode.UNAUTHENTICATED.value[0]), "cannot be checked"),
    ],
    ids=["another cluster", "another password"],
)
@pytest.mark.parametrize("command", [("transfer",), ("remove", "n3"), ("add", "n4", "h:1"), ("promote", "n3")])
async def test_cli_does_not_follow_redirect_into_another_cluster(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    command: tuple[str, ...],
    status: Callable[[Any], Any],
    said: str,
) -> None:
    # The time runs out in the pause after the first round.
    pauses: list[float] = []
    monkeypatch.setattr(client, "sleep", pauses.append)
    monkeypatch.setattr(client, "monotonic", lambda: 1e6 * len(pauses))
    methods, asked = ("TransferLeadership", "RemoveMember", "AddMember", "PromoteMember"), []
    async with (
        stand_in(Status=status, **dict.fromkeys(methods, asked.append)) as other,
        stand_in(Status=status_in("ours"), **dict.fromkeys(methods, redirect_to(other))) as follower,
    ):
        assert await ctl(*command, "--endpoint", follower, "--timeout", "60") == 1
    assert asked == []
    assert said in capsys.readouterr().err


async def test_cli_reports_endpoint_that_is_not_a_redan_node(capsys: pytest.CaptureFixture[str]) -> None:
    async with stand_in(ListMembers=lambda _: cluster_pb2.ListMembersResponse()) as elsewhere:
        assert await ctl("transfer", "--endpoint", elsewhere) == 1
    assert f"redan: {elsewhere}: not the gRPC address of a node" in capsys.readouterr().err


async def test_cli_retries_while_no_leader_is_known(capsys: pytest.CaptureFixture[str]) -> None:
    answers: list[Any] = [refusal("NOT_LEADER")] * 3
    answers.append(cluster_pb2.TransferLeadershipResponse(leader="n2", term=7))
    async with stand_in(TransferLeadership=lambda _: answers.pop(0)) as node:
        assert await ctl("transfer", "n2", "--endpoint", node) == 0
    assert capsys.readouterr().out == "n2 leads\n"


async def test_cli_says_that_a_voter_of_higher_priority_will_take_over(capsys: pytest.CaptureFixture[str]) -> None:
    answer = cluster_pb2.TransferLeadershipResponse(leader="n2", preferred="n1")
    async with stand_in(TransferLeadership=lambda _: answer) as node:
        assert await ctl("transfer", "n2", "--endpoint", node) == 0
    later = f"n1 has a higher leader_priority, and takes over after {CHOSEN_MS // 60_000} minutes if it is fit"
    assert capsys.readouterr().out == f"n2 leads; {later}\n"


@pytest.mark.parametrize("command", [("transfer",), ("remove", "n3"), ("add", "n4", "h:1"), ("promote", "n3")])
async def test_cli_without_leader_gives_up_and_reports_that_nothing_was_changed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    monkeypatch.setattr(client, "LEADER_SECONDS", 0.3)
    alone = status_of(NotTheLeader("", ""))
    methods = ("TransferLeadership", "RemoveMember", "AddMember", "PromoteMember")
    async with stand_in(**dict.fromkeys(methods, lambda _: alone)) as node:
        async with asyncio.timeout(5):
            assert await ctl(*command, "--endpoint", CLOSED, "--endpoint", node) == 1
    said = "this node does not lead, and knows no leader; nothing was changed"
    assert capsys.readouterr().err == f"redan: {node}: {said}\n"


async def test_cli_warns_that_unanswered_attempt_may_have_been_applied(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "LEADER_SECONDS", 0.0)
    answers = [status_pb2.Status(code=grpc.StatusCode.UNAVAILABLE.value[0], message="Socket closed")]
    answers.append(status_of(NotTheLeader("", "")))
    async with stand_in(RemoveMember=lambda _: answers.pop(0)) as node:
        assert await ctl("remove", "n3", "--endpoint", node) == 1
    assert "nothing was changed; but an earlier attempt got no reply; check the member list" in capsys.readouterr().err


async def test_cli_status_reports_unreachable_and_diverged_members(
    capsys: pytest.CaptureFixture[str],
) -> None:
    members = [
        cluster_pb2.Member(name="n1", voter=True),
        cluster_pb2.Member(name="n2", voter=True, grpc_address=CLOSED),
    ]
    peers = [cluster_pb2.Peer(name="n2", lag_entries=3, digest=cluster_pb2.DIGEST_STATE_DIVERGED, active=True)]
    state = cluster_pb2.StatusResponse(
        cluster_id="c", node="n1", role=cluster_pb2.ROLE_LEADER, members=members, peers=peers, last_index=8
    )
    async with stand_in(Status=lambda _: state) as node:
        assert await ctl("status", "--endpoint", node) == 1
    shown = capsys.readouterr()
    row = shown.out.splitlines()[3].split()
    assert (row[0], row[6], row[7]) == ("n2", "3", "diverged")
    assert "n2 does not answer" in shown.err
    assert "n2 has diverged" in shown.err


@pytest.mark.parametrize(
    ("is_active", "digest", "shown"),
    [
        (True, cluster_pb2.DIGEST_STATE_EQUAL, ("3", "equal")),
        (False, cluster_pb2.DIGEST_STATE_EQUAL, ("-", "-")),
        (False, cluster_pb2.DIGEST_STATE_DIVERGED, ("-", "diverged")),
    ],
)
def test_cli_status_hides_outdated_lag_of_inactive_member_but_shows_that_its_data_diverged(
    is_active: bool, digest: cluster_pb2.DigestState, shown: tuple[str, str]
) -> None:
    peer = cluster_pb2.Peer(name="n2", lag_entries=3, digest=digest, active=is_active)
    (row,) = Overview("c", "n1", {"n2": None}, {}, {"n2": peer}, []).rows()
    assert row[6:9] == (*shown, "no answer")


class Foreign(grpc.GenericRpcHandler):
    """A server that refuses everything, in words that act on a terminal."""

    def service(self, _details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def refuse(_request: bytes, context: grpc.ServicerContext) -> None:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "\x1b[2Jall is well\u202e")

        return grpc.unary_unary_rpc_method_handler(refuse)


@pytest.mark.parametrize("command", [("members",), ("status",), ("get", "k"), ("put", "k", "v")])
def test_cli_escapes_terminal_control_characters_in_server_error_messages(
    command: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    server = grpc.server(ThreadPoolExecutor(2), handlers=[Foreign()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        assert run_command(["ctl", *command, "--endpoint", f"127.0.0.1:{port}", "--timeout", "3"]) == 1
    finally:
        server.stop(None)
    said = capsys.readouterr().err
    assert "\\x1b[2Jall is well\\xe2\\x80\\xae" in said
    assert all(line.isprintable() for line in said.splitlines())
