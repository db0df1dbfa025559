"""A user limited to some keys can reach no others, however a command is wrapped, on a leader or on a follower."""

from __future__ import annotations

import queue
import re
import shlex
from base64 import b64encode
from contextlib import suppress

import grpc
import pytest

from kvservice.protocol.encoding import encode_command
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from redan.migration.v1 import migration_pb2, migration_pb2_grpc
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
    with ClusterProcesses(tmp_path_factory.mktemp("cluster"), 2) as cluster:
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
def test_command_with_idempotency_key_cannot_bypass_acl_key_patterns(stub, node, command):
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


def is_closed(connection):
    try:
        connection.receive()
    except ConnectionResetError:
        return True
    return False


def test_blpop_of_deleted_user_pops_nothing_even_after_earlier_acl_command(admin, ann, ann_socket):
    say(ann, "ACL WHOAMI")
    # The compiled front takes no inline commands.
    ann_socket.sendall(encode_command([b"BLPOP", b"own:queue", b"0"]))
    until(lambda: b"blocked_clients:1" in say(admin, "INFO clients")[0])
    say(admin, "ACL DELUSER ann;RPUSH own:queue job")
    assert is_closed(ann)
    assert say(admin, "BLPOP own:queue 20")[-1].endswith(b"job\r\n")


def test_a_blocked_subscriber_gets_no_message_after_it_has_lost_the_channel(admin, ann, ann_socket):
    say(admin, "ACL SETUSER ann &news")
    ann_socket.sendall(b"HELLO 3\r\nSUBSCRIBE news\r\nBLPOP own:queue 0\r\n")
    until(lambda: b"cmd=blpop" in say(admin, "CLIENT LIST")[0])
    say(admin, "ACL SETUSER ann resetchannels;PUBLISH news hidden")
    with suppress(ConnectionResetError):
        while received := ann_socket.recv(4096):
            assert b"hidden" not in received


@pytest.mark.parametrize("change", ["ACL SETUSER ann -config", "AUTH nobody word"])
def test_acl_change_inside_transaction_applies_to_later_config_get_in_that_transaction(admin, ann, change):
    say(admin, "ACL SETUSER ann +@all;ACL SETUSER nobody on >word")
    assert say(ann, f"MULTI;{change};CONFIG GET maxmemory;EXEC")[-1].startswith(b"*2\r\n+OK\r\n-NOPERM")


def test_acl_deluser_on_lagging_follower_deletes_newly_created_user(cluster):
    with cluster.leader().connect() as first, cluster.followers()[0].connect() as second:
        leader, follower = Connection(first), Connection(second)
        for number in range(50):
            say(leader, f"ACL SETUSER new{number} on")
            assert say(follower, f"ACL DELUSER new{number}") == [b":1\r\n"]
        assert say(follower, "ACL DELUSER new0") == [b":0\r\n"]


def test_client_tracking_cannot_redirect_invalidations_to_grpc_stream(admin, ann, stub):
    batches = queue.Queue()
    batches.put(kv_pb2.PipelineRequest(commands=[{"args": [b"PING"]}]))
    stream = stub.Pipeline(iter(batches.get, None), TIMEOUT_S)
    try:
        next(stream)
        [its_id] = re.findall(r"\bid=(\d+) .* fd=-1 ", say(admin, "CLIENT LIST")[0].decode())
        assert say(ann, f"CLIENT TRACKING ON REDIRECT {its_id}")[0].startswith(b"-ERR The client ID")
    finally:
        batches.put(None)
        list(stream)


def test_user_with_restricted_keys_may_not_apply_commands_imported_from_redis(node, admin):
    request = migration_pb2.ApplyCommandsRequest(importer="import", request_id="apply")
    with channel_of(node.addresses["grpc"]) as channel, pytest.raises(grpc.RpcError) as refused:
        migration_pb2_grpc.MigrationServiceStub(channel).ApplyCommands(request, TIMEOUT_S, AS_ANN)
    assert refused.value.code() == grpc.StatusCode.PERMISSION_DENIED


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
