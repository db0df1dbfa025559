"""The limits of a Redis connection that does not authenticate."""

import asyncio

import pytest

from kvservice.gateway import logins
from kvservice.gateway.connection import Connection
from kvservice.gateway.outbox import Outbox
from kvservice.node import memory_budget
from kvservice.protocol.limits import UNAUTHENTICATED_BULK_BYTES_MAX, Limits
from kvservice.protocol.reply import Pending
from tests.harness.local_server import WAIT_SECONDS, LocalServer
from tests.kvservice.fake_node import FakeNode, resp
from tests.kvservice.gateway.test_backpressure import OK, QUEUED_BYTES, SET, Client, run
from tests.kvservice.gateway.test_connection import Wire

CLIENTS = 100
WRITE = resp("SET key " + "v" * 2000)
LOGINS = ["AUTH app {}", "HELLO 2 AUTH app {}"]


async def test_login_timeout_closes_only_unauthenticated_connections(tmp_path, monkeypatch):
    monkeypatch.setattr(logins, "LOGIN_SECONDS", 0.0)
    node = LocalServer(tmp_path)
    replies, client = await node.connect()
    client.write(b"CONFIG SET requirepass a-long-password\r\n")
    assert await replies.readline() == b"+OK\r\n"
    reader, silent = await node.connect()
    assert await asyncio.wait_for(reader.read(), WAIT_SECONDS) == b""
    client.write(b"PING\r\n")
    assert await replies.readline() == b"+PONG\r\n"
    client.close()
    silent.close()
    assert await node.stopped() == 0


def caller_of(node):
    loop, wire = asyncio.get_running_loop(), Wire()
    connection = node.new_connection(Connection, Limits(), loop, Outbox(loop.call_soon), logins.Logins())
    connection.connection_made(wire)
    return connection, wire


async def test_input_of_unauthenticated_client_is_parsed_in_small_parts_and_uses_no_shared_buffer():
    node = FakeNode(requirepass="a-long-password")
    connection, _wire = caller_of(node)
    connection.data_received(b"x\n" * 8000)
    assert 0 < node.stats.error_replies <= 512
    assert node.replica.this_node.buffers.held_bytes == 0
    connection.connection_lost(None)


async def test_a_caller_that_reads_no_replies_is_closed_unless_it_has_authenticated():
    node = FakeNode(requirepass="a-long-password")
    for password, is_closed in ((b"wrong", True), (b"a-long-password", False)):
        connection, _wire = caller_of(node)
        connection.data_received(b"AUTH %b\r\n" % password)
        connection.pause_writing()
        assert connection.is_closed == is_closed
        connection.connection_lost(None)


def set_password(node, password):
    administrator = node.peer()
    administrator.authenticated = True
    node.run(administrator, f"ACL SETUSER app on >{password} ~* +@all")
    assert node.replica.this_node.permissions.knows(b"app", password.encode())


def node_with_user(password):
    node = FakeNode(requirepass="a-long-password")
    set_password(node, password)
    return node


def served_count(clients):
    return sum(client.sent.endswith(OK) and not client.connection.is_closed for client in clients)


@pytest.mark.parametrize("login", LOGINS)
async def test_clients_that_send_a_write_with_their_password_are_served_by_a_node_that_had_no_room(monkeypatch, login):
    monkeypatch.setattr(memory_budget, "QUEUED_BYTES_MAX", QUEUED_BYTES)
    node, waiting = node_with_user("secret"), logins.Logins()
    await run(node, [Client(node, resp("AUTH app secret") + SET * 20)], 20, commits=False)
    assert node.replica.backpressure.is_full
    clients = [Client(node, resp(login.format("secret")) + WRITE, waiting) for _ in range(CLIENTS)]
    await run(node, clients, 3, commits=False)
    assert sum(client.connection.authenticated for client in clients) == CLIENTS
    assert b"".join(node.payloads()).count(WRITE) == 0
    assert node.replica.this_node.buffers.held_bytes > CLIENTS * 2000
    await run(node, clients, 20)
    assert served_count(clients) == CLIENTS
    assert b"".join(node.payloads()).count(WRITE) == CLIENTS


@pytest.mark.parametrize("login", LOGINS)
@pytest.mark.parametrize("length", [2000, UNAUTHENTICATED_BULK_BYTES_MAX])
async def test_clients_whose_long_passwords_arrive_in_parts_are_served(login, length):
    node, waiting = node_with_user("t" * length), logins.Logins()
    text = resp(login.format("t" * length)) + WRITE
    clients = [Client(node, text[: length - 100], waiting) for _ in range(CLIENTS)]
    await run(node, clients, 3)
    for client in clients:
        client.unread = text[length - 100 :]
    await run(node, clients, 10)
    assert served_count(clients) == CLIENTS


@pytest.mark.parametrize("login", [resp("AUTH app " + "t" * 16_000), b"AUTH app " + b"t" * 16_000 + b"\r\n"], ids=len)
async def test_long_password_is_checked_before_the_input_behind_it_counts_against_logins(login):
    node, waiting = node_with_user("t" * 16_000), logins.Logins()
    connections = [Client(node, b"", waiting).connection for _ in range(CLIENTS)]
    for connection in connections:
        connection.data_received(login + SET * 20)
    assert sum(each.authenticated and not each.is_closed for each in connections) == CLIENTS
    for connection in connections:
        connection.connection_lost(None)


async def test_clients_are_not_closed_for_commands_that_were_refused_before_their_login():
    node, waiting = node_with_user("secret"), logins.Logins()
    clients = [Client(node, WRITE, waiting) for _ in range(CLIENTS)]
    await run(node, clients, 5)
    for client in clients:
        client.unread = resp("AUTH app secret")
    await run(node, clients, 3)
    assert served_count(clients) == CLIENTS


async def test_long_write_behind_a_password_that_the_node_has_yet_to_learn_is_served(monkeypatch):
    node, caught_up = node_with_user("old"), Pending()
    monkeypatch.setattr(node.replica.node_commands, "catch_up", lambda: caught_up)
    client = Client(node, resp("AUTH app new", "SET key " + "v" * 50_000), logins.Logins())
    await run(node, [client], 5)
    set_password(node, "new")
    caught_up.resolve(None)
    await run(node, [client], 10)
    assert client.sent == OK * 2


async def test_callers_whose_wrong_passwords_wait_hold_a_limited_amount_of_input(monkeypatch):
    node, waiting = node_with_user("secret"), logins.Logins()
    monkeypatch.setattr(node.replica.node_commands, "catch_up", Pending)
    silent, *callers = [Client(node, b"", waiting).connection for _ in range(CLIENTS)]
    text = resp("AUTH wrong") + SET * 25
    for caller in callers:
        caller.data_received(text)
    is_open = [not caller.is_closed for caller in callers]
    assert (is_open, sum(is_open)) == (sorted(is_open), logins.LARGE_BYTES_MAX // len(text))
    assert (silent.is_closed, node.replica.this_node.buffers.held_bytes) == (False, 0)
