"""A read that arrives while the process is stopped is judged by the clocks as they are afterwards."""

from __future__ import annotations

import time
from contextlib import closing

import pytest

from kvservice.protocol.encoding import encode_commands
from tests.harness.waiting import until
from tests.kvservice.gateway.paired_nodes import SteppedNode

TTL_MS = 1000
# The front runs these by their functions, as a transaction, and not at all.
READS = ("GET k", "MGET k k", "PTTL k", "HGET h f", "MULTI; GET k; HGET h f; EXEC", "KEYS k")


@pytest.fixture
def stepped():
    with closing(SteppedNode(has_front=True)) as node:
        writes = f"SET k old PX {TTL_MS}", "HSET h f old", f"HPEXPIRE h {TTL_MS} FIELDS 1 f"
        assert node.ask(node.connect(), *writes) == b"+OK\r\n:1\r\n*1\r\n:1\r\n"
        yield node


def encoded(lines):
    return encode_commands([line.encode().split() for line in lines.split(";")])


def read_during_stop(stepped, read, **changes):
    """Stop a poll between two clients, change the Raft node, and let the second one send a read; return that client."""
    first, second, reader = (stepped.connect() for _ in range(3))

    def stop():
        stopped_s = time.monotonic()
        until(lambda: time.monotonic() > stopped_s + 0.001, "the next millisecond of the real clock")
        vars(stepped.node.driver).update(changes)
        reader.socket.sendall(encoded(read)[1:])
        return 2

    second.connection.fast_path_protocol = stop
    first.socket.sendall(encoded("GET k"))
    # So much input that the front routes it before it reads from the next client.
    second.socket.sendall(encoded("PING") * 1000)
    reader.send_bytes(encoded(read)[:1])
    stepped.turn()
    assert (first.taken(), second.taken()) == (b"$3\r\nold\r\n", b"+PONG\r\n" * 1000)
    return reader


@pytest.mark.parametrize("read", READS)
def test_read_waits_for_majority_if_leader_lease_ended_while_process_was_stopped(stepped, read):
    expected = stepped.ask(stepped.connect(), *read.split(";"))
    reader = read_during_stop(stepped, read, reads_at_once=False)
    early = reader.taken()
    assert early != expected
    stepped.settle()
    assert early + reader.taken() == expected


@pytest.mark.parametrize("read", READS)
def test_read_does_not_see_key_or_field_that_expired_while_process_was_stopped(stepped, read):
    before = stepped.ask(stepped.connect(), *read.split(";"))
    reader = read_during_stop(stepped, read, now_ms=stepped.node.driver.now_ms + TTL_MS + 1)
    stepped.settle()
    assert reader.taken() == stepped.ask(reader, *read.split(";")) != before


def test_read_stays_on_fast_path_if_leader_lease_outlasts_stop_of_process(stepped):
    reader = read_during_stop(stepped, "PTTL k", now_ms=stepped.node.driver.now_ms + 100)
    assert (reader.taken(), reader.connection.parsed_bytes) == (b":900\r\n", 0)


def test_read_waits_for_majority_if_command_of_another_client_in_same_poll_ended_leader_lease(stepped):
    first, second, reader = (stepped.connect() for _ in range(3))
    second.connection.data_received = lambda _text: setattr(stepped.node.driver, "reads_at_once", False)
    first.socket.sendall(encoded("GET k"))
    second.socket.sendall(encoded("FAILOVER"))
    reader.send_bytes(encoded("GET k"))
    stepped.turn()
    assert (first.taken(), reader.taken()) == (b"$3\r\nold\r\n", b"")


def test_input_that_was_received_does_not_run_if_command_of_another_client_in_same_poll_closed_its_client(stepped):
    killer, victim, other = (stepped.connect() for _ in range(3))
    killer.connection.data_received = lambda _text: victim.connection.close(after_replies=False)
    killer.socket.sendall(encoded("CLIENT KILL ID 1"))
    victim.socket.sendall(encoded("SET k new"))
    other.send_bytes(encoded("GET k"))
    stepped.settle()
    assert other.taken() == stepped.ask(other, "GET k") == b"$3\r\nold\r\n"
