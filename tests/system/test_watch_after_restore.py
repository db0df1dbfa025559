"""A watch cannot resume on a cluster that has lost a part of the log from which its position comes."""

import shutil

import grpc
import pytest

from redan.cluster.v1 import cluster_pb2, cluster_pb2_grpc
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.backups import back_up, endpoint_of, redan, restored
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, free_ports
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import until
from tests.system import test_shard_copies as shard_copies

KEY = b"watched"


def write(node, count, key=KEY):
    """Set a key in ``count`` log entries, and return the last header."""
    with grpc.insecure_channel(endpoint_of(node)) as channel:
        send = kv_pb2_grpc.KVServiceStub(channel).Set
        return [send(kv_pb2.SetRequest(key=key, value=b"%d" % at), TIMEOUT_S).header for at in range(count)][-1]


def watch(node, index=None, key=KEY):
    """Return the index of the position at which a watch begins, or else the details of its error."""
    start = None if index is None else kv_pb2.WatchPosition(index=index)
    with grpc.insecure_channel(endpoint_of(node)) as channel:
        try:
            return next(kv_pb2_grpc.KVServiceStub(channel).Watch(kv_pb2.WatchRequest(key=key, start=start))).next.index
        except grpc.RpcError as error:
            return dict(error.trailing_metadata())["grpc-status-details-bin"]


def lose_writes(node, key=KEY):
    """Return a position after writes that no copy has."""
    watch(node, key=key)
    write(node, 50, key)
    return watch(node, key=key)


def assert_compacted(node, saved, key=KEY):
    """Check a saved position before the node's log has reached its index, and after it has passed it."""
    own = watch(node, key=key)
    assert b"COMPACTED" in watch(node, saved, key)
    write(node, 100, key)
    assert b"COMPACTED" in watch(node, saved, key)
    assert watch(node, own, key) == own


def test_position_from_before_a_restore_is_compacted_also_at_the_second_restore(tmp_path):
    with NodeProcess(tmp_path) as node:
        write(node, 1)
        back_up(tmp_path / "target", node)
        saved = lose_writes(node)
    for name in ("first", "second"):
        with restored(tmp_path / "target", tmp_path / name) as node:
            assert_compacted(node, saved)
            saved = watch(node) - 50


def test_indexes_in_the_headers_of_a_restored_cluster_begin_a_watch_and_name_a_restore_point(tmp_path):
    with NodeProcess(tmp_path) as node:
        write(node, 1)
        back_up(tmp_path / "target", node)
    with restored(tmp_path / "target", tmp_path / "new") as node:
        back_up(tmp_path / "later", node)
        watch(node)
        index = write(node, 3).index
        with grpc.insecure_channel(endpoint_of(node)) as channel:
            status = cluster_pb2_grpc.ClusterServiceStub(channel).Status(cluster_pb2.StatusRequest(), TIMEOUT_S)
        assert status.header.index >= index
        write(node, 1)
        with grpc.insecure_channel(endpoint_of(node)) as channel:
            request = kv_pb2.WatchRequest(key=KEY, start=kv_pb2.WatchPosition(index=index + 1))
            changes = (change for it in kv_pb2_grpc.KVServiceStub(channel).Watch(request) for change in it.changes)
            change = next(changes)
        assert (change.value, change.index > index) == (b"0", True)
        back_up(tmp_path / "later", node)
    with restored(tmp_path / "later", tmp_path / "last", "--to-index", index) as node:
        assert node.client().get(KEY) == b"2"


def test_position_from_before_a_recovery_is_compacted_on_every_member(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        first = cluster["n1"]
        write(first, 1)
        first.kill()
        shutil.copytree(first.data_dir, tmp_path / "copy")
        saved = lose_writes(first.start())
        first.kill()
        shutil.rmtree(first.data_dir)
        (tmp_path / "copy").rename(first.data_dir)
        redan("recover", first.data_dir, "--name", "n1", "--yes")
        first.start()
        with ClusterNode("n2", tmp_path / "n2", free_ports(1)[0], "--join", first.peer_address) as second:
            assert_compacted(second, saved)
            assert_compacted(first, saved)
            own = watch(first)
            assert watch(second, own) == own


@pytest.mark.slow
def test_position_from_before_a_restore_of_all_shards_is_compacted(tmp_path):
    with ShardProcesses(tmp_path / "old", 2) as cluster:
        keys = [cluster.key_on(number, "watched").encode() for number in range(2)]
        shard_copies.back_up(tmp_path / "target", cluster.nodes()[0])
        saved = [*map(lose_writes, cluster.nodes(), keys)]
    with shard_copies.restored_cluster(tmp_path / "target", tmp_path / "new") as nodes:
        for node, index, key in zip(nodes, saved, keys, strict=True):
            until(lambda node=node, key=key: isinstance(watch(node, key=key), int), "the shard to serve")
            assert_compacted(node, index, key)
