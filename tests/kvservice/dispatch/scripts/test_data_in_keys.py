"""KEYS may carry data of any size, as Rspamd's do. ``key_bytes_max`` applies to the keys that a script uses."""

import pytest

from kvservice.node.commands.registry import TABLE
from redan.kv.v1 import kv_pb2
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.grpc.local_node import failure_of, serving
from tests.kvservice.search.indexed_node import IndexedNode, plain

LONG = "k" * 101
LENGTH = "return(#KEYS[1])"
LIBRARY = b"""#!lua name=lib
redis.register_function{function_name='length', callback=function(keys) return #keys[1] end, flags={'no-writes'}}"""
SCRIPT_COMMANDS = [spec.name for spec in TABLE.with_subcommands() if spec.is_script and spec.find_keys]


@pytest.mark.parametrize("name", SCRIPT_COMMANDS)
def test_every_script_command_takes_long_data_in_keys_alone_and_in_a_transaction(name):
    node = IndexedNode([b"FUNCTION", b"LOAD", LIBRARY], key_bytes_max=100)
    scripts = {"eval": LENGTH, "evalsha": node.say(f"SCRIPT LOAD {LENGTH}").decode(), "fcall": "length"}
    call = f"{name} {scripts[name.removesuffix('_ro')]} 1 {LONG}"
    assert node.say(call) == 101
    assert node.say("MULTI", call, "EXEC") == [101]
    assert "EXECABORT" in node.say("MULTI", call, f"SET {LONG} v", "EXEC")


@pytest.mark.parametrize("words", ["'SET', key, 1", "'GET', key", "'MSET', 'a', 1, key, 1", "'COPY', 'a', key"])
def test_script_cannot_use_long_data_as_a_key(words):
    node = IndexedNode("SET a 1", key_bytes_max=100)
    # The first call puts the command on the fast path.
    script = f"for _, key in ipairs(KEYS) do redis.call({words}) end"
    assert "key is 101 bytes long" in node.say(f'EVAL "{script}" 2 short {LONG}')
    assert node.db.peek(LONG.encode()) is None


def test_follower_forwards_long_data_in_keys():
    cluster = cluster_led_by_n1(key_bytes_max=100)
    follower, call = cluster.nodes["n2"], f"EVAL {LENGTH} 1 {LONG}"
    peer = follower.peer()
    follower.send(peer, call, "MULTI", call, "EXEC")
    cluster.settle()
    assert plain(peer.taken()) == [101, "OK", "QUEUED", [101]]


@pytest.mark.parametrize("request_id", ["", "once"])
async def test_grpc_transaction_takes_long_data_in_keys_but_no_long_key(request_id):
    script, write = (kv_pb2.Command(args=line.encode().split()) for line in (f"EVAL {LENGTH} 1 {LONG}", f"DEL {LONG}"))
    async with serving(key_bytes_max=100) as (_, client):
        [value] = (await client.kv.Txn(kv_pb2.TxnRequest(success=[script], request_id=request_id))).values
        assert getattr(value, value.WhichOneof("kind")) == 101
        for more in ({"failure": [write]}, {"compare": [kv_pb2.Compare(key=LONG.encode(), exists=False)]}):
            failure = await failure_of(client.kv.Txn(kv_pb2.TxnRequest(success=[script], **more)))
            assert "key-bytes-max" in failure.message
