"""The commands of `redan` when an address leads to another cluster, and the retries of an import."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from itertools import cycle
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvservice.backup.errors import NodeError
from kvservice.backup.source import Source
from kvservice.cli.connection import Connection
from kvservice.cli.execute_session import ExecuteSession
from kvservice.cluster.client import CallFailed
from kvservice.migration.target import Target
from redan.cluster.v1 import cluster_pb2
from redan.migration.v1 import migration_pb2
from redan_client import NotAppliedError, RedanError, Settings
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.peer_nodes import Proxy
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.sizes import first_in_ci

pytestmark = pytest.mark.slow

AOF = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\n1\r\n"
REPLAY = migration_pb2.ReplayRequest(commands=[{"args": [b"SET", b"imported", b"v"]}], request_id="id")
COMMANDS = [
    "import FOLDER/log.aof --flush",
    "import --release-deadlines",
    "export --rdb FOLDER/dump.rdb; import FOLDER/dump.rdb --verify",
    "backup FOLDER/backups",
    "ctl put k v",
    "ctl scan",
    "ctl exec SET k v",
    "ctl lease grant 1h",
    "ctl lock job -- true",
    "ctl members",
    "ctl shard list",
]
"""One for each way of choosing a node. tests/kvservice/cli/test_ctl.py has the commands that only the leader takes."""


class Other(grpc.GenericRpcHandler):
    """The leader of a cluster, which answers Status and records every other call."""

    def __init__(self, cluster_id: str) -> None:
        self.status = cluster_pb2.StatusResponse(
            cluster_id=cluster_id, node="n1", leader="n1", role=cluster_pb2.ROLE_LEADER
        )
        self.address = ""
        self.calls: list[str] = []
        self.handlers: dict[str, Any] = {"Status": lambda *_: self.status.SerializeToString()}

    def service(self, call: Any) -> Any:
        if handler := self.handlers.get(call.method.rpartition("/")[2]):
            return grpc.unary_unary_rpc_method_handler(handler)
        self.calls.append(call.method)
        return None


@contextmanager
def serving(cluster_id: str = "theirs", address: str = "127.0.0.1:0") -> Iterator[Other]:
    other = Other(cluster_id)
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, [other])
        other.address = f"127.0.0.1:{server.add_insecure_port(address)}"
        server.start()
        try:
            yield other
        finally:
            server.stop(None).wait()


@pytest.fixture(scope="module")
def misled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ClusterProcesses, Other]]:
    folder = tmp_path_factory.mktemp("cluster")
    with serving() as other, ClusterProcesses(folder, 2, "--advertise-grpc-addr", other.address) as cluster:
        yield cluster, other


@pytest.mark.parametrize("commands", first_in_ci(COMMANDS))
def test_command_works_through_the_follower_that_it_was_given(
    misled: tuple[ClusterProcesses, Other], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, commands: str
) -> None:
    cluster, other = misled
    other.calls.clear()
    (tmp_path / "log.aof").write_bytes(AOF)
    monkeypatch.setenv("REDANCTL_ENDPOINT", cluster.followers()[0].grpc_endpoint)
    for command in commands.split(";"):
        code, said = NodeProcess.redan(*command.replace("FOLDER", str(tmp_path)).split())
        assert (code, other.calls) == (0, []), said


@pytest.mark.nightly
def test_commands_that_need_every_shard_fail_if_its_address_leads_to_another_cluster(tmp_path: Path) -> None:
    (tmp_path / "log.aof").write_bytes(AOF)
    with serving() as other, ShardProcesses(tmp_path, 2, options=("--advertise-grpc-addr", other.address)) as cluster:
        options = ("--endpoint", cluster[0]["n1"].grpc_endpoint, "--timeout", "2")
        for command in (
            ("import", str(tmp_path / "log.aof"), "--flush"),
            ("export", "--rdb", str(tmp_path / "dump.rdb")),
            ("backup", str(tmp_path / "backups")),
            ("ctl", "watch", cluster.key_on(1)),
        ):
            code, said = NodeProcess.redan(*command, *options)
            assert (code, other.calls) == (1, []), said


class Balancer(Proxy):
    """Leads each connection to the next of some nodes."""

    def __init__(self, nodes: list[NodeProcess]) -> None:
        super().__init__(nodes[0].grpc_endpoint)
        self._addresses = cycle(node.addresses["grpc"] for node in nodes)

    async def _connect(self, connected: socket.socket) -> None:
        self.host, self._port = next(self._addresses)
        await super()._connect(connected)


async def test_backup_and_export_accept_an_address_that_balances_between_shards(tmp_path: Path) -> None:
    with ShardProcesses(tmp_path, 2) as cluster:
        async with Balancer(cluster.nodes()) as balancer:
            for command in (("backup", str(tmp_path / "backups")), ("export", "--rdb", str(tmp_path / "dump.rdb"))):
                code, said = await asyncio.to_thread(NodeProcess.redan, *command, "--endpoint", balancer.address)
                assert code == 0, said


def test_import_checks_its_own_connection_to_a_shard_that_another_node_has_named() -> None:
    # The first pause is beyond the timeout, so the call has one attempt.
    settings = Settings(TIMEOUT_S, TIMEOUT_S, first_pause=1e12, longest_pause=1e12)
    with (
        serving() as other,
        Target([other.address], "shard 1", settings=settings) as target,
        pytest.raises(NotAppliedError, match="leads to another cluster, theirs"),
    ):
        target.call("GetImport", migration_pb2.GetImportRequest())
    assert other.calls == []


class Reused(Proxy):
    """An address that passes from one node to another."""

    def pass_to(self, node: NodeProcess) -> None:
        self.host, self._port = node.addresses["grpc"]
        self.cut()


async def test_no_command_writes_to_another_cluster_that_has_taken_over_its_endpoint(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder = tmp_path_factory.mktemp
    with NodeProcess(folder("own")) as own, NodeProcess(folder("other")) as other, other.client() as stranger:
        async with Reused("{}:{}".format(*own.addresses["grpc"])) as address:
            connection, loop = Connection((address.address,)), asyncio.get_running_loop()

            async def reuse() -> None:
                address.pass_to(other)

            def run() -> None:
                session = ExecuteSession(connection, 0, "raw", TIMEOUT_S)
                members = connection.cluster_client(TIMEOUT_S)
                with connection.client(TIMEOUT_S) as keys, Target(connection.endpoints) as target:
                    assert session.run([b"SET", b"k", b"v"])
                    members.call("ListMembers", cluster_pb2.ListMembersRequest())
                    keys.set("k", "v")
                    target.call("GetImport", migration_pb2.GetImportRequest())
                    asyncio.run_coroutine_threadsafe(reuse(), loop).result()
                    own.kill()
                    keys._settings = target._settings = Settings(timeout=1)
                    assert not session.run([b"SET", b"exec", b"v"])
                    with pytest.raises(CallFailed, match="does not belong to the cluster"):
                        members.call_long("TakeSnapshot", cluster_pb2.TakeSnapshotRequest())
                    with pytest.raises(RedanError):
                        keys.set("put", "v")
                    with pytest.raises(RedanError):
                        target.call("Replay", copy(REPLAY))

            await asyncio.to_thread(run)
        assert stranger.keys() == []


async def test_backup_names_its_cluster_in_each_call(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        endpoint = "{}:{}".format(*node.addresses["grpc"])
        source = Source(endpoint, grpc.aio.insecure_channel(endpoint), (), TIMEOUT_S)
        async with source.channel:
            await source.refresh()
            # As if gRPC had reconnected unnoticed.
            source.status.cluster_id = "the first"
            for ask in (source.begin, source.shards, lambda: source.adopt(0, b""), lambda: anext(source.log(1))):
                with pytest.raises(NodeError, match="another cluster"):
                    await ask()


async def test_ctl_exec_goes_on_at_an_address_that_balances_between_shards(tmp_path: Path) -> None:
    with ShardProcesses(tmp_path, 2) as cluster:
        async with Balancer(cluster.nodes()) as balancer:
            session = ExecuteSession(Connection((balancer.address,)), 0, "raw", TIMEOUT_S)
            for _ in range(4):
                assert await asyncio.to_thread(session.run, [b"INCR", b"n"])


def test_import_retries_with_an_age() -> None:
    attempts: list[migration_pb2.ReplayRequest] = []

    def lose_first_reply(request: bytes, context: grpc.ServicerContext) -> bytes:
        attempts.append(migration_pb2.ReplayRequest.FromString(request))
        if len(attempts) == 1:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the connection broke")
        return b""

    with serving() as node, Target([node.address]) as target:
        node.status.header.feature_level = 8
        node.handlers["Replay"] = lose_first_reply
        target.call("Replay", copy(REPLAY))
    assert [each.HasField("request_age") for each in attempts] == [False, True]
