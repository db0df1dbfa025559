"""Users neither read nor disturb each other through leases and request ids."""

from __future__ import annotations

import asyncio

import pytest
import pytest_asyncio

from kvservice.commands.internal.users import USER
from kvservice.node.acl.checks import may_set_keys_of
from kvservice.node.acl.rules import User
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.state_machine.tables.request_ids import prefix_for
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.every_call import METHODS, RIGHT
from tests.kvservice.grpc.local_node import failure_of, serving
from tests.kvservice.grpc.test_users import add, basic, told

KEYS = {
    "ann": "~ann:* ~both:*", "bob": "~bob:* ~both:*", "deputy": "~ann:* ~both:* ~deputy:*", "root": "~* &*",
    "admin": "~* &*", "app": "~config ~*:flag %W~nodes:*",
}  # fmt: skip
DENIED = "PERMISSION_DENIED"


def methods_with(field):
    return [name for name, method in METHODS.items() if field in method.input_type.fields_by_name]


def request_of(name, **fields):
    request = type(RIGHT[name])()
    request.CopyFrom(RIGHT[name])
    for field, value in fields.items():
        if field in request.DESCRIPTOR.fields_by_name:
            setattr(request, field, value)
    return request


class Users:
    def __init__(self, node, client):
        self.node, self.client = node, client

    async def call(self, user, name, **fields):
        return await told(self.client, name, request_of(name, **fields), basic(user))

    async def grant(self, user, *keys):
        request = kv_pb2.LeaseGrantRequest(ttl={"seconds": 600})
        lease = (await self.client.kv.LeaseGrant(request, metadata=basic(user))).lease_id
        for key in keys:
            assert await self.call(user, "Set", key=key, lease_id=lease) == "OK"
        return lease

    def waits(self):
        return len(self.node.machine.tables.of(BlockedClientTable))


@pytest_asyncio.fixture
async def users():
    async with serving() as (node, client):
        for name, keys in KEYS.items():
            await add(node, name.encode(), b"on", b">pw", b"+@all", *keys.encode().split())
        yield Users(node, client)


@pytest.mark.parametrize("keys", [(), (b"ann:k",)])
async def test_changing_lease_requires_write_permission_on_keys_of_its_owner(users, keys):
    for name in methods_with("lease_id"):
        for user in ("bob", "ann", "deputy", "root"):
            result = await users.call(user, name, key=user.encode() + b":x", lease_id=await users.grant("ann", *keys))
            assert result == (DENIED if user == "bob" and name != "LeaseGet" else "OK"), (name, user)


async def test_two_users_can_share_a_lease_for_keys_both_may_write_but_not_for_locks(users):
    lease = await users.grant("ann", b"both:1")
    assert await users.call("bob", "Set", key=b"both:2", lease_id=lease) == "OK"
    assert await users.call("bob", "LeaseKeepAlive", lease_id=lease) == "OK"
    assert await users.call("bob", "Set", key=b"bob:1", lease_id=lease) == DENIED
    assert await users.call("ann", "Lock", lease_id=lease) == "OK"
    for name in ("Unlock", "LeaseRevoke", "LeaseKeepAlive"):
        assert await users.call("bob", name, lease_id=lease) == DENIED
    assert await users.call("ann", "Unlock", lease_id=lease) == "OK"
    assert await users.call("bob", "LeaseRevoke", lease_id=lease) == "OK"


async def test_attaching_first_key_to_lease_does_not_grant_permission_to_revoke_it(users):
    lease = await users.grant("root")
    assert await users.call("bob", "Set", key=b"bob:1", lease_id=lease) == "OK"
    assert await users.call("bob", "LeaseKeepAlive", lease_id=lease) == "OK"
    assert await users.call("bob", "LeaseRevoke", lease_id=lease) == DENIED
    table, loaded = users.node.machine.tables.of(LeaseTable), LeaseTable()
    for record in table.records():
        loaded.load(record)
    assert ([*loaded.behind(0)], loaded.digest) == ([*table.behind(0)], table.digest)


async def test_owner_cannot_inspect_or_revoke_own_lease_if_it_holds_a_key_the_owner_may_not_access(users):
    lease = await users.grant("ann")
    assert await users.call("deputy", "Set", key=b"deputy:1", lease_id=lease) == "OK"
    for name in methods_with("lease_id"):
        result = await users.call("ann", name, key=b"ann:1", lease_id=lease, with_attached=True)
        assert result == (DENIED if name in ("LeaseGet", "LeaseRevoke") else "OK"), name


async def test_stored_lease_without_owner_is_protected_by_permissions_on_its_keys(users, monkeypatch):
    grant = LeaseTable.grant
    monkeypatch.setattr(LeaseTable, "grant", lambda table, ttl_ms, stamp_ms, _owner: grant(table, ttl_ms, stamp_ms))
    lease = await users.grant("ann", b"ann:k")
    assert await users.call("bob", "Set", key=b"bob:k", lease_id=lease) == DENIED
    assert await users.call("ann", "LeaseKeepAlive", lease_id=lease) == "OK"


@pytest.mark.parametrize(
    ("own", "other", "expected"),
    [
        ("~a*", "~ab* ~a?c ~a", True), ("~*:x", "~*:x ~a:x %R~b", True), ("~*", "&*", True), ("%W~*", "~*", True),
        ("~ab*", "~a*", False), ("%R~a*", "~a*", False), ("~a*", "~*", False), ("~a*", "&*", False),
        ("~a*", "~a* (+set ~b)", False), ("~a* -set", "~a*", False),
    ],
)  # fmt: skip
def test_acl_check_detects_whether_user_can_write_all_keys_of_another_user(own, other, expected):
    assert may_set_keys_of(*(User.read(TABLE, b"+set " + rules.encode()) for rules in (own, other))) is expected


async def test_idempotency_keys_are_separate_for_each_user_in_every_grpc_method(users):
    answers, remembered = users.node.machine.request_ids, 0
    for name in methods_with("request_id"):
        before = len(answers)
        await users.call("root", name, request_id=name)
        added = len(answers) - before
        # A second Set with the same credentials takes the fast path.
        for user in ("root", "admin", "admin", "root"):
            assert await users.call(user, name, request_id=name) != "REQUEST_ID_REUSED", name
        assert len(answers) == before + 2 * added, name
        remembered += added
    assert remembered > 25
    batch = kv_pb2.PipelineRequest(commands=[{"args": [b"INCR", b"both:n"], "request_id": "same"}])
    for user in ("ann", "bob", "ann", "bob"):
        await told(users.client, "Pipeline", batch, basic(user))
    assert (await users.client.execute(b"GET", b"both:n")).bulk == b"2"


async def test_retry_of_request_that_an_old_release_stored_without_its_user_is_applied_once(users, monkeypatch):
    kv, results, pops = users.client.kv, [], []
    script = kv_pb2.ExecuteRequest(args=[b"EVAL", b"return redis.call('INCR', 'n')", b"0"], request_id="script")
    for prefix in (b"", prefix_for(b"default")):
        monkeypatch.setattr("kvservice.grpc.steps.owner_prefix", lambda *_, prefix=prefix: prefix)
        lease = await kv.LeaseGrant(request_of("LeaseGrant", request_id="grant"))
        counter = await kv.Increment(request_of("Increment", request_id="increment"))
        results.append((lease.lease_id, counter.value, (await kv.Execute(script)).value))
        pops.append(kv.ListPop(kv_pb2.ListPopRequest(keys=[b"list"], wait={"seconds": 30}, request_id="pop")))
        await until(lambda: users.waits() == len(pops))
    assert results[0] == results[1]
    await users.client.execute(b"RPUSH", b"list", b"job")
    assert [response.values for response in await asyncio.gather(*pops)] == [[b"job"]] * 2


async def test_blocking_pops_of_two_users_with_same_idempotency_key_get_different_elements(users):
    request = kv_pb2.ListPopRequest(keys=[b"both:list"], wait={"seconds": 30}, request_id="pop")
    pops = [users.client.kv.ListPop(request, metadata=basic(user)) for user in ("ann", "bob")]
    await until(lambda: users.waits() == 2)
    await users.client.execute(b"RPUSH", b"both:list", b"1", b"2")
    assert sorted(response.values[0] for response in await asyncio.gather(*pops)) == [b"1", b"2"]


@pytest.mark.parametrize("rules", [b"", b"on -@all"], ids=["deleted", "restricted"])
async def test_blocked_pop_fails_if_user_loses_access_in_same_log_entry_as_push(users, rules):
    replica = users.node.replica
    pop = users.client.kv.ListPop(kv_pb2.ListPopRequest(keys=[b"ann:l"], wait={"seconds": 30}), metadata=basic("ann"))
    await until(users.waits)
    change = [USER, b"ann", replica.this_node.permissions.rules_of(b"ann"), rules]
    replica.client.ask(0, [change, [b"RPUSH", b"ann:l", b"job"]], lambda _replies: None)
    await failure_of(pop)
    assert (await users.client.execute(b"BLPOP", b"ann:l", b"30")).array.values[1].bulk == b"job"


async def test_user_who_deletes_own_account_still_receives_reply(users):
    request = kv_pb2.ExecuteRequest(args=[b"ACL", b"DELUSER", b"root"])
    assert (await users.client.kv.Execute(request, metadata=basic("root"))).value.integer == 1


@pytest.mark.parametrize("key", [b"config", b"config2", b"shop:flag", b"nodes:1", b"other"])
async def test_typed_grpc_calls_get_same_acl_result_as_equivalent_redis_command(users, key):
    lease, only = await users.grant("app"), kv_pb2.KeyRange(first=key, end=key + b"\0")
    for name, request, args in (
        ("Watch", kv_pb2.WatchRequest(key=key), [b"GET", key]),
        ("Range", kv_pb2.RangeRequest(range=only), [b"GET", key]),
        ("DeleteRange", kv_pb2.DeleteRangeRequest(range=only), [b"DEL", key]),
        ("Get", kv_pb2.GetRequest(key=key, versioning=1), [b"GET", key]),
        ("Set", kv_pb2.SetRequest(key=key, lease_id=lease), [b"SET", key, b""]),
        ("Set", kv_pb2.SetRequest(key=key, lease_id=lease, return_previous=True), [b"SET", key, b"", b"GET"]),
    ):
        expected = await told(users.client, "Execute", kv_pb2.ExecuteRequest(args=args), basic("app"))
        call = getattr(users.client.kv, name)(request, metadata=basic("app"))
        first = call.read() if name == "Watch" else call
        if expected == "OK":
            await first
        else:
            assert (await failure_of(first)).reason == expected, name
        call.cancel()
