"""A call that names another cluster is refused before anything runs, by every service and both servers."""

import grpc
import pytest
import pytest_asyncio

from redan.kv.v1 import kv_pb2
from tests.kvservice.grpc.every_call import METHODS, RIGHT
from tests.kvservice.grpc.local_node import CLUSTER_ID, failure_of, serving

REFUSED = (grpc.StatusCode.FAILED_PRECONDITION, "WRONG_CLUSTER", "not_applied")
PATHS = {
    **{f"/{it.containing_service.full_name}/{name}": RIGHT[name].SerializeToString() for name, it in METHODS.items()},
    "/grpc.health.v1.Health/Check": b"",
    "/grpc.health.v1.Health/Watch": b"",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": b"",
}
SET = kv_pb2.SetRequest(key=b"k", value=b"v")


@pytest_asyncio.fixture(params=[True, False], ids=["compiled", "grpc.aio"])
async def node(request):
    async with serving(grpc_front=request.param) as running:
        yield running


def naming(cluster_id):
    return [("redan-cluster-id", cluster_id)]


async def refusal_of(call):
    failure = await failure_of(call)
    assert CLUSTER_ID not in failure.message
    return failure.code, failure.reason, failure.outcome


async def test_every_grpc_method_refuses_call_that_names_another_cluster(node):
    running, client = node
    index = running.machine.index
    for path, request in PATHS.items():
        call = client.channel.unary_stream(path)(request, metadata=naming("other"))
        assert (path, await refusal_of(call.read())) == (path, REFUSED)
    assert running.machine.index == index


@pytest.mark.parametrize("other", ["other", CLUSTER_ID[:-1], CLUSTER_ID + "0" * 500])
async def test_cluster_id_is_checked_for_each_call_of_a_connection_that_takes_the_fast_path(node, other):
    _, client = node
    get = kv_pb2.GetRequest(key=b"k")
    for metadata in (naming(CLUSTER_ID), naming(""), None) * 2:
        assert not (await client.kv.Get(get, metadata=metadata)).HasField("value")
        assert await refusal_of(client.kv.Set(SET, metadata=naming(other))) == REFUSED
        assert await refusal_of(client.kv.Get(get, metadata=naming(other))) == REFUSED
    assert (await client.kv.Set(SET, metadata=naming(CLUSTER_ID))).applied


async def test_node_that_is_in_no_cluster_refuses_every_cluster_id(node):
    running, client = node
    running.members.cluster_id = ""
    for _ in range(3):
        assert await refusal_of(client.kv.Set(SET, metadata=naming(CLUSTER_ID))) == REFUSED


async def test_call_for_another_cluster_is_refused_before_its_password_is_checked(node):
    _, client = node
    await client.execute(b"CONFIG", b"SET", b"requirepass", b"secret")
    wrong = [("authorization", "Bearer that of the other")]
    assert await refusal_of(client.kv.Set(SET, metadata=naming("other") + wrong)) == REFUSED
    assert (await failure_of(client.kv.Set(SET, metadata=naming(CLUSTER_ID) + wrong))).reason == "WRONG_PASSWORD"
