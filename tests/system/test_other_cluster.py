"""The commands of `redan` when an address that the cluster advertises leads to another cluster."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvservice.backup.errors import NodeError
from kvservice.backup.source import Source
from kvservice.migration.target import Target
from redan.cluster.v1 import cluster_pb2
from redan.migration.v1 import migration_pb2
from redan_client import NotAppliedError, Settings
from tests.harness.async_waiting import until
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.peer_nodes import Proxy
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.sizes import first_in_ci

pytestmark = pytest.mark.slow

AOF = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\n1\r\n"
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

    def service(self, call: Any) -> Any:
        if call.method.endswith("/Status"):
            return grpc.unary_unary_rpc_method_handler(lambda *_: self.status.SerializeToString())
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


async def test_backup_checks_the_cluster_again_after_its_connection_broke() -> None:
    with serving("ours") as own:
        source = Source(own.address, grpc.aio.insecure_channel(own.address), (), TIMEOUT_S)
        await source.refresh()
    async with source.channel:
        await until(lambda: source.channel.get_state() is not grpc.ChannelConnectivity.READY)
        with serving("theirs", own.address) as other:
            for ask in (source.begin, source.shards, lambda: source.adopt(0, b""), lambda: anext(source.log(1))):
                with pytest.raises(NodeError, match="another cluster"):
                    await ask()
    assert other.calls == []
