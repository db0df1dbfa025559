"""The table "With shards" of docs/reference/differences.md, as clients of a real node of shard 1 see it."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest
import redis

from kvservice.cli.program import run_command
from kvservice.keyspace.slots import slot_of
from redan_client import Client, CompactedError, LockHeldError, RequestError, Settings
from tests.harness.shard_processes import ShardProcesses

PATIENT = Settings(timeout=90.0, attempt_timeout=30.0)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ShardProcesses(tmp_path_factory.mktemp("shards"), shards=2, options=("--leader-wait-ms", "20000")) as cluster:
        assert [cluster.owner_of(tag) for tag in ("{b}", "{a}")] == [0, 1]
        yield cluster


@pytest.fixture
def client(cluster):
    with Client(cluster[1]["n1"].grpc_endpoint, settings=PATIENT) as client:
        yield client


@pytest.fixture
def plain(cluster):
    with cluster[1]["n1"].client() as plain:
        yield plain


def http(cluster, method, path, body=None):
    connection = HTTPConnection(*cluster[1]["n1"].addresses["admin"], timeout=90)
    try:
        connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def move(cluster, tag, target):
    cluster.shard_ctl("move", str(slot_of(tag.encode())), "--to", str(target))
    # A shard refuses KEYS until its own copy of the plan is done.
    cluster[1].until(lambda: "is done" in cluster.shard_ctl("list", at=cluster[1]["n1"]), "shard 1 to know it")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("MSET {a}1 v {b}1 v", "one hash tag"),
        ("SWAPDB 0 1", "with MOVE"),
        ("SORT {b}list BY weight_*", "separately"),
        ("SORT {b}list GET name_*", "separately"),
        ("EVAL return(redis.call('GET','{a}1')) 1 {b}1", "slot"),
        ("EVAL return(redis.call('GET','{a}1')) 0", "KEYS"),
        ("EVAL return(redis.call('DBSIZE')) 1 {b}1", "by itself"),
    ],
)
def test_redis_grpc_and_http_apis_reject_cross_shard_commands_with_same_advice(cluster, client, plain, line, advice):
    words = line.split()
    with pytest.raises(redis.ResponseError, match=advice):
        plain.execute_command(*words)
    with pytest.raises(RequestError, match=advice):
        client.execute(*words)
    status, body = http(cluster, "POST", "/v1/command", {"command": words})
    assert 400 <= status < 500
    assert advice in str(body)


def test_pipelined_scripts_of_many_clients_run_once_and_in_order_while_their_slot_moves(cluster, plain):
    digest = plain.script_load("return {KEYS[1], redis.call('INCR', KEYS[1])}")
    moved = threading.Event()

    def count_until_moved(number):
        keys = [f"{tag}scripted{number}".encode() for tag in ("{a}", "{scripts}", "{b}")]
        with cluster[number % 2]["n1"].client() as connection:
            for done in range(0, 100_000, 2):
                is_last = moved.wait(0.01)
                pipeline = connection.pipeline(transaction=False)
                for key in keys * 2:
                    pipeline.evalsha(digest, 1, key)
                assert pipeline.execute() == [[key, done + step] for step in (1, 2) for key in keys]
                if is_last:
                    break

    with ThreadPoolExecutor(6) as threads:
        results = [threads.submit(count_until_moved, number) for number in range(6)]
        try:
            cluster[1].until(lambda: plain.exists("{scripts}scripted0"), "the first script")
            move(cluster, "{scripts}", 1 - cluster.owner_of("{scripts}"))
        finally:
            moved.set()
    for result in results:
        result.result()


def test_sharded_transactions_need_one_slot_but_pipelines_do_not(client, plain):
    assert plain.pipeline().incr("{b}t1").incr("{b}t2").execute() == [1, 1]
    with pytest.raises(redis.ResponseError, match="same slot"):
        plain.pipeline().incr("{b}t1").incr("{a}t1").execute()
    transaction = client.transaction()
    transaction.success.increment("{b}t1").increment("{a}t1")
    with pytest.raises(RequestError, match="same slot"):
        transaction.execute()
    assert client.pipeline().increment("{b}t1").increment("{a}t1").execute() == [2, 1]


def test_lease_in_sharded_cluster_accepts_only_keys_whose_hash_tag_is_the_word_home(client):
    with client.lease(300) as lease:
        client.set("{home}leased", "v", lease_id=lease.id)
        with pytest.raises(RequestError, match=r"hash tag \{home}"):
            client.set("{a}leased", "v", lease_id=lease.id)
        assert lease.id in client.list_leases()
        assert client.get_lease(lease.id).keys == [(0, b"{home}leased")]
    assert client.get("{home}leased") is None


def test_lock_is_exclusive_across_clients_of_all_shards(cluster, client):
    def fenced_set(key, token):
        transaction = client.transaction().expect_lock("lock", token)
        transaction.success.set(key, "v")
        return transaction.execute()

    with Client(cluster[0]["n1"].grpc_endpoint, settings=PATIENT) as other:
        waiter = client.lock("lock", ttl=300)
        waiting = threading.Thread(target=waiter.acquire, daemon=True)
        with other.lock("lock", ttl=300) as held:
            first_token = held.token
            with pytest.raises(LockHeldError):
                client.lock("lock", ttl=300, wait=0).acquire()
            waiting.start()
            cluster[0].until(lambda: client.get_lock("lock").waiting, "the second client to wait")
        cluster[0].until(lambda: waiter.token > first_token, "the second client to get the lock")
    assert not fenced_set("{home}fenced", first_token)
    assert fenced_set("{home}fenced", waiter.token)
    with pytest.raises(RequestError, match=r"hash tag \{home}"):
        fenced_set("{a}fenced", waiter.token)


def test_scan_covers_all_shards_but_grpc_range_rpc_needs_hash_tag(cluster, client, plain):
    keys = {b"scan:%d" % number for number in range(50)}
    for key in [*keys, "{b}range:1", "{b}range:2"]:
        client.set(key, "v")
    for scan in (client.scan, client.scan_stream):
        found = [*scan("scan:*", with_values=True, page_size=7)]
        assert {(entry.key, entry.value) for entry in found} == {(key, b"v") for key in keys}
    assert set(plain.scan_iter("scan:*")) == set(plain.keys("scan:*")) == keys
    listed, cursor = set(), ""
    while cursor is not None:
        _, page = http(cluster, "GET", f"/v1/keys?prefix=scan:{cursor and f'&cursor={cursor}'}")
        listed, cursor = listed | {entry["key"].encode() for entry in page["keys"]}, page["cursor"]
    assert listed == keys

    plain.rpush("list:1", "v")
    assert [(entry.key, entry.value) for entry in client.scan("list:*", with_values=True)] == [(b"list:1", None)]

    with pytest.raises(RequestError, match="use Scan"):
        next(client.range(prefix="scan:"))
    assert [entry.key for entry in client.range(prefix="{b}range")] == [b"{b}range:1", b"{b}range:2"]
    assert client.delete_range(prefix="{b}range") == 2


def test_grpc_watch_finds_owning_shard_and_cannot_resume_after_slot_move(cluster, client, capsys):
    tag = "{watched}"
    move(cluster, tag, 0)
    with Client(cluster[0]["n1"].grpc_endpoint, settings=PATIENT) as of_home, of_home.watch("{b}other") as other:
        for target, asked in [(1, client), (0, of_home)]:
            # `asked` has the address of the shard that does not own the slot yet.
            with asked.watch(prefix=tag) as watch:
                start = watch.position
                client.set(f"{tag}1", "first")
                client.set(f"{tag}2", "second")
                assert next(watch).value == b"first"
                with asked.watch(prefix=tag, position=watch.position) as resumed:
                    assert next(resumed).value == b"second"
                after = f"{(change := next(watch)).position.index - 1}:0"
                endpoint = ["--endpoint", cluster[target]["n1"].grpc_endpoint]
                assert run_command(["ctl", "watch", f"{tag}2", "--after", after, "--limit", "1", *endpoint]) == 0
                assert change.value.decode() in capsys.readouterr().out
                move(cluster, tag, target)
                with pytest.raises(CompactedError, match="has moved"):
                    next(watch)
            for each in (client, of_home):
                with pytest.raises(CompactedError, match="has moved"):
                    each.watch(prefix=tag, position=start).begin()
        with pytest.raises(CompactedError):
            client.watch("{a}other", position=other.position).begin()
    with pytest.raises(RequestError, match="hash tag"):
        client.watch(prefix="no tag").begin()
