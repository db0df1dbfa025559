"""The clients of a node that is removed lose their connections, so that they connect to a member."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S


def read_until_closed(connection) -> bytes:
    received = b""
    try:
        while part := connection.recv(4096):
            received += part
    except ConnectionResetError:
        pass
    return received


def test_removed_node_closes_existing_connections_and_rejects_new_ones(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 2) as cluster:
        (removed,) = cluster.followers()
        with (
            removed.connect() as idle,
            removed.connect() as blocked,
            removed.connect() as subscribed,
            grpc.insecure_channel(removed.grpc_endpoint) as watching,
            grpc.insecure_channel(removed.grpc_endpoint, [("grpc.use_local_subchannel_pool", 1)]) as channel,
        ):
            blocked.sendall(b"BLPOP jobs 0\r\n")
            subscribed.sendall(b"SUBSCRIBE news\r\n")
            assert subscribed.recv(4096).startswith(b"*3")
            changes = kv_pb2_grpc.KVServiceStub(watching).Watch(kv_pb2.WatchRequest(key=b"k"), timeout=TIMEOUT_S)
            next(changes)
            kv_pb2_grpc.KVServiceStub(channel).Get(kv_pb2.GetRequest(key=b"k"), timeout=TIMEOUT_S)
            states = []
            channel.subscribe(states.append)

            cluster.ctl("remove", removed.name)
            assert read_until_closed(idle) == read_until_closed(subscribed) == b""
            read_until_closed(blocked)
            with pytest.raises(grpc.RpcError) as ended:
                list(changes)
            assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
            if removed.has_said("listening", server="compiled"):
                cluster.until(lambda: grpc.ChannelConnectivity.IDLE in states, "the gRPC connection to end")
            channel.unsubscribe(states.append)

        for command in (b"GET k", b"SUBSCRIBE news"):
            with removed.connect() as late:
                late.sendall(command + b"\r\n")
                assert read_until_closed(late).startswith(b"-CLUSTERDOWN This node was removed")
        assert removed.client().info("replication")["role"] == "slave"
