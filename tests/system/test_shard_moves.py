"""One parcel moves between real nodes, which are killed at every step of its way."""

from __future__ import annotations

import grpc

from kvservice.keyspace.slots import slot_of
from kvservice.state_machine.parcels import CHUNK_BYTES
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from replication.crash_points import MOVE_CRASH_POINTS
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import ShardProcesses

LATER_MS = 4_000_000_000_000
OF_TARGET = ("move-received", "move-loaded")
WRITES = (
    f"SET {{a}}text hello PXAT {LATER_MS}", "RPUSH {a}list x y", "SADD {a}set 1 2", "ZADD {a}zset 1.5 m",
    f"HSETEX {{a}}hash PXAT {LATER_MS} FIELDS 1 f v", "XADD {a}stream 1-1 f v", "XGROUP CREATE {a}stream g 0",
    "XREADGROUP GROUP g c STREAMS {a}stream >", f"SETRANGE {{a}}long {6 * CHUNK_BYTES} x",
)  # fmt: skip
KEYS = ("a", "{a}text", "{a}list", "{a}set", "{a}zset", "{a}hash", "{a}stream", "{a}long")


def content_at(node):
    call = node.client().execute_command
    return [(call("DUMP", key), call("PEXPIRETIME", key)) for key in KEYS]


def increment_once(node):
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        request = kv_pb2.ExecuteRequest(args=[b"INCR", b"a"], request_id="once")
        return kv_pb2_grpc.KVServiceStub(channel).Execute(request, timeout=TIMEOUT_S).value


def test_a_move_survives_kill_9_at_every_step_on_both_sides(tmp_path):
    with ShardProcesses(tmp_path) as cluster:
        cluster.prepare()
        cluster.start(1)
        source, target = cluster[0]["n1"], cluster[1]["n1"]
        for line in WRITES:
            source.client().execute_command(*line.split())
        first_reply, before = increment_once(source), content_at(source)
        ahead = {source: [point for point in MOVE_CRASH_POINTS if point not in OF_TARGET], target: [*OF_TARGET]}

        def arm(node):
            node.environment["REDAN_CRASH_POINT"] = ahead[node][0] if ahead[node] else None

        for node in ahead:
            node.stop()
            arm(node)
            node.start()
        cluster.shard_ctl("move", str(slot_of(b"a")), "--to", "1", "--no-wait")
        while any(ahead.values()):
            cluster[0].until(lambda: not all(node.is_running for node in ahead), f"a crash at one of {ahead}")
            for node in [node for node in ahead if not node.is_running]:
                del ahead[node][0]
                arm(node)
                node.launch()
        for node in ahead:
            node.wait_until_ready()

        cluster[0].until(lambda: '"is_done": true' in cluster.shard_ctl("list", "-o", "json"), "the plan to be done")
        assert increment_once(target) == first_reply
        assert content_at(target) == before
        assert [node.client().info("keyspace").get("db0", {}).get("keys") for node in ahead] == [None, len(KEYS)]
