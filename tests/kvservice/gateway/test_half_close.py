"""All that a client has sent before it closes its sending side runs and is answered, as if it had stayed."""

from contextlib import closing

import pytest

from kvservice.gateway.connection import ABANDONED
from kvservice.protocol.encoding import encode_commands
from tests.kvservice.gateway.paired_nodes import SteppedNode

FRONTS = [False, True]
SKIPPED = {"quit", "shutdown", "client|kill", "client|pause", "monitor", "sync", "save"}
"""These end the connection, hold its replies back, or need a disk."""
WAITING = ["KEYS *", "CONFIG SET timeout 0", "EVAL return(1) 0", "SELECT 1", "WATCH n", "FT.SEARCH none *"]
BLOCKING = ["BLPOP queue 0", "BLMOVE queue other LEFT LEFT 0", "BZPOPMIN ranks 0", "XREAD BLOCK 0 STREAMS events 0"]


def commands_of(*lines):
    return [line.encode().split() for line in lines]


def finish(node):
    for _ in range(10):
        node.settle()
        node.node.fire_timers()
    node.settle()


def prepared(has_front, *, in_rounds=False):
    node = SteppedNode(has_front=has_front)
    node.ask(node.connect(), "RPUSH queue a b", "ZADD ranks 1 a 2 b", "XADD events 1-1 f v", "SET brief v PX 1")
    node.node.driver.reads_at_once = not in_rounds
    node.node.driver.now_ms += 2
    return closing(node)


def received(has_front, data, *, leaves, in_rounds=False):
    with prepared(has_front, in_rounds=in_rounds) as node:
        client = node.connect()
        client.send_bytes(data)
        if leaves:
            client.leave()
        finish(node)
        assert client.connection.is_closed or not leaves
        return client.taken()


@pytest.mark.parametrize("has_front", FRONTS)
@pytest.mark.parametrize("in_rounds", [False, True])
@pytest.mark.parametrize("between", [*WAITING, *BLOCKING])
def test_half_closed_pipeline_gets_the_replies_of_an_open_one(has_front, in_rounds, between):
    data = encode_commands(commands_of("INCR n", between, "INCR n", between, "INCR n"))
    expected = received(has_front, data, leaves=False, in_rounds=in_rounds)
    assert expected.endswith((b":3\r\n", b":2\r\n"))
    assert received(has_front, data, leaves=True, in_rounds=in_rounds) == expected


def test_no_node_command_ends_a_half_closed_pipeline_early():
    with closing(SteppedNode(has_front=False)) as node:
        specs = [spec for spec in node.node.replica.table.with_subcommands() if not spec.is_data]
        for spec in specs:
            if spec.name in SKIPPED or "subscribe" in spec.name or spec.name == "multi":
                continue
            args = spec.name.encode().split(b"|")
            args += [b"1"] * (spec.arity_min - len(args))
            client = node.connect()
            client.send([[b"SET", b"n", b"0"], args, [b"ECHO", b"end"]])
            client.leave()
            finish(node)
            assert client.taken().endswith(b"end\r\n"), spec.name


@pytest.mark.parametrize("has_front", FRONTS)
def test_half_closed_read_that_needs_an_entry_after_its_round_is_answered(has_front):
    data = encode_commands(commands_of("GET brief"))
    assert received(has_front, data, leaves=True, in_rounds=True) == b"$-1\r\n"


def test_commands_before_a_protocol_error_are_all_answered():
    data = encode_commands(commands_of("INCR n", "KEYS n", "INCR n")) + b"*x\r\n"
    assert received(False, data, leaves=False).startswith(b":1\r\n*1\r\n$1\r\nn\r\n:2\r\n-ERR Protocol error")


@pytest.mark.parametrize("has_front", FRONTS)
@pytest.mark.parametrize(
    ("lines", "replies"),
    [
        (["BLPOP queue 0"], b""),
        (["BLPOP queue 0", "QUIT"], f"-ERR {ABANDONED}\r\n".encode()),
        (["BLPOP empty 0", "BLPOP empty 0"], f"-ERR {ABANDONED}\r\n".encode()),
        (["INCR n", "BLPOP empty 0"], b":1\r\n"),
        (["INCR n", "BLPOP empty 0", "DEL queue"], b":1\r\n"),
    ],
)
def test_client_that_leaves_during_a_pop_or_blocks_afterwards_takes_no_element(has_front, lines, replies):
    with prepared(has_front) as node:
        client, other = node.connect(), node.connect()
        client.send(commands_of(*lines))
        client.leave()
        node.settle()
        # No timer has fired yet.
        node.ask(other, "RPUSH empty c")
        finish(node)
        assert (client.taken(), client.connection.is_closed) == (replies, True)
        assert node.ask(other, "LLEN queue", "LLEN empty") == b":2\r\n:1\r\n"


def test_commands_after_quit_do_not_run_while_earlier_replies_are_unsent():
    with prepared(False) as node:
        client = node.connect()
        client.connection.pause_writing()
        client.send(commands_of("INCR n", "QUIT", "INCR n"))
        node.settle()
        client.connection.resume_writing()
        node.settle()
        assert (client.taken(), client.connection.is_closed) == (b":1\r\n+OK\r\n", True)
