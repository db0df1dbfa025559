"""A command that the front does not batch leaves its neighbours in batches, and the order of all of them holds."""

from __future__ import annotations

from contextlib import closing
from random import Random

import pytest

from kvservice.protocol.encoding import encode_commands
from replication.errors import NotLeading
from tests.harness.sizes import sized
from tests.kvservice.gateway.paired_nodes import SteppedNode

LONG_VALUE = "v" * 20_000
OTHERS = ("CLIENT GETNAME", "NOSUCH a", "GET", "SWAPDB 5 6", "SET long " + "v" * 1100, "MULTI;SWAPDB 5 6;INCR n;EXEC")
ALL_KINDS = (
    *OTHERS, f"SET long {LONG_VALUE}", "SELECT 1", "SELECT 0", "HELLO 3", "HELLO 2", "FLUSHALL", "LRANGE list 0 -1",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 n", "WATCH n;MULTI;INCR n;EXEC", "CLIENT REPLY SKIP;INCR n", "PING",
    "RPUSH q a;BLPOP q 0", "COPY n m REPLACE", "RENAME n m", "APPEND m 1", "DBSIZE", "CONFIG SET maxmemory 1",
    "CONFIG SET maxmemory 0", "MULTI;CLIENT GETNAME;INCR n;EXEC", "RPUSH list" + " e" * 2100,
)  # fmt: skip


def commands_of(lines):
    return [command.encode().split() for line in lines for command in line.split(";")]


def poll(node):
    for _ in range(2 if node.gate is not None else 0):
        node.gate._poll()


def run(node, client):
    received = b""
    for _ in range(40):
        poll(node)
        node.settle()
        node.node.fire_timers()
        received += client.taken()
    return received


@pytest.fixture
def node():
    with closing(SteppedNode(has_front=True, key_bytes_max=1024)) as node:
        node.gate.poll_ns_max = 1 << 62
        node.gate._front.limit(1024, 1024)
        yield node


@pytest.mark.parametrize("other", OTHERS, ids=lambda other: other[:12])
@pytest.mark.parametrize("counts", [(15, 0), (0, 15), (7, 7), (3, 15, 3)], ids=str)
def test_only_the_other_command_reaches_python_and_all_share_one_entry(node, other, counts):
    client = node.connect()
    lines = [line for count in counts for line in (other, *["INCR m"] * count)][1:]
    client.send(commands_of(lines))
    run(node, client)
    assert client.connection.parsed_bytes == len(encode_commands(commands_of([other]))) * (len(counts) - 1)
    assert len(node.node.payloads()) == 1
    assert node.ask(client, "INCR m") == b":%d\r\n" % (sum(counts) + 1)


def test_client_that_never_waits_for_its_replies_returns_to_batches_after_another_command(node):
    client = node.connect()
    client.send(commands_of(["SWAPDB 5 6"]))
    before = client.connection.parsed_bytes
    for _ in range(3):
        client.send(commands_of(["INCR n"]))
    assert (run(node, client), client.connection.parsed_bytes) == (b"+OK\r\n:1\r\n:2\r\n:3\r\n", before)


def test_writes_after_a_pause_in_their_pipeline_wait_for_its_end(node):
    client = node.connect()
    client.send(commands_of(["CLIENT PAUSE 100000 WRITE", *["INCR n"] * 20]))
    poll(node)
    node.settle()
    assert (client.taken(), node.node.payloads()) == (b"+OK\r\n", [])


def test_commands_around_another_keep_their_order_when_their_entry_is_retried(node):
    client = node.connect()
    client.send(commands_of(["RPUSH q a", "RPUSH q b", "RPUSH q " + "c" * 1100, "RPUSH q d", "RPUSH q e"]))
    node.turn()
    node.node.refuse(NotLeading(None))
    node.node.lead("n1", node.node.driver.term + 1, is_leader=True)
    assert run(node, client) == b":1\r\n:2\r\n:3\r\n:4\r\n:5\r\n"
    assert node.ask(client, "LPOS q b", "LPOS q d") == b":1\r\n:3\r\n"


@pytest.mark.parametrize("arguments", [100, 2000])
def test_command_with_many_arguments_is_batched_wherever_reads_cut_it(node, arguments):
    client = node.connect()
    data = encode_commands(commands_of(["MSET" + "".join(f" k{at} v" for at in range(arguments // 2))] * 3))
    for start in range(0, len(data), 997):
        client.send_bytes(data[start : start + 997])
    assert (run(node, client), client.connection.parsed_bytes) == (b"+OK\r\n" * 3, 0)


def test_command_of_many_values_that_each_fit_a_batch_may_be_larger_than_the_read_buffer():
    with closing(SteppedNode(has_front=True)) as node:
        client = node.connect()
        data = encode_commands([[b"RPUSH", b"q", *[b"v" * 16_000] * 60]])
        for start in range(0, len(data), 16_000):
            client.send_bytes(data[start : start + 16_000])
            node.turn()
        assert run(node, client) == b":60\r\n"


@pytest.mark.parametrize(
    "lines",
    [
        ["SETBIT a 1600000 1", "RENAME a b{n}"],
        ["SETRANGE a{n} 200000 x"],
        ["COPY large c{n}"],
        ["MULTI;SETRANGE a{n} 100000 x;COPY a{n} b{n};EXEC"],
    ],
    ids=lambda lines: lines[-1],
)
def test_batched_writes_that_add_far_more_than_their_size_do_not_overshoot_maxmemory(lines):
    with closing(SteppedNode(has_front=True, maxmemory=8 << 20)) as node:
        clients = [node.connect() for _ in range(10)]
        node.ask(clients[0], "SETRANGE large 200000 x", "SETBIT a 1600000 1")
        for at, client in enumerate(clients):
            client.send(commands_of([line.format(n=f"{at}.{n}") for n in range(16) for line in lines]))
        assert b"OOM" in b"".join(run(node, client) for client in clients)
        assert node.node.machine.memory.used_bytes < 10 << 20
        assert node.node.replica.reserved_memory.size_bytes == 0


def test_batched_appends_are_refused_at_the_limit_of_a_value_like_others():
    with closing(SteppedNode(has_front=True, key_bytes_max=1024, value_bytes_max=4096)) as node:
        client, line = node.connect(), "APPEND s " + "v" * 1000
        client.send(commands_of([";".join(["MULTI", *[line] * 5, "EXEC"])]))
        assert b"EXECABORT" in run(node, client)
        assert [node.ask(client, line)[:1] for _ in range(5)] == [b":"] * 4 + [b"-"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(2, 8)))
def test_random_mixed_pipelines_get_the_replies_of_commands_that_are_sent_one_by_one(seed):
    rng = Random(seed)
    with closing(SteppedNode(has_front=True)) as front, closing(SteppedNode(has_front=False)) as python:
        ours, theirs = front.connect(), python.connect()
        for _ in range(60):
            lines = []
            for _ in range(rng.randint(1, 4)):
                lines += [rng.choice(["INCR n", "GET n", "INCR m"]) for _ in range(rng.choice([0, 1, 3, 14]))]
                lines += [rng.choice(ALL_KINDS)] * (rng.random() < 0.9)
            # Redis too decides about memory when a command arrives, and a refused RPUSH would block its BLPOP.
            if any("maxmemory" in line for line in lines):
                lines = [line for line in lines if "BLPOP" not in line] + ["CONFIG SET maxmemory 0"]
            data = encode_commands(commands := commands_of(lines))
            cut = rng.choice([0, rng.randrange(len(data) + 1)])
            for piece in filter(None, (data[:cut], data[cut:])):
                ours.send_bytes(piece)
                if rng.random() < 0.5:
                    front.turn()
            expected = b""
            for command in commands:
                theirs.send([command])
                python.settle()
                expected += run(python, theirs) if theirs.connection.holds else theirs.taken()
            # HELLO shows the client's id, which is the same on both nodes.
            assert run(front, ours) == expected, lines


@pytest.mark.parametrize("other", OTHERS, ids=lambda other: other[:12])
def test_commands_that_are_read_in_the_poll_that_hands_over_another_stay_behind_it_in_a_retry(node, other):
    client = node.connect()
    expected = node.ask(client, other) if ";" not in other else b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n:1\r\n"
    # One pass for each poll, so that the second part arrives while the other command waits for the next one.
    node.gate.poll_ns_max = 1
    client.send(commands_of([*["INCR m"] * 7, other]))
    client.send(commands_of(["INCR m"] * 7))
    poll(node)
    node.node.turn()
    node.node.lead(None, node.node.driver.term + 1)
    node.node.refuse(NotLeading(None))
    node.node.lead("n1", node.node.driver.term + 1, is_leader=True)
    counts = [b":%d\r\n" % number for number in range(1, 15)]
    assert run(node, client) == b"".join([*counts[:7], expected, *counts[7:]])
