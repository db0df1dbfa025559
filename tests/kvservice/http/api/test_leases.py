"""Leases and locks over HTTP, compared with what gRPC shows of the same node."""

from base64 import b64encode

import grpc
import pytest

from kvservice.http.api.leases import NAMES_MAX, PAGE_BYTES
from redan.kv.v1 import kv_pb2
from tests.harness.shard_processes import ShardProcesses
from tests.kvservice.http.api.calling import http_of, refusal
from tests.kvservice.http.api.locking import locker_of
from tests.kvservice.http.api.test_keys import pages

APP = ("app", "secret")


@pytest.fixture
def locker(node, resp):
    with locker_of(node) as locker:
        yield locker
        for lease in locker.stub.LeaseList(kv_pb2.LeaseListRequest()).lease_ids:
            locker.stub.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=lease))


def leases_of(http, query=""):
    return http.get(f"/v1/leases?{query}").raise_for_status().json()["leases"]


def test_lease_is_listed_with_its_locks_waiters_and_keys(http, locker):
    lease = locker.lease(b"worker:1", db=2)
    token = locker.lock(b"\xff<b>", lease, waiting=2)
    holder, *waiters = leases_of(http)
    assert 0 < holder.pop("remaining_ms") <= 3_600_000
    queue = [waiter["id"] for waiter in waiters]
    assert holder == {
        "id": lease,
        "ttl_ms": 3_600_000,
        "locks": [{"name": {"base64": "/zxiPg=="}, "token": token, "waiting": 2, "waiters": queue}],
        "lock_count": 1,
        "keys": [{"db": 2, "key": "worker:1"}],
        "key_count": 1,
    }
    assert [(waiter["locks"], waiter["keys"]) for waiter in waiters] == [([], [])] * 2
    assert [found["locks"] for found in leases_of(http, "lock=%ff<b>")] == [holder["locks"]]
    assert leases_of(http, "lock=free") == []


@pytest.mark.parametrize(("limit", "lengths"), [(12, [12, 12]), (23, [23, 1]), (24, [24])])
def test_http_lease_list_returns_each_lease_once_across_pages(http, locker, limit, lengths):
    granted = [locker.lease() for _ in range(24)]
    found = [page["leases"] for page in pages(http, "/v1/leases", limit=limit)]
    assert [lease["id"] for page in found for lease in page] == granted
    assert [*map(len, found)] == lengths


def test_http_lease_list_selects_the_holders_of_locks_or_one_lease(http, locker):
    granted = [locker.lease() for _ in range(9)]
    for lease in granted[::-2]:
        locker.lock(b"lock:%d" % lease, lease)
    found = [[lease["id"] for lease in page["leases"]] for page in pages(http, "/v1/leases", with_locks=True, limit=3)]
    assert found == [granted[0:6:2], granted[6::2]]
    assert [lease["id"] for lease in leases_of(http, f"id={granted[3]}")] == [granted[3]]
    assert leases_of(http, "id=1") == []


def test_http_lease_list_truncates_keys_and_locks_but_counts_all(http, locker):
    names = [b"name:%d" % number for number in range(NAMES_MAX + 1)]
    lease = locker.lease(*names)
    for name in names:
        locker.lock(name, lease)
    [found] = leases_of(http)
    assert (len(found["keys"]), len(found["locks"])) == (NAMES_MAX, NAMES_MAX)
    assert (found["key_count"], found["lock_count"]) == (len(names), len(names))
    assert leases_of(http, f"lock=name:{NAMES_MAX}")[0]["locks"][0]["name"] == f"name:{NAMES_MAX}"


def test_http_lease_list_returns_shorter_pages_for_long_key_names(http, locker):
    for lease in range(3):
        locker.lease(*(b"%d:%d" % (lease, key) + b"k" * (PAGE_BYTES // 15) for key in range(10)))
    assert [len(page["leases"]) for page in pages(http, "/v1/leases")] == [2, 1]


@pytest.mark.parametrize(
    ("rules", "shown"),
    [
        ("+get +select ~*", [True, True, True, True]),
        ("+get +select ~app:*", [True, True, False, True]),
        ("+get ~app:*", [True, True, False, False]),
        ("+@all %W~*", [True, False, False, False]),
    ],
)
def test_http_lease_list_shows_user_same_keys_and_locks_as_grpc(http, resp, locker, rules, shown):
    granted = [locker.lease(), locker.lease(b"app:1"), locker.lease(b"app:2", b"other"), locker.lease(b"app:3", db=1)]
    for lease in granted:
        locker.lock(b"lock:%d" % lease, lease)
    resp.execute_command("ACL", "SETUSER", "app", "on", ">secret", *rules.split())
    http.auth = APP
    found = leases_of(http)
    assert [len(lease) > len(["id", "remaining_ms", "ttl_ms"]) for lease in found] == shown
    for lease, is_shown in zip(granted, shown, strict=True):
        [by_name] = leases_of(http, f"lock=lock:{lease}")
        assert (by_name["id"], "keys" in by_name) == (lease, is_shown)
    assert resp.acl_log() == []

    def is_shown_by_grpc(lease):
        credentials = [("authorization", f"Basic {b64encode(b'app:secret').decode()}")]
        call = locker.stub.LeaseGet.future(
            kv_pb2.LeaseGetRequest(lease_id=lease, with_attached=True), metadata=credentials
        )
        return {grpc.StatusCode.OK: True, grpc.StatusCode.PERMISSION_DENIED: False}[call.code()]

    assert [*map(is_shown_by_grpc, granted)] == shown


@pytest.mark.parametrize("query", ["", "lock=report", "with_locks=true", "id=1"])
def test_listing_leases_over_http_is_denied_to_user_without_permission_for_get(http, resp, locker, query):
    locker.lock(b"report", locker.lease())
    resp.execute_command("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-get")
    assert refusal(http.get(f"/v1/leases?{query}", auth=APP)) == (403, "NOPERM")


@pytest.mark.slow
def test_http_api_of_any_shard_lists_locks_and_filters_all_keys_by_type(tmp_path):
    with ShardProcesses(tmp_path, shards=2, options=("--leader-wait-ms", "20000")) as cluster:
        node = cluster[1]["n1"]
        with locker_of(node) as locker, http_of(node) as http, node.client() as client:
            locker.lock(b"report", locker.lease(b"{home}worker"), waiting=1)
            holder, waiter = leases_of(http)
            assert leases_of(http, "with_locks=true")[0]["locks"][0]["waiters"] == [waiter["id"]]
            assert (holder["locks"][0]["waiting"], holder["keys"]) == (1, [{"db": 0, "key": "{home}worker"}])
            assert {cluster.owner_of(key) for key in ("{a}", "{b}")} == {0, 1}
            client.rpush("{a}", 1)
            client.rpush("{b}", 1, 2)
            found = [key for page in pages(http, "/v1/keys", type="list") for key in page["keys"]]
            assert {key["key"]: key["length"] for key in found} == {"{a}": 1, "{b}": 2}
