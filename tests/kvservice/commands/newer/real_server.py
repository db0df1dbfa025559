"""A real server that answers the steps of a conversation deterministically.

Its clock is frozen and its active expiry is off. When time passes, everything that is due is removed before the next
command, so no answer depends on when the server's timers run.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

import hiredis

from tests.harness.frozen_clock import FrozenOracle
from tests.harness.oracle import READ_BYTES, TIMEOUT_S, VALKEY_9_1, Server
from tests.harness.resp2 import bulk_of, encode_command, parts_of
from tests.harness.several_clients import replies_in
from tests.kvservice.commands.makers import DATABASES, Call
from tests.kvservice.commands.newer.replies import Replies
from tests.kvservice.commands.newer.steps import Step, word_of
from tests.kvservice.fake_node import START_MS

SETUP = [
    b"CONFIG SET notify-keyspace-events EAn".split(),
    b"ACL SETUSER reader on nopass +@all %R~*".split(),
    b"ACL SETUSER writer on nopass +@all %W~*".split(),
    b"ACL SETUSER onlya on nopass +@all ~a".split(),
]
USERS = [command[2] for command in SETUP[1:]]
SUBSCRIBE = [b"PSUBSCRIBE", b"__keyevent@*"]


def events_in(messages: Iterable[bytes]) -> tuple[str, ...]:
    """Return the events in raw RESP2 messages."""
    events = []
    for message in messages:
        channel, key = map(bulk_of, parts_of(message)[2:])
        events.append(f"{channel.removeprefix(b'__keyevent@').replace(b'__', b'').decode()}:{word_of(key)}")
    return tuple(events)


def events_of_expiry(events: tuple[str, ...]) -> tuple[str, ...]:
    """Return each event once, sorted. When a read expires the last field of a hash, Redis reports only its del."""
    return tuple(sorted({*events} - {event.replace(":del:", ":hexpired:") for event in events if ":del:" in event}))


class RealServer(FrozenOracle):
    def __init__(self, server: Server) -> None:
        super().__init__("--enable-debug-command", "yes", "--hz", "500", server=server, now_ms=START_MS)
        self._client, self._listener = self.connect(), self.connect()
        self.send([*SETUP, [b"DEBUG", b"SET-ACTIVE-EXPIRE", b"0"]])
        self._listener.send([SUBSCRIBE])

    def close(self) -> None:
        for connection in ("_client", "_listener"):
            if hasattr(self, connection):
                getattr(self, connection).socket.close()
        super().close()

    def begin(self) -> None:
        """Begin a conversation."""
        self._client.send([[b"RESET"], [b"FLUSHALL"], [b"SCRIPT", b"FLUSH"]])
        self.set_now(START_MS)
        self._replies = Replies()
        self._counted = self._changes()

    def ask(self, *words: bytes | int) -> object:
        """Ask on a connection that is not part of the conversation."""
        reader = hiredis.Reader()
        reader.feed(self.send([[b"%d" % word if isinstance(word, int) else word for word in words]])[0])
        return reader.gets()

    def keys(self, db: int) -> dict[bytes, bytes]:
        """Select a database for ``ask``; return its keys with their types."""
        self.ask(b"SELECT", db)
        return {key: self.ask(b"TYPE", key) for key in sorted(self.ask(b"KEYS", b"*"))}

    def say(self, command: Call) -> Step:
        self._client.socket.sendall(encode_command(command))
        received = b""
        while not replies_in(received):
            chunk = self._client.socket.recv(READ_BYTES)
            assert chunk, f"{self.server.name} has stopped at {command}"
            received += chunk
        before, self._counted = self._counted, self._changes()
        return Step(command, 0, self._replies.comparable(command, received), self._events(), self._counted - before)

    def pass_ms(self, duration_ms: int) -> Step:
        """Let time pass, and a little more if something would expire just then: servers disagree about that moment."""
        deadlines = {db: {key: self._deadlines(key, kind) for key, kind in self.keys(db).items()} for db in DATABASES}
        taken = {ms for keys in deadlines.values() for own, fields in keys.values() for ms in (own, *fields.values())}
        while self.now_ms + duration_ms in taken:
            duration_ms += 1
        self.set_now(self.now_ms + duration_ms)
        lengths = {}
        for db, keys in deadlines.items():
            self.ask(b"SELECT", db)
            for key, (_, fields) in keys.items():
                due = [field for field, deadline in fields.items() if 0 <= deadline < self.now_ms]
                if self.ask(b"EXISTS", key) and due:
                    # Redis removes them when they are read; its active expiry is late for a deadline that was made
                    # earlier. Valkey removes them only actively.
                    self.send([[b"HEXISTS", key, field] for field in due])
                    lengths[db, key] = len(fields) - len(due)
        if lengths and self.server == VALKEY_9_1:
            self._expire_fields(lengths)
        self._counted = self._changes()
        return Step([], duration_ms, "", events_of_expiry(self._events()), 0)

    def _deadlines(self, key: bytes, kind: bytes) -> tuple[int, dict[bytes, int]]:
        """Return the deadline of a key, and those of its fields."""
        fields = self.ask(b"HKEYS", key) if kind == b"hash" else []
        deadlines = fields and self.ask(b"HPEXPIRETIME", key, b"FIELDS", len(fields), *fields)
        return self.ask(b"PEXPIRETIME", key), dict(zip(fields, deadlines, strict=True))

    def _expire_fields(self, lengths: dict[tuple[int, bytes], int]) -> None:
        self.ask(b"DEBUG", b"SET-ACTIVE-EXPIRE", 1)
        deadline = time.monotonic() + TIMEOUT_S
        for (db, key), length in lengths.items():
            self.ask(b"SELECT", db)
            while self.ask(b"HLEN", key) != length:
                assert time.monotonic() < deadline, f"{self.server.name} keeps expired fields of {key}"
                time.sleep(0.001)
        self.ask(b"DEBUG", b"SET-ACTIVE-EXPIRE", 0)

    def _changes(self) -> int:
        return int(self.ask(b"INFO", b"persistence").partition(b"rdb_changes_since_last_save:")[2].split()[0])

    def _events(self) -> tuple[str, ...]:
        messages = self._listener.send([[b"PING"]])
        while len(parts_of(messages[-1])) == 4:
            messages.append(self._listener.receive())
        return events_in(messages[:-1])
