"""One server with named clients, and all that can be observed after each of their steps.

Guarantees: nothing here sleeps for a step to end. A step is over when the server has received it, and has then answered
enough writes on another connection, one after the other: each of those follows all that the server had proposed before.
The clients themselves are sent nothing but their steps, because any command would change their state.
"""

from __future__ import annotations

import fcntl
import re
import socket
import struct
import termios
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from tests.checkers.client_steps import WORDS, Step
from tests.harness.oracle import TIMEOUT_S, Connection
from tests.harness.resp2 import bulk_of, encode_command, parts_of
from tests.harness.several_clients import MODULES, MONITORED, OF_SCRIPT, replies_in, shown

BARRIER = "UNLINK barrier"
OWN_COMMANDS = frozenset({"unlink", "info", "client|list", "client|id", "acl|log", "debug"})
"""What only this module sends, and as often as each server needs. These are left out of the statistics."""
ENTRIES_PER_COMMAND = 2
"""The most log entries that a command needs one after the other, such as a script and then the clients it serves."""
STOPPING = re.compile(rb" cmd=(acl\|setuser|client\|kill|exec) .* held=\S*reply")
"""A client whose command waits for the earlier writes of others. A timer ends that wait, and not the next write."""
FIRST_ID = 200
"""Client ids are above all other numbers in replies, so that they can be replaced by names."""
CLIENT_FIELDS = ("flags", "db", "sub", "psub", "ssub", "multi", "user", "redir", "resp")
COUNTERS = (
    "keyspace_hits", "keyspace_misses", "expired_keys", "total_error_replies", "acl_access_denied_cmd",
    "acl_access_denied_key", "acl_access_denied_channel", "acl_access_denied_auth",
)  # fmt: skip
GAUGES = (
    "blocked_clients", "total_blocking_keys", "total_blocking_keys_on_nokey", "tracking_clients",
    "tracking_total_prefixes", "pubsub_channels", "pubsub_patterns", "pubsubshard_channels",
)  # fmt: skip
LOG_FIELDS = (b"count", b"reason", b"context", b"object", b"username")


class Seen(NamedTuple):
    """What a server shows after a step."""

    received: dict[str, list[str]]
    """Each client's replies and pushes since the step began."""
    counted: Counter[str]
    """By how much the counters of INFO have grown."""
    gauges: dict[str, str]
    clients: dict[str, dict[str, str]]
    acl_log: list[str]


class Served:
    """A server and its clients, which connect when they are first named, and again after they were closed."""

    def __init__(self, connect: Callable[[], socket.socket]) -> None:
        self._connect = connect
        self._sockets: dict[str, socket.socket] = {}
        self._unread: dict[str, bytes] = {}
        self._ids: dict[str, str] = {}
        self._names: dict[str, str] = {}
        """The name of each id, also of closed connections."""
        self._received: dict[str, list[str]] = {}
        self._counters: Counter[str] = Counter()
        self._control = Connection(self._connect())
        for _ in range(FIRST_ID):
            with self._connect() as other:
                Connection(other).send([[b"CLIENT", b"ID"]])
        self.ask("DEBUG SET-ACTIVE-EXPIRE 0")

    def close(self) -> None:
        """Close all connections."""
        for peer in (*self._sockets.values(), self._control.socket):
            peer.close()

    def ask(self, line: str) -> bytes:
        """Run a command on the connection that is none of the clients."""
        [reply] = self._control.send([line.encode().split()])
        assert not reply.startswith(b"-"), (line, reply)
        return reply

    def begin(self) -> None:
        """Begin a conversation: no clients, no keys, and two users that may do everything."""
        for peer in self._sockets.values():
            peer.close()
        self._sockets.clear()
        self._names.clear()
        _until(lambda: bulk_of(self.ask("CLIENT LIST")).count(b"\n") == 1)
        self._control.send([[b"CONFIG", b"SET", b"notify-keyspace-events", b""]])
        for line in (
            "FLUSHALL",
            "ACL LOG RESET",
            *(f"ACL SETUSER {u} reset on nopass ~* &* +@all" for u in WORDS["user"]),
        ):
            self.ask(line)
        self.settle(1)
        self._counters = self._read_info()[0]

    def play(self, step: Step) -> None:
        """Carry out a step, and wait until it is over."""
        self._received = {}
        has_expired = bool(step.expired) and self.ask(f"PEXPIRE {step.expired} 1") == b":1\r\n"
        if has_expired:
            self.settle(1)
            expiring = self._count_expiring()
            # Any longer time would do as well: nothing removes the key meanwhile.
            time.sleep(0.005)
        commands = [[self._word(word) for word in command] for command in step.commands]
        peer = self._socket_of(step.client)
        peer.sendall(b"".join(map(encode_command, commands)))
        _until(lambda: not struct.unpack("i", fcntl.ioctl(peer, termios.TIOCOUTQ, bytes(4)))[0])
        self.settle(len(commands))
        for command in step.commands:
            if command[:2] in (["ACL", "SETUSER"], ["CLIENT", "KILL"], ["EXEC"]):
                _until(lambda: not STOPPING.search(self.ask("CLIENT LIST")))
                self.settle(len(commands))
        if has_expired:
            self.ask("DEBUG SET-ACTIVE-EXPIRE 1")
            _until(lambda: self._count_expiring() < expiring)
            if bulk_of(parts_of(self.ask("CONFIG GET notify-keyspace-events"))[1]):
                # The log has removed the key, and the next round of housekeeping counts it.
                _until(lambda: self._read_info()[0]["expired_keys"] > self._counters["expired_keys"])
            self.ask("DEBUG SET-ACTIVE-EXPIRE 0")
            self.settle(1)

    def _count_expiring(self) -> int:
        return sum(map(int, re.findall(rb"\bexpires=(\d+)", self.ask("INFO keyspace"))))

    def settle(self, commands: int) -> None:
        """Wait until the server has finished so many commands that it has read, and all that follows from them."""
        for _ in range(ENTRIES_PER_COMMAND * commands + 2):
            self.ask(BARRIER)

    def look(self) -> Seen:
        """Return what can be observed of the last step."""
        self._receive()
        counters, gauges = self._read_info()
        clients = {}
        for line in bulk_of(self.ask("CLIENT LIST")).decode().splitlines():
            fields = dict(field.split("=", 1) for field in self._named(line).split())
            if fields["id"].startswith("{"):
                fields["flags"] = "".join(sorted(set(fields["flags"]) - {"U", "N"}))
                clients[fields["id"][1]] = {name: fields[name] for name in CLIENT_FIELDS}
        acl_log = []
        for entry in map(parts_of, parts_of(self.ask("ACL LOG 128"))):
            values = dict(zip(map(bulk_of, entry[::2]), entry[1::2], strict=True))
            acl_log.append(" ".join(shown(values[name]) for name in LOG_FIELDS))
        counted, self._counters = counters - self._counters, counters
        return Seen(dict(self._received), counted, gauges, clients, acl_log)

    def _receive(self) -> None:
        for name, peer in [*self._sockets.items()]:
            is_closed = False
            with suppress(BlockingIOError):
                while not is_closed:
                    try:
                        chunk = peer.recv(1 << 16)
                    except ConnectionResetError:
                        chunk = b""
                    self._unread[name] += chunk
                    is_closed = not chunk
            replies = replies_in(self._unread[name])
            self._unread[name] = self._unread[name][sum(map(len, replies)) :]
            texts = [self._comparable(shown(reply)) for reply in replies + [b""] * is_closed]
            if texts := [text for text in texts if not _is_own(text)]:
                self._received.setdefault(name, []).extend(texts)
            if is_closed:
                self._sockets.pop(name).close()

    def _comparable(self, text: str) -> str:
        text = OF_SCRIPT.sub("<time>", MONITORED.sub(r"<time> [\1]", MODULES.sub("", text)))
        return re.sub(r'("version"[:,]) "[\d.]+"', r"\1 <version>", self._named(text))

    def _named(self, text: str) -> str:
        return re.sub(r"\b\d{3,}\b", lambda found: self._names.get(found[0], found[0]), text)

    def _read_info(self) -> tuple[Counter[str], dict[str, str]]:
        lines = bulk_of(self.ask("INFO clients stats commandstats errorstats")).decode().split()
        fields = dict(line.split(":", 1) for line in lines if ":" in line)
        counters = Counter({name: int(fields[name]) for name in COUNTERS})
        for name, value in fields.items():
            if name.startswith(("cmdstat_", "errorstat_")) and name.partition("_")[2] not in OWN_COMMANDS:
                counters.update({f"{name} {kind}": int(n) for kind, n in re.findall(r"(\w*calls|count)=(\d+)", value)})
        return counters, {name: fields[name] for name in GAUGES}

    def _word(self, word: str) -> bytes:
        if word.startswith("{"):
            self._socket_of(word[1])
            return self._ids[word[1]].encode()
        return word.encode()

    def _socket_of(self, name: str) -> socket.socket:
        if name not in self._sockets:
            peer = self._sockets[name] = self._connect()
            self._ids[name] = shown(Connection(peer).send([[b"CLIENT", b"ID"]])[0])
            self._names[self._ids[name]] = f"{{{name}}}"
            self._unread[name] = b""
            peer.setblocking(False)
        return self._sockets[name]


def _is_own(text: str) -> bool:
    """Return whether a line of MONITOR shows a command of this module."""
    return re.match(r'<time> \[\d+\] "(UNLINK|INFO|CLIENT" "ID)"', text) is not None


def _until(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, "the server does not get there"
        time.sleep(0.0005)
