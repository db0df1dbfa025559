"""Slots move between real nodes, which are killed at every step of the move."""

from __future__ import annotations

import json
from contextlib import suppress
from random import Random
from urllib.request import urlopen

import grpc
import pytest
import redis

from kvservice.keyspace.slots import slot_of
from kvservice.state_machine.parcels import CHUNK_BYTES
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from replication.crash_points import MOVE_CRASH_POINTS
from tests.harness.process import TIMEOUT_S
from tests.harness.shard_processes import ShardProcesses

LATER_MS = 4_000_000_000_000
PATIENT = ("--leader-wait-ms", "30000", "--outcome-timeout-ms", "30000")
"""On a busy machine an election takes long, and clients would get errors meanwhile."""
OF_TARGET = ("move-received", "move-loaded")
WRITES = (
    f"SET {{a}}text hello PXAT {LATER_MS}", "RPUSH {a}list x y", "SADD {a}set 1 2", "ZADD {a}zset 1.5 m",
    f"HSETEX {{a}}hash PXAT {LATER_MS} FIELDS 1 f v", "XADD {a}stream 1-1 f v", "XGROUP CREATE {a}stream g 0",
    "XREADGROUP GROUP g c STREAMS {a}stream >", f"SETRANGE {{a}}long {6 * CHUNK_BYTES} x",
)  # fmt: skip
KEYS = ("a", "{a}text", "{a}list", "{a}set", "{a}zset", "{a}hash", "{a}stream", "{a}long")


def content_at(node, tag="a"):
    call = node.client().execute_command
    keys = [tag, *(key.replace("{a}", f"{{{tag}}}") for key in KEYS[1:])]
    return [(call("DUMP", key), call("PEXPIRETIME", key)) for key in keys]


def increment_once(node, key="a"):
    with grpc.insecure_channel(node.grpc_endpoint) as channel:
        request = kv_pb2.ExecuteRequest(args=[b"INCR", key.encode()], request_id=f"once {key}")
        return kv_pb2_grpc.KVServiceStub(channel).Execute(request, timeout=TIMEOUT_S).value


def test_slot_move_survives_kill_of_source_or_target_at_every_step(tmp_path):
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


def move(cluster, tag, at, *options):
    """Move a slot to shard 1, and wait until the plan is done. Any call may fail while a leader is killed."""

    def is_planned():
        with suppress(RuntimeError):
            cluster.shard_ctl("move", str(slot_of(tag.encode())), "--to", "1", "--no-wait", *options, at=at)
            return True

    def is_done():
        listed = json.loads(cluster.shard_ctl("list", "-o", "json", at=at))
        ranges = listed["shards"][1]["slots"]
        return listed["is_done"] and any(each["first"] <= slot_of(tag.encode()) <= each["last"] for each in ranges)

    cluster[0].until(is_planned, "the plan to be written")
    cluster[0].until(is_done, "the plan to be done")


def make_leader(shard, node):
    def leads():
        with suppress(RuntimeError):
            if shard.leader() is not node:
                shard.ctl("transfer", node.name)
        return shard.leader() is node

    shard.until(leads, f"{node.name} to lead")


def test_new_leader_finishes_slot_move_when_leader_is_killed_at_any_step(tmp_path):
    with ShardProcesses(tmp_path, nodes=3, options=PATIENT) as cluster:
        cluster.prepare()
        cluster.start(1)
        witness, moved = cluster[0]["n2"], {}
        # A restarted node passes the crash points of applied entries again, so those points come first or use a count.
        steps = [("move-given", "move-received"), ("move-asked", "move-loaded")]
        steps += [("move-sent",), ("move-taken",), ("move-forgotten",)]
        assert {point for points in steps for point in points} == {*MOVE_CRASH_POINTS}
        for points in steps:
            victims = [cluster[number]["n1"] for number in range(len(points))]
            for node, point in zip(victims, points, strict=True):
                node.kill()
                node.environment["REDAN_CRASH_POINT"] = f"{point}:{len(moved) + 1 if point == 'move-loaded' else 1}"
                node.launch()
            for node in victims:
                node.wait_until_ready()
            while any(node.is_running for node in victims):
                assert len(moved) < 3 * len(steps), f"no crash at {points}"
                for number, node in enumerate(victims):
                    if node.is_running:
                        make_leader(cluster[number], node)
                tag = f"tag{len(moved)}"
                for line in WRITES:
                    witness.client().execute_command(*line.replace("{a}", f"{{{tag}}}").split())
                moved[tag] = increment_once(witness, tag), content_at(witness, tag)
                move(cluster, tag, witness)

        for number, count in enumerate([None, len(moved) * len(KEYS)]):
            cluster[number]["n1"].environment["REDAN_CRASH_POINT"] = None
            cluster[number]["n1"].start()
            cluster[number].until_all_applied()
            clients = [node.client() for node in cluster[number].running()]
            assert [client.info("keyspace").get("db0", {}).get("keys") for client in clients] == [count] * 3
        for node in cluster[1].running():
            assert {tag: (increment_once(node, tag), content_at(node, tag)) for tag in moved} == moved


@pytest.mark.nightly
def test_slot_of_50_megabytes_is_moved_and_stays_readable_through_source_shard(tmp_path):
    with ShardProcesses(tmp_path, options=("--value-bytes-max", "32mb")) as cluster:
        cluster.prepare()
        cluster.start(1)
        source, value = cluster[0]["n1"], Random(0).randbytes(30_000_000)
        client = source.client()
        client.set("a", value)
        for part in range(10):
            client.mset({f"{{a}}{part}:{number}": bytes(1000) for number in range(1000)})
            client.hset("{a}hash", mapping={f"{part}:{number}": bytes(1000) for number in range(1000)})
        move(cluster, "a", source, "--allow-pause")
        assert cluster[1]["n1"].client().info("keyspace")["db0"]["keys"] == 10_002
        assert (client.get("a") == value, len(client.hgetall("{a}hash"))) == (True, 10_000)


def has_report_of(node, name):
    host, port = node.addresses["admin"]
    with urlopen(f"http://{host}:{port}/v1/cluster", timeout=TIMEOUT_S) as answer:
        return any(member["name"] == name and member["version"] for member in json.load(answer)["members"])


def test_slot_move_waits_while_member_of_target_shard_has_too_few_databases(tmp_path):
    with ShardProcesses(tmp_path) as cluster:
        cluster.prepare()
        cluster.start(1)
        source, target = cluster[0]["n1"], cluster[1]
        with redis.Redis(port=source.addresses["resp"][1], db=5) as client:
            client.set("a", 1)

        def listed():
            return json.loads(cluster.shard_ctl("list", "-o", "json", at=source))

        learner = target.joining("n2", "--databases", "4").start()
        target.until(lambda: has_report_of(target["n1"], "n2"), "the report of the learner")
        cluster.shard_ctl("move", str(slot_of(b"a")), "--to", "1", "--no-wait")
        target.until(lambda: "shard 1 has 4 databases" in listed()["shards"][0]["problem"], "the reason")

        learner.kill()
        target["n1"].kill()
        target["n1"].start()
        target.until(lambda: listed()["is_done"], "the plan to be done")
        learner.launch()
        assert learner.wait() != 0
        assert "start with --databases 6 or more" in learner.log_path.read_text()


def test_a_shard_that_was_never_added_can_be_removed_after_it_has_stopped(tmp_path):
    with ShardProcesses(tmp_path) as cluster:
        cluster.prepare()
        cluster.start(1)
        cluster[1].kill_all()
        cluster.shard_ctl("remove", "1")
        assert json.loads(cluster.shard_ctl("list", "-o", "json"))["shards"][1]["state"] == "retired"
