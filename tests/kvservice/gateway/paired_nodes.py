"""A node that a test advances step by step, with Redis clients: served by the compiled front, or by Python alone."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from types import SimpleNamespace

from kvservice.gateway.connection import Connection
from kvservice.gateway.outbox import Outbox
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.limits import Limits
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.fake_node import FakeNode


class CountingConnection(Connection):
    parsed_bytes = 0
    """The input that reached Python."""

    def data_received(self, data):
        self.parsed_bytes += len(data)
        super().data_received(data)


class PythonClient(asyncio.Transport):
    """A client, and the transport of its connection."""

    def __init__(self, node, connection):
        super().__init__()
        self.connection, self._node, self._received, self._is_closed = connection, node, b"", False
        connection.connection_made(self)
        # Over a socket, the replies to MULTI and the queued commands are sent as one.
        connection.fd = 0

    def send(self, commands):
        self.send_bytes(encode_commands(commands))

    def send_bytes(self, data):
        self.connection.data_received(data)

    def leave(self):
        if not self.connection.eof_received():
            self.close()

    def taken(self):
        received, self._received = self._received, b""
        return received

    def write(self, data):
        self._received += data

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._node.node.soon.append(lambda: self.connection.connection_lost(None))

    abort = close

    def pause_reading(self):
        self.is_reading = False

    def resume_reading(self):
        self.is_reading = True

    def is_closing(self):
        return self._is_closed

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def get_write_buffer_size(self):
        return 0


class FrontClient:
    """A client on a pair of sockets."""

    def __init__(self, node, connection):
        self.connection, self._node = connection, node
        self.socket, self.served = socket.socketpair()
        self.socket.setblocking(False)
        self.served.setblocking(False)
        node.gate.connect(self.served, connection)

    def send(self, commands):
        self.send_bytes(encode_commands(commands))

    def send_bytes(self, data):
        self.socket.sendall(data)
        self._node.gate._poll()

    def leave(self):
        self.socket.shutdown(socket.SHUT_WR)
        self._node.gate._poll()

    def taken(self):
        received = b""
        with suppress(BlockingIOError):
            while more := self.socket.recv(1 << 20):
                received += more
        return received


class SteppedNode:
    def __init__(self, *, has_front, level=NEWEST_LEVEL, **settings):
        self.node = node = FakeNode(protected_mode=False, **settings)
        node.machine.reported_level = level
        node.machine.tables.of(FeatureLevel).raise_to(level)
        self._loop = SimpleNamespace(
            call_soon=node.soon.append,
            call_later=lambda seconds, act, *arguments: node.timers.append((seconds, lambda: act(*arguments))),
            call_exception_handler=self._fail,
            add_reader=lambda *_arguments: None,
            time=lambda: 0.0,
        )
        self._limits, self._outbox = Limits(), Outbox(node.soon.append)
        self.gate = node.new_gate(self._limits, self._loop) if has_front else None
        if self.gate is not None:
            self.gate.config_changed()
        self.clients = []

    @staticmethod
    def _fail(context):
        raise context["exception"]

    def connect(self):
        connection = self.node.new_connection(CountingConnection, self._limits, self._loop, self._outbox)
        self.clients.append((PythonClient if self.gate is None else FrontClient)(self, connection))
        return self.clients[-1]

    def turn(self):
        """Run the event loop until it is idle."""
        if self.gate is not None:
            self.gate.flush()
        while self.node.soon:
            self.node.soon.popleft()()
        self.node.connections.check_invariants()
        if self.gate is not None:
            self.gate.check_invariants()

    def settle(self):
        """Commit entries and end rounds until there are no more."""
        self.turn()
        while self.node.driver.queued or self.node.driver.reads:
            self.node.commit()
            self.node.end_round()
            self.turn()

    def ask(self, client, *lines):
        """Send commands in one piece, and return the bytes that come back."""
        client.send([line.encode().split() for line in lines])
        self.settle()
        return client.taken()

    def close(self):
        for client in self.clients if self.gate is not None else ():
            client.socket.close()
            client.served.close()
