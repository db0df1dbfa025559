"""Every long-lived call ends when its user loses access, even if the change was made on another node or shard."""

from __future__ import annotations

import os
import queue
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import grpc
import pytest

from kvservice.http.api.routes import ROUTES
from kvservice.node.commands.registry import TABLE
from redan.backup.v1 import backup_pb2
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.oracle import Connection
from tests.harness.shard_processes import ShardProcesses
from tests.harness.waiting import TIMEOUT_S, until
from tests.kvservice.grpc.every_call import METHODS, RIGHT
from tests.kvservice.grpc.test_users import basic
from tests.kvservice.http.api.calling import command, http_of

pytestmark = pytest.mark.slow

EVE = basic("eve")
CHANGES = {
    "deleted": "ACL DELUSER eve",
    "disabled": "ACL SETUSER eve off",
    "restricted": "ACL SETUSER eve -@all resetkeys resetchannels",
    "killed": "CLIENT KILL USER eve",
}
WAITING = [name for name, method in METHODS.items() if "wait" in method.input_type.fields_by_name]
STREAMS = [name for name, method in METHODS.items() if method.server_streaming]
BLOCKING = [
    "BLPOP list 0", "BRPOP list 0", "BLMOVE list other LEFT LEFT 0", "BRPOPLPUSH list other 0", "BLMPOP 0 1 list LEFT",
    "BZPOPMIN zset 0", "BZPOPMAX zset 0", "BZMPOP 0 1 zset MIN", "XREAD BLOCK 0 STREAMS stream $",
    "XREADGROUP GROUP group eve BLOCK 0 STREAMS stream >",
]  # fmt: skip
FEEDS = ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news", "MONITOR"]
DATA_BYTES = 16_000_000
"""More than the buffers of a client that does not read, so that a scan or a copy of the data stays open."""
ENDED = {grpc.StatusCode[name] for name in ("UNAUTHENTICATED", "PERMISSION_DENIED", "ABORTED", "UNAVAILABLE")}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The first node serves gRPC with the compiled server, and the second with grpc.aio."""
    cluster = ClusterProcesses(tmp_path_factory.mktemp("cluster"), 2)
    cluster["n2"].environment["REDAN_GRPC_FRONT"] = "no"
    with cluster:
        with cluster.leader().client() as client:
            client.xgroup_create("stream", "group", mkstream=True)
        write_data(cluster.leader())
        yield cluster


def write_data(node):
    with node.client() as client:
        for number in range(40):
            client.mset({f"key{number}.{part}": os.urandom(DATA_BYTES // 4000) for part in range(100)})


def run(node, line):
    with node.connect() as peer:
        [reply] = Connection(peer).send([line.encode().split()])
    assert not reply.startswith(b"-"), reply
    return reply


def add_eve(node):
    run(node, "ACL SETUSER eve reset on >pw ~* &* +@all")


def lock_out(change, node, other):
    run(node if change == "killed" else other, CHANGES[change])


def wait_for_blocked(node, count):
    until(lambda: b"blocked_clients:%d\r" % count in run(node, "INFO clients"))


def channel_of(node):
    return grpc.insecure_channel(
        node.grpc_endpoint, [("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0)]
    )


def waiting_request(name, stub):
    request = type(RIGHT[name])(wait={"seconds": 600})
    request.MergeFrom(RIGHT[name])
    if name == "Lock":
        holder, request.lease_id = (
            stub.LeaseGrant(kv_pb2.LeaseGrantRequest(ttl={"seconds": 600})).lease_id for _ in "12"
        )
        stub.Lock(kv_pb2.LockRequest(name=request.name, lease_id=holder))
    return request


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("number", [0, 1], ids=["compiled", "grpc.aio"])
def test_open_grpc_calls_end_when_their_user_loses_access(cluster, number, change):
    node, other = cluster.running()[number], cluster.running()[1 - number]
    add_eve(other)
    with channel_of(node) as channel, ExitStack() as stack:
        stub, batches = kv_pb2_grpc.KVServiceStub(channel), queue.Queue()
        stack.callback(batches.put, None)
        requests = {name: waiting_request(name, stub) for name in WAITING}
        requests["Execute"] = kv_pb2.ExecuteRequest(args=[b"BLPOP", b"list", b"0"])
        calls = {name: getattr(stub, name).future(request, TIMEOUT_S, EVE) for name, request in requests.items()}
        wait_for_blocked(node, len(calls))
        # A snapshot of an earlier test has replaced the log.
        first_index = stub.Get(RIGHT["Get"]).header.index + 1
        write_data(node)
        long_reads = {
            "ReadLog": backup_pb2.ReadLogRequest(first_index=first_index),
            "ScanStream": kv_pb2.ScanStreamRequest(with_values=True, page_size=10),
        }
        for name in sorted(STREAMS):
            request = long_reads.get(name, RIGHT[name])
            messages = iter([request.SerializeToString()])
            if METHODS[name].client_streaming:
                batches.put(next(messages))
                messages = iter(batches.get, None)
            path = f"/{METHODS[name].containing_service.full_name}/{name}"
            calls[name] = stack.enter_context(channel_of(node)).stream_stream(path)(messages, TIMEOUT_S, EVE)
            next(calls[name])

        lock_out(change, node, other)
        if change == "restricted":
            batches.put(RIGHT["Pipeline"].SerializeToString())
            assert b"NOPERM" in next(calls.pop("Pipeline"))
        for name, call in calls.items():
            if name in STREAMS:
                with suppress(grpc.RpcError):
                    list(call)
            assert call.code() in ENDED, name
        until(lambda: not stub.LockGet(kv_pb2.LockGetRequest(name=b"lock")).waiting)
    wait_for_blocked(node, 0)


@pytest.mark.parametrize("change", CHANGES)
def test_open_http_requests_fail_when_their_user_loses_access(cluster, change):
    node, other = cluster.running()
    add_eve(other)
    with http_of(node) as http, ThreadPoolExecutor() as threads, ExitStack() as stack:
        unfinished = []
        for route in ROUTES:
            peer = stack.enter_context(node.connect("admin"))
            query = "?key=k" if route.path in ("/v1/key", "/v1/expiry") else ""
            peer.sendall(
                f"{route.method} {route.path}{query} HTTP/1.1\r\nhost: localhost\r\nauthorization: {EVE[0][1]}\r\n"
                "content-type: application/json\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n".encode()
            )
            assert peer.recv(4096).startswith(b"HTTP/1.1 100"), route.path
            unfinished.append((route.path, peer))
        blocked = threads.submit(command, http, "BLPOP", "list", "15", auth=("eve", "pw"))
        wait_for_blocked(node, 1)

        lock_out(change, node, other)
        assert blocked.result().json()["error"]["code"] == ("NOPERM" if change == "restricted" else "UNKNOWN")
        for _path, peer in unfinished:
            peer.sendall(b"{}")
        served = [path for path, peer in unfinished if peer.recv(4096).startswith(b"HTTP/1.1 2")]
        assert served == (["/v1/whoami"] if change == "restricted" else [])


def test_acl_revocation_tests_cover_every_blocking_command():
    assert {line.split()[0].lower() for line in BLOCKING} == {spec.name for spec in TABLE.specs if spec.blocking}


@pytest.mark.parametrize("change", CHANGES)
def test_blocked_and_subscribed_redis_clients_end_when_their_user_loses_access(cluster, change):
    node, other = cluster.running()
    add_eve(other)
    with ExitStack() as stack:
        peers = {line: stack.enter_context(node.connect()) for line in ("SYNC", *BLOCKING, *FEEDS)}
        for line, peer in peers.items():
            Connection(peer).send([[b"AUTH", b"eve", b"pw"], [b"REPLCONF", b"rdb-only", b"1"]])
            peer.sendall(line.encode() + b"\r\n")
            if line in FEEDS:
                assert not peer.recv(4096).startswith(b"-")
        wait_for_blocked(node, len(BLOCKING) + 1)

        lock_out(change, node, other)
        if change == "disabled":
            # As in Redis, `off` only prevents new logins.
            assert run(node, CHANGES["killed"]) == b":%d\r\n" % len(peers)
        for line, peer in peers.items():
            if change == "restricted" and line in BLOCKING:
                assert peer.recv(7) == b"-NOPERM", line
                continue
            with suppress(ConnectionResetError), peer.makefile("rb") as rest:
                assert len(rest.read()) < DATA_BYTES, line


def assert_removed_passwords_fail_at_once(changing, node):
    add_eve(changing)
    with changing.connect() as first, node.connect() as second:
        admin, observer = Connection(first), Connection(second)
        for number in range(50):
            _, stored = admin.send([(b"ACL SETUSER eve resetpass >%d" % number).split(), [b"ACL", b"LIST"]])
            # Unlike a failed AUTH, this has no delay and does not make the node catch up.
            assert observer.send([[b"ACL", b"LIST"]]) == [stored]


def test_password_change_is_visible_on_follower_once_acknowledged(cluster):
    assert_removed_passwords_fail_at_once(cluster.leader(), cluster.followers()[0])


def test_acl_changes_apply_to_blocked_calls_and_followers_of_other_shards(tmp_path):
    with ShardProcesses(tmp_path, shards=2, nodes=2, options=("--election-timeout-ms", "1500")) as shards:
        home, node, key = shards[0].leader(), shards[1].followers()[0], shards.key_on(0)
        with channel_of(node) as channel:
            stub = kv_pb2_grpc.KVServiceStub(channel)
            for change in CHANGES:
                add_eve(home)
                pop = stub.ListPop.future(
                    kv_pb2.ListPopRequest(keys=[key.encode()], wait={"seconds": 600}), TIMEOUT_S, EVE
                )
                lock = stub.Lock.future(waiting_request("Lock", stub), TIMEOUT_S, EVE)
                wait_for_blocked(node, 2)
                until(lambda: stub.LockGet(kv_pb2.LockGetRequest(name=b"lock")).waiting)
                lock_out(change, node, home)
                run(home, f"RPUSH {key} job")
                assert {pop.code(), lock.code()} <= ENDED, change
                assert run(home, f"BLPOP {key} {TIMEOUT_S}").endswith(b"job\r\n")
                until(lambda: not stub.LockGet(kv_pb2.LockGetRequest(name=b"lock")).waiting)

            run(home, "ACL SETUSER bob on >pw ~bob:* +get +set")
            grant = kv_pb2.LeaseGrantRequest(ttl={"seconds": 600}, request_id="same")
            leases = [stub.LeaseGrant(grant, TIMEOUT_S, user).lease_id for user in (EVE, basic("bob"), EVE)]
            assert leases[0] == leases[2] != leases[1]
            revoked = [
                stub.LeaseRevoke.future(kv_pb2.LeaseRevokeRequest(lease_id=each), TIMEOUT_S, basic("bob"))
                for each in leases[:2]
            ]
            assert [each.code().name for each in revoked] == ["PERMISSION_DENIED", "OK"]
        assert_removed_passwords_fail_at_once(home, node)
