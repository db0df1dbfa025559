"""Simulated clients whose pipelines mix all kinds of commands.

A pipeline has single commands, transactions, scripts, functions and blocking commands in any order. Their effects on a
cell's keys are checked through its history. Each client also runs one *conversation* at a time: a few round trips on
keys outside the cells, whose replies must be consistent.

    watch       EXEC overwrites the value that was read after WATCH, even after a long idle time and a second WATCH
    version     a Txn overwrites the value that was read after the version it compares
    lease       a key is gone once its lease has been revoked
    persist     a key whose TTL was removed is not evicted by a volatile policy
    own writes  a script sees its own writes
    retry       a Txn that is sent again with its request id gets the first reply, even of reads that differ by node

Guarantees: inconsistent replies raise `RuleBroken`.
Leaves to the caller: using a volatile eviction policy if maxmemory is set, so that the cells' keys are not evicted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from hashlib import sha1
from random import Random
from typing import Final

from kvservice.commands.internal import leases, request_ids, txn, versions
from kvservice.errors import RequestError
from kvservice.keyspace.paged_string import PAGE_BYTES
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply, NullArray, Reply, Status
from kvservice.protocol.table import Args
from kvservice.simulation.answers import answer_of
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.scripters import COMMANDS, arguments_for
from kvservice.state_machine.tables.request_ids import prefix_for

Commands = list[list[bytes]]
Conversation = Generator[Commands, list[Reply]]
"""Yields the commands of a round trip and gets their replies."""

PARTS_MAX: Final = 4
SILENCE_US: Final = (14_000_000, 28_000_000)
"""Longer than the leader keeps the WATCH keys of a node that it cannot reach."""
MAXMEMORY: Final = 1 << 20
BALLAST_BYTES: Final = MAXMEMORY // 4
COMMANDS_SHA: Final = sha1(COMMANDS, usedforsecurity=False).hexdigest().encode()
LIBRARY: Final = b"#!lua name=simulated\nredis.register_function('commands', function(KEYS, ARGV)%bend)" % COMMANDS
SOURCE: Final = b"source"
CREATING: Final = (
    (b"XGROUP CREATE %b group $ MKSTREAM", b"stream"),
    (b"XADD %b * field value", b"stream"),
    (b"SUNIONSTORE %b source", b"set"),
    (b"ZUNIONSTORE %b 1 source", b"zset"),
    (b"SORT source ALPHA STORE %b", b"list"),
    (b"COPY source %b", b"set"),
)
"""Commands that name their key in different ways, and the type of what they create."""


class Mixer(Client):
    """A client with mixed pipelines."""

    has_ballast = False
    """Whether the client writes large values to reach maxmemory."""
    meets_other_settings = False
    """Whether the nodes' settings differ. The client then sends what would depend on them, or on other local state."""
    is_slow = False
    """Whether the client stays idle for a long time between WATCH and EXEC."""

    def __init__(
        self,
        name: str,
        clock: VirtualClock,
        random: Random,
        ledger: Ledger,
        servers: Callable[[], list[Server]],
        pause: int,
    ) -> None:
        super().__init__(name, clock, random, ledger, servers, pause)
        self.checked: set[str] = set()
        """The names of the conversation checks that this client has made."""
        self._conversation: Conversation | None = None
        self._next: Commands = []
        """What the conversation sends with the next pipeline."""
        self._received: list[Reply] = []
        self._kinds: deque[str] = deque()
        """For each command of the last pipeline: "conversation", "several" for a transaction or script, or ""."""
        self._silent_until_us = 0
        self._is_trusted = False
        self._unconfirmed: tuple[list[bytes], Reply] | None = None
        """A request that will be sent again, and its first reply."""

    def _connects(self) -> bool:
        if not super()._connects():
            return False
        assert self._session is not None
        # Versions and leases are for gRPC callers, whose sessions are trusted.
        self._is_trusted = self._session.is_trusted = self._random.random() < 0.5
        return True

    def _leave(self) -> None:
        self._end_conversation()
        self._kinds.clear()
        super()._leave()

    def _end_conversation(self) -> None:
        if self._conversation is not None:
            self._conversation.close()
        self._conversation, self._silent_until_us = None, 0

    # ---- pipelines

    def _plan(self) -> Plan:
        if self.is_closing:
            self._end_conversation()
            return super()._plan()
        if self._clock.now_us < self._silent_until_us:
            return []
        is_new = self._conversation is None
        if is_new:
            self._conversation = self._new_conversation()
            self._next = next(self._conversation)
        # A real node requests a version in a call of its own, never in a pipeline with a script.
        # Writes with request ids are passed on as a whole only if they come alone, as they do from gRPC.
        is_alone = self._next[0][0] == versions.GIVE or all(map(_is_set_once, self._next))
        count = 0 if is_alone else self._random.randint(1, PARTS_MAX)
        # Nor does it grant, renew or revoke a lease beside a script or a transaction, which may run on a draft.
        has_scripts = self._next[0][0] not in (leases.GRANT, leases.SET)
        parts = [self._part(has_scripts) for _ in range(count)]
        others = [(kind, asked, args) for kind, plan in parts for asked, args in plan]
        own: list[tuple[str, OpenOperation | None, list[bytes]]] = [("conversation", None, args) for args in self._next]
        # No other EXEC may come between the WATCH of a conversation and its own.
        pipeline = others + own if is_new else own + others
        self._received = []
        self._kinds.extend(kind for kind, _asked, _args in pipeline)
        return [(asked, args) for _kind, asked, args in pipeline]

    def _plan_while_waiting(self) -> Plan:
        return self._single_command_while_waiting()

    def _part(self, has_scripts: bool) -> tuple[str, Plan]:
        """Choose one part of a pipeline."""
        draw = self._random.random()
        if draw < 0.25:
            return "", super()._plan()
        if draw < 0.55 or not has_scripts:
            return "", [(None, args) for args in self._unchecked(has_scripts)]
        asked = self._ledger.transaction(self.name)
        commands = [*asked.commands]
        if self._random.random() < 0.5:
            # Add commands that are rewritten for the log: a random SPOP, or a BLPOP that does not block.
            commands += self._random.choice(
                ([[b"SADD", b"pool", b"a", b"b", b"c"], [b"SPOP", b"pool"]], [[b"BLPOP", b"waited", b"0"]])
            )
        if draw < 0.8:
            return "several", [(None, [b"MULTI"]), *((None, args) for args in commands), (asked, [b"EXEC"])]
        call = self._random.choice(([b"EVAL", COMMANDS], [b"EVALSHA", COMMANDS_SHA], [b"FCALL", b"commands"]))
        keys = self._random.choice(((), asked.cell.keys))
        return "several", [(asked, [*call, b"%d" % len(keys), *keys, *arguments_for(commands)])]

    def _unchecked(self, has_scripts: bool) -> Commands:
        """Choose commands whose replies are not checked; only the nodes' states are compared afterwards."""
        if self.has_ballast and self._random.random() < 0.5:
            return self._ballast()
        if self._ledger.spent:
            return [[b"DEL", self._ledger.spent.popleft()]]
        seconds, value = self._random.choice((b"0.01", b"0.05", b"0.3")), self._new_value()
        choices: list[Commands] = [
            [[b"BLPOP", b"waited", b"moved", seconds]],
            [[b"BLMOVE", b"waited", b"moved", b"LEFT", b"RIGHT", seconds]],
            [[b"BZPOPMIN", b"scored", seconds]],
            [[b"XREAD", b"BLOCK", b"50", b"STREAMS", b"log", b"$"]],
            [[b"RPUSH", b"waited", value], [b"LTRIM", b"waited", b"0", b"9"], [b"LTRIM", b"moved", b"0", b"9"]],
            [[b"ZADD", b"scored", b"1", value[-1:]], [b"XADD", b"log", b"MAXLEN", b"9", b"*", b"field", value]],
        ]
        if has_scripts:
            filling = [[b"RPUSH", b"waited", value], [b"LTRIM", b"waited", b"0", b"9"], [b"PEXPIRE", b"waited", b"900"]]
            choices += [
                [[b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]],
                [[b"EVAL", COMMANDS, b"0", *arguments_for(filling)]],
                [[b"EVAL", COMMANDS, b"0", *arguments_for([[b"SET", self._account(), value]])]],
            ]
        if self.meets_other_settings:
            one, other = (b"%d" % self._random.randint(1, 4) for _ in range(2))
            choices += [
                [[b"SET", b"wandering", value], [b"MOVE", b"wandering", one]],
                [[b"COPY", self._account(), b"copied", b"DB", one, b"REPLACE"], [b"SWAPDB", one, other]],
            ]
        return self._random.choice(choices)

    def _ballast(self) -> Commands:
        """Return a short transaction that takes much memory, and may be evicted."""
        key = b"ballast%d" % self._random.randrange(20)
        grow = [b"SETRANGE", key, b"%d" % BALLAST_BYTES, b"x"]
        count_across_pages = [b"BITFIELD", key, b"INCRBY", b"u16", b"%d" % (8 * PAGE_BYTES - 8), b"255"]
        return [[b"MULTI"], grow, count_across_pages, [b"EXPIRE", key, b"600"], [b"EXEC"]]

    def _new_value(self) -> bytes:
        self._value_counter += 1
        return b"%b.%d" % (self.name.encode(), self._value_counter)

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Record a reply; return False if the client should try another node."""
        kind = self._kinds.popleft() if self._kinds else ""
        if kind == "conversation":
            self._receive(reply)
        elif kind == "several" and asked is not None:
            if isinstance(reply, list):
                self._ledger.answered(asked, list(map(answer_of, asked.commands, reply)))
                return True
            if isinstance(reply, NullArray) or (
                isinstance(reply, ErrorReply) and isinstance(reply.cause, RequestError)
            ):
                self._ledger.not_applied(asked)
                return True
        return super()._take(asked, reply)

    # ---- conversations

    def _new_conversation(self) -> Conversation:
        choices = [self._watch, self._watch, self._own_writes]
        if self._is_trusted:
            choices += [self._version, self._lease]
        if self._is_trusted and self.meets_other_settings:
            choices += [self._retry, self._retry, self._retry_set]
        if self.has_ballast:
            choices += [self._persist] * 2
        return self._random.choice(choices)()

    def _receive(self, reply: Reply) -> None:
        self._received.append(reply)
        if self._conversation is not None and len(self._received) == len(self._next):
            try:
                self._next = self._conversation.send(self._received)
            except StopIteration:
                self._conversation = None

    def _expect(self, rule: str, got: Reply, expected: Reply) -> None:
        self.checked.add(rule)
        if got != expected:
            raise RuleBroken(rule, f"{self.name} gets {got!r} and not {expected!r}, in the replies {self._received!r}")

    def _account(self) -> bytes:
        """Return one of the keys that all these clients overwrite, each time with a new value."""
        return b"account%d" % self._random.randrange(2)

    def _watch(self) -> Conversation:
        key = self._account()
        watched, seen = yield [[b"WATCH", key], [b"GET", key]]
        if watched != OK or isinstance(seen, ErrorReply):
            return
        if self.is_slow:
            self._silent_until_us = self._clock.now_us + self._random.randrange(*SILENCE_US)
        more = [[b"WATCH", b"other"]] if self._random.random() < 0.7 else []
        *_, done = yield [*more, [b"MULTI"], [b"GETSET", key, self._new_value()], [b"EXEC"]]
        if isinstance(done, list):
            self._expect("watched keys are unchanged", done, [seen])

    def _version(self) -> Conversation:
        key = self._account()
        given, seen = yield [[self._random.choice((versions.GIVE, versions.LOOK)), key], [b"GET", key]]
        if not isinstance(given, list) or not isinstance(given[0], int) or isinstance(seen, ErrorReply):
            return
        comparison = [txn.VERSION, key, b"%d" % given[0]]
        [done] = yield [[txn.GROWING, b"1", *comparison, b"1", b"3", b"GETSET", key, self._new_value()]]
        if isinstance(done, list) and done[0]:
            self._expect("a version names one value", done[1], [seen])

    def _lease(self) -> Conversation:
        [number] = yield [[leases.GRANT, b"3000"]]
        if not isinstance(number, int):
            return
        lease, key = b"%d" % number, self._new_value()
        *_, revoked, exists = yield [
            [leases.SET, lease, key, b"leased"],
            [leases.KEEP, lease],
            [leases.REVOKE, lease],
            [b"EXISTS", key],
        ]
        if isinstance(revoked, int) and isinstance(exists, int):
            self._expect("keys end with their lease", exists, 0)

    def _persist(self) -> Conversation:
        key = self._new_value()
        try:
            yield [[b"SET", key, b"paid", b"EX", b"2"]]
            persist = [b"PERSIST", key]
            script = [b"EVAL", b"return redis.call('PERSIST', KEYS[1])", b"1", key]
            persisted, *_ = yield [self._random.choice((persist, script)), *self._ballast()]
            if persisted == 1:
                [value] = yield [[b"GET", key]]
                if not isinstance(value, ErrorReply):
                    self._expect("only keys with a deadline are evicted", value, b"paid")
        finally:
            self._ledger.spent.append(key)

    def _retry(self) -> Conversation:
        commands: list[Args] = [[b"SET", b"brief%d" % self._random.randrange(9), b"", b"PX", b"1"], [b"DBSIZE"]]
        whole = txn.composed([], [*map(TABLE.spec_for, commands)], commands, [])
        request = [*request_ids.wrapped(TABLE, prefix_for(self.name.encode()) + self._new_value(), whole)]
        self._unconfirmed = self._unconfirmed or (request, None)
        request, first = self._unconfirmed
        [reply] = yield [request]
        if isinstance(reply, list):
            # The retry is the next such conversation, which may be with another node.
            self._unconfirmed = (request, reply) if first is None or self._random.random() < 0.7 else None
            if first is not None:
                self._expect("a retry gets the first reply", reply, first)

    def _retry_set(self) -> Conversation:
        key, owner = self._new_value(), prefix_for(self.name.encode())
        first, second = ([request_ids.GROWING, owner + key + value, b"SET", key, value] for value in (b"a", b"b"))
        try:
            replies = yield [first, second]
            yield [first]
            [value] = yield [[b"GET", key]]
            if replies == [OK, OK] and isinstance(value, bytes):
                self._expect("a retry changes nothing", value, b"b")
        finally:
            self._ledger.spent.append(key)

    def _own_writes(self) -> Conversation:
        key, (create, type_name) = b"created", self._random.choice(CREATING)
        commands = [[b"SADD", SOURCE, b"a"], [b"DEL", key], (create % key).split(), [b"TYPE", key]]
        [replies] = yield [[b"EVAL", COMMANDS, b"1", key, *arguments_for(commands)]]
        if isinstance(replies, list):
            self._expect("a script finds its own writes", replies[-1], Status(type_name))


def mixing_clients(
    count: int,
    has_ballast: bool,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    servers: Callable[[], list[Server]],
    pause_us: int,
) -> list[Client]:
    """Return ``count`` clients with mixed pipelines; every third one is slow."""
    mixers = [Mixer(f"x{at}", clock, Random(f"{seed} x{at}"), ledger, servers, pause_us) for at in range(count)]
    for at, mixer in enumerate(mixers):
        mixer.has_ballast, mixer.is_slow = has_ballast, at % 3 == 2
    return [*mixers]


def _is_set_once(args: list[bytes]) -> bool:
    return len(args) == 5 and args[0] == request_ids.GROWING and args[request_ids.COMMAND_AT] == b"SET"
