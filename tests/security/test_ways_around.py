"""A user limited to some keys can reach no others, however a command is wrapped, on a leader or on a follower."""

from __future__ import annotations

import shlex
from base64 import b64encode

import grpc
import pytest

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.oracle import Connection
from tests.harness.process import TIMEOUT_S
from tests.harness.waiting import until
from tests.kvservice.http.api.calling import http_of
from tests.security.doors import channel_of

READ = "\"return redis.call('GET', 'other:1')\""
LIBRARY = "#!lua name=reads\nredis.register_function('read', function() return redis.call('GET', 'other:1') end)"
AS_ANN = [("authorization", "Basic " + b64encode(b"ann:word").decode())]


def say(connection, text):
    return connection.send([[word.encode() for word in shlex.split(line)] for line in text.split(";")])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), 2, "--election-timeout-ms", "2000") as cluster:
        with cluster.leader().client() as client:
            client.set("other:1", "hidden")
            client.rpush("own:list", 1)
            client.function_load(LIBRARY)
        yield cluster


@pytest.fixture(params=["leader", "follower"])
def node(cluster, request):
    return cluster.leader() if request.param == "leader" else cluster.followers()[0]


@pytest.fixture
def admin(node):
    with node.connect() as peer:
        admin = Connection(peer)
        assert say(admin, "ACL SETUSER ann reset on >word ~own:* +@all -@admin") == [b"+OK\r\n"]
        yield admin


@pytest.fixture
def ann_socket(node, admin):
    with node.connect() as peer:
        yield peer


@pytest.fixture
def ann(ann_socket):
    ann = Connection(ann_socket)
    assert say(ann, "AUTH ann word") == [b"+OK\r\n"]
    return ann


@pytest.fixture
def stub(node, admin):
    with channel_of(node.addresses["grpc"]) as channel:
        yield kv_pb2_grpc.KVServiceStub(channel)


@pytest.mark.parametrize("around", ["{}", "MULTI;{};EXEC", "MULTI;CLIENT ID;{};EXEC", "MULTI;SELECT 0;{};EXEC"])
@pytest.mark.parametrize(
    "command", [f"EVAL {READ} 0", f"EVAL_RO {READ} 1 own:1", "FCALL read 0", "SORT own:list GET other:*"]
)
def test_scripts_sort_and_transactions_cannot_bypass_acl_key_patterns(admin, ann, around, command):
    assert b"hidden" in say(admin, around.format(command))[-1]
    replies = b"".join(say(ann, around.format(command)))
    assert b"hidden" not in replies
    assert b"ACL" in replies


@pytest.mark.parametrize("command", [f"EVAL {READ} 0", "SORT own:list GET other:*"])
def test_command_with_request_id_cannot_bypass_acl_key_patterns(stub, node, command):
    request = kv_pb2.ExecuteRequest(args=map(str.encode, shlex.split(command)), request_id=node.name + command[:4])
    with pytest.raises(grpc.RpcError, match="ACL"):
        stub.Execute(request, TIMEOUT_S, AS_ANN)


@pytest.mark.parametrize("command", ["GET own:1", "CLIENT ID"])
def test_exec_reports_noperm_when_permission_is_revoked_after_queueing(admin, ann, command):
    assert say(ann, f"MULTI;{command}")[-1] == b"+QUEUED\r\n"
    say(admin, "ACL SETUSER ann -get -client")
    assert b"NOPERM" in say(ann, "EXEC")[0]


@pytest.mark.parametrize(("change", "told"), [("SETUSER ann resetkeys", b"-NOPERM"), ("DELUSER ann", b"")])
def test_blocked_client_pops_nothing_after_losing_permission(admin, ann, ann_socket, change, told):
    ann_socket.sendall(b"BLPOP own:queue 0\r\n")
    until(lambda: b"blocked_clients:1" in say(admin, "INFO clients")[0])
    say(admin, f"ACL {change}")
    ann_socket.settimeout(20)
    assert ann_socket.recv(7) == told
    assert say(admin, "RPUSH own:queue job;BLPOP own:queue 20")[-1].endswith(b"job\r\n")


def test_lease_rpcs_are_denied_when_lease_has_keys_that_user_may_not_access(stub):
    def calls_about(key):
        lease = stub.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl={"seconds": 600}), TIMEOUT_S).lease_id
        stub.Set(kv_pb2.SetRequest(key=key, value=b"v", lease_id=lease), TIMEOUT_S)
        return [
            (stub.LeaseGet, kv_pb2.LeaseGetRequest(lease_id=lease, with_attached=True)),
            (stub.LeaseKeepAlive, kv_pb2.LeaseKeepAliveRequest(lease_id=lease)),
            (stub.LeaseRevoke, kv_pb2.LeaseRevokeRequest(lease_id=lease)),
        ]

    for key, code in ((b"own:leased", grpc.StatusCode.OK), (b"other:leased", grpc.StatusCode.PERMISSION_DENIED)):
        assert [call.future(request, TIMEOUT_S, AS_ANN).code() for call, request in calls_about(key)] == [code] * 3


@pytest.mark.slow
def test_grpc_and_http_require_select_permission_for_databases_other_than_0(admin, node, stub):
    def first(stream):
        try:
            return next(stream)
        finally:
            stream.cancel()

    def calls_in(db):
        key = {"key": b"own:db", "database": db}
        batch = kv_pb2.PipelineRequest(database=db, commands=[{"args": [b"INCR", b"own:batches"]}])
        lease = stub.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl={"seconds": 600}), TIMEOUT_S).lease_id
        stub.Set(kv_pb2.SetRequest(**key, value=b"v", lease_id=lease), TIMEOUT_S)
        return [
            lambda: stub.Get(kv_pb2.GetRequest(**key), TIMEOUT_S, AS_ANN),
            lambda: stub.Get(kv_pb2.GetRequest(**key, versioning=1), TIMEOUT_S, AS_ANN),
            lambda: stub.Scan(kv_pb2.ScanRequest(database=db), TIMEOUT_S, AS_ANN),
            lambda: first(stub.ScanStream(kv_pb2.ScanStreamRequest(database=db), TIMEOUT_S, AS_ANN)),
            lambda: first(stub.Watch(kv_pb2.WatchRequest(**key), TIMEOUT_S, AS_ANN)),
            lambda: first(stub.Pipeline(iter([batch]), TIMEOUT_S, AS_ANN)),
            lambda: stub.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease), TIMEOUT_S, AS_ANN),
            lambda: stub.Set(kv_pb2.SetRequest(**key, value=b"w"), TIMEOUT_S, AS_ANN),
        ]

    say(admin, "DEL own:batches;ACL SETUSER ann -select +select|1")
    for call in calls_in(2):
        with pytest.raises(grpc.RpcError, match="'select' command") as refused:
            call()
        assert refused.value.code() == grpc.StatusCode.PERMISSION_DENIED
    # The refused batch has not run in the database that the stream had selected before.
    assert say(admin, "EXISTS own:batches") == [b":0\r\n"]
    for db in (0, 1):
        for call in calls_in(db):
            call()
    with http_of(node) as http:
        http.auth = ("ann", "word")
        for db, status in enumerate((200, 200, 403)):
            answers = [http.get(f"/v1/{path}db={db}") for path in ("key?key=own:db&", "keys?", "count?", "survey?")]
            answers.append(http.post("/v1/command", json={"command": ["GET", "own:db"], "db": db}))
            assert {answer.status_code for answer in answers} == {status}

    watch = stub.Watch(kv_pb2.WatchRequest(key=b"own:db", database=1), TIMEOUT_S, AS_ANN)
    next(watch)
    say(admin, "ACL SETUSER ann -select")
    with pytest.raises(grpc.RpcError, match="'select' command"):
        list(watch)
