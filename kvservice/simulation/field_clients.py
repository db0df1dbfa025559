"""Simulated clients that use hashes with expiring fields: in single commands, transactions, scripts and under WATCH.

The history of each hash has the clients' operations and the timestamps of the log, and must be linearizable by
simulation/field_models. It is checked at the end of a cycle, after a last read, so that the fields and their deadlines
have to survive all the faults until then.

Guarantees: a history that is not linearizable raises `RuleBroken`.
Leaves to the caller: not setting maxmemory, which would evict the hashes that have a deadline.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, count
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

from kvservice.commands.internal.clocks import is_set_back
from kvservice.errors import NotAppliedError, OutcomeUnknownError, ScriptStopped, TransactionAborted
from kvservice.protocol.reply import OK, ErrorReply, NullArray, Reply
from kvservice.simulation import field_models
from kvservice.simulation.answers import answer_of
from kvservice.simulation.clients import TIMEOUT_US, Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.history import Answer, Operation
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.linearizability import check
from kvservice.simulation.queues import settle
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.scripters import COMMANDS, arguments_for
from kvservice.simulation.timeline import Timeline
from kvservice.state_machine.machine import Machine
from kvservice.structures import ExpiringHash

if TYPE_CHECKING:
    from replication.core.messages import Entry

Commands = list[list[bytes]]

NAMES: Final = (b"a", b"b", b"c", b"d")
OPEN_KEYS: Final = 2
OPERATIONS: Final = 60
UNCERTAIN_MAX: Final = 4
"""A hash is retired at this many writes with pending or unknown outcomes, because the checker tries every order."""
LAST_READS_MAX: Final = 20
"""In one pipeline."""
LAST_READS_US: Final = 4 * TIMEOUT_US
"""A client may first have to give up a connection that broke without a reset."""
KEY: Final = re.compile(rb"timed:\d+:")
RECLAIMING: Final = b"REDAN.HEXPIRED"
"""The command by which the leader removes expired fields."""
NEVER_MS: Final = 1 << 50


def field_command(random: Random, key: bytes, ttl_ms: int, now_ms: int, value: Callable[[], bytes]) -> list[bytes]:
    """Choose a command of simulation/field_models. If it sets a deadline, that is about ``ttl_ms`` after ``now_ms``."""
    names = random.sample(NAMES, random.randint(1, 3))
    fields = [b"FIELDS", b"%d" % len(names), *names]
    pairs = [word for name in names for word in (name, value())]
    name, option, amount = random.choice(
        [
            (b"HEXPIRE", b"EX", -(-ttl_ms // 1000)),
            (b"HPEXPIRE", b"PX", ttl_ms),
            (b"HEXPIREAT", b"EXAT", -(-(now_ms + ttl_ms) // 1000)),
            (b"HPEXPIREAT", b"PXAT", now_ms + ttl_ms),
        ]
    )
    deadline = [option, b"%d" % amount]
    draw = random.random()
    if draw < 0.20:
        condition = random.choice(([], [], [], [b"FNX"], [b"FXX"]))
        ttl = random.choice((deadline, deadline, deadline, [b"KEEPTTL"], []))
        return [b"HSETEX", key, *condition, *ttl, *fields[:2], *pairs]
    if draw < 0.35:
        return [name, key, deadline[1], *random.choice(([], [], [b"NX"], [b"XX"], [b"GT"], [b"LT"])), *fields]
    if draw < 0.50:
        return [random.choice((b"HTTL", b"HPTTL", b"HEXPIRETIME", b"HPEXPIRETIME")), key, *fields]
    if draw < 0.60:
        ttl = random.choice((deadline, deadline, [b"PERSIST"], []))
        return random.choice(
            [[b"HGETEX", key, *ttl, *fields], [random.choice((b"HPERSIST", b"HGETDEL")), key, *fields]]
        )
    if draw < 0.80:
        return random.choice(
            [
                [b"HSET", key, *pairs],
                [b"HSET", key, *pairs],
                [b"HSETNX", key, *pairs[:2]],
                [b"HINCRBY", key, names[0], b"1"],
                [b"HINCRBYFLOAT", key, names[0], b"2"],
                [b"HDEL", key, *names[:2]],
                [b"PEXPIRE", key, b"%d" % (1 + 3 * ttl_ms)],
                [b"COPY", key, key[: key.find(b"}") + 1] + b"timed copy", b"REPLACE"],
                [random.choice((b"PERSIST", b"DEL")), key],
            ]
        )
    return random.choice(
        [
            [b"HGET", key, names[0]],
            [b"HMGET", key, *names],
            [b"HEXISTS", key, names[0]],
            [b"HRANDFIELD", key, b"9"],
            *([read, key] for read in (b"HLEN", b"HGETALL", b"HGETALL", b"HKEYS", b"EXISTS", b"PEXPIRETIME")),
        ]
    )


def result_of(command: Sequence[bytes], reply: Reply) -> Answer:
    """Convert a reply to the form that simulation/field_models returns."""
    if isinstance(reply, ErrorReply) and "set-time-back" in reply.cause.text:
        return field_models.REFUSED
    result = answer_of(command, reply)
    if command[0] in (b"HKEYS", b"HRANDFIELD") and isinstance(result, tuple):
        return tuple(sorted(result, key=repr))
    return result


def _whole(key: bytes) -> Commands:
    return [[b"HGETALL", key], [b"PEXPIRETIME", key], [b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(NAMES), *NAMES]]


def _writes(commands: Commands) -> bool:
    return any(command[0] not in field_models.READS for command in commands)


class Record:
    """The history of one hash."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.operations: list[Operation] = []
        self.last_tick = (-1, False, 0)
        """The timestamp of the last entry in the history, and whether that entry names the key."""
        self.taken = 0
        self.waiting = 0
        self.uncertain = 0


class Call(NamedTuple):
    """An operation that a client waits for."""

    record: Record
    called: int
    since_us: int
    """It runs at the log's time of this moment, or a later one."""
    commands: Commands
    is_last: bool
    """Whether the history is checked after it."""


class Hashes:
    """The hashes of a run and their histories."""

    def __init__(self, timeline: Timeline, tag: bytes) -> None:
        self.timeline = timeline
        self.tag = tag
        """The hash tag of all keys; empty without shards."""
        self.checked = 0
        """The number of operations in the histories that were found linearizable."""
        self.undecided = 0
        self.records: dict[bytes, Record] = {}
        self.spent: list[bytes] = []
        """The keys whose histories have been checked."""
        self._open: list[Record] = []
        self._numbers = count(1)
        self._moments = count(1)
        self._named: set[bytes] = set()
        """The keys that the newest entry names."""
        timeline.listeners.append(self._applied)

    def value(self) -> bytes:
        """Return a value that no field has had, and that no increment reaches."""
        return b"%d" % (1000 * next(self._numbers))

    def choose(self, random: Random) -> Record:
        """Return one of the hashes that take more operations."""
        self._open = [record for record in self._open if self.takes(record)]
        while len(self._open) < OPEN_KEYS:
            key = self.tag + b"timed:%d:" % next(self._numbers)
            self.records[key] = Record(key)
            self._open.append(self.records[key])
        return random.choice(self._open)

    @staticmethod
    def takes(record: Record) -> bool:
        """Return whether a hash takes more operations."""
        return record.taken < OPERATIONS and record.uncertain < UNCERTAIN_MAX

    def _applied(self, entry: Entry) -> None:
        self._named = {self.tag + name for name in KEY.findall(entry.payload)}
        if sets_back := is_set_back(entry.payload):
            self._named = set(self.records)
        for key, record in self.records.items():
            # Without a client that waits, an entry matters only if it may hold a write whose outcome is unknown.
            if record.waiting or key in self._named:
                self._tick(record)
            if key in self._named and (sets_back or RECLAIMING in entry.payload):
                record.operations.append(
                    Operation("log", next(self._moments), None, ((field_models.RECLAIM, key),), None)
                )

    def _tick(self, record: Record) -> None:
        stamp_ms, names_key, ahead_ms = now = self.timeline.stamp_ms, record.key in self._named, self.timeline.ahead_ms
        if now != record.last_tick:
            record.last_tick = now
            command = field_models.tick(record.key, stamp_ms, names_key=names_key, ahead_ms=ahead_ms)
            record.operations.append(Operation("log", next(self._moments), next(self._moments), (command,), (None,)))

    def call(self, record: Record, commands: Commands, since_us: int, *, is_last: bool = False) -> Call:
        """Record the call of commands that take effect together."""
        self._tick(record)
        record.taken = OPERATIONS if is_last else record.taken + 1
        record.waiting += 1
        record.uncertain += _writes(commands)
        return Call(record, next(self._moments), since_us, commands, is_last)

    def answered(self, client: str, call: Call, results: Sequence[tuple[list[bytes], Answer]]) -> None:
        """Record the commands of a call that ran, with their results. There are none if it was not applied."""
        record = call.record
        record.waiting -= 1
        record.uncertain -= _writes(call.commands)
        if results:
            times = self.timeline.earliest_ms(call.since_us), self.timeline.latest_ms
            commands = tuple(field_models.timed(command, *times) for command, _ in results)
            answers = tuple(answer for _, answer in results)
            record.operations.append(Operation(client, call.called, next(self._moments), commands, answers))
            if call.is_last:
                self.check(record)

    def lost(self, client: str, call: Call) -> None:
        """Record that the outcome of a call is unknown."""
        call.record.waiting -= 1
        if _writes(call.commands):
            commands = tuple(field_models.timed(command, 0, NEVER_MS) for command in call.commands)
            call.record.operations.append(Operation(client, call.called, None, commands, None))

    def check(self, record: Record) -> None:
        """Check the history of a hash, and forget it. Raises RuleBroken."""
        del self.records[record.key]
        self.spent.append(record.key)
        verdict = check(sorted(record.operations, key=lambda operation: operation.called), steps=field_models.STEPS)
        if verdict.violations:
            raise RuleBroken("expiring fields", "\n".join(map(str, verdict.violations)))
        self.undecided += bool(verdict.undecided)
        self.checked += 0 if verdict.undecided else sum(one.client != "log" for one in record.operations)


class Expected(NamedTuple):
    """What a reply that is still to come belongs to."""

    kind: str
    """"single", "several" for EXEC, "script", "watch" and "seen" for WATCH and the read after it, or ""."""
    call: Call | None = None
    guard: tuple[tuple[list[bytes], Answer], ...] = ()
    """The read after WATCH with its result, which must still be the same when EXEC runs."""


class FieldClient(Client):
    """A client that uses hashes with expiring fields."""

    def __init__(
        self,
        name: str,
        clock: VirtualClock,
        random: Random,
        ledger: Ledger,
        servers: Callable[[], list[Server]],
        pause_us: int,
        hashes: Hashes,
    ) -> None:
        super().__init__(name, clock, random, ledger, servers, pause_us)
        self.hashes = hashes
        self._expected: deque[Expected] = deque()
        self._watched: Record | None = None
        self._seen: Answer = None

    @property
    def _since_us(self) -> int:
        """When the oldest open call was sent. With a lease or one node, a read runs at an earlier write's time."""
        unanswered = (call.since_us for _kind, call, _guard in self._expected if call is not None)
        return next(unanswered, self._clock.now_us)

    def _plan(self) -> Plan:
        hashes = self.hashes
        watched, self._watched = self._watched, None
        if watched is not None:
            if self.is_closing or not hashes.takes(watched):
                return self._expect([[b"UNWATCH"]], Expected(""))
            return self._transaction(self._call(watched, 2), (([b"HGETALL", watched.key], self._seen),))
        if self.is_closing:
            idle = [record for record in hashes.records.values() if not record.waiting]
            return [*chain.from_iterable(map(self._last_read, idle[:LAST_READS_MAX]))]
        if hashes.spent:
            spent, hashes.spent = hashes.spent, []
            return self._expect([[b"DEL", *spent]], Expected(""))
        if self._random.random() < 0.15:
            self._watched = record = hashes.choose(self._random)
            watch = self._expect([[b"WATCH", record.key]], Expected("watch"))
            return watch + self._expect([[b"HGETALL", record.key]], Expected("seen"))
        return [*chain.from_iterable(self._operation() for _ in range(self._random.randint(1, 3)))]

    def _plan_while_waiting(self) -> Plan:
        return self._operation() if self._watched is None else []

    def _last_read(self, record: Record) -> Plan:
        return self._transaction(self.hashes.call(record, _whole(record.key), self._since_us, is_last=True))

    def _operation(self) -> Plan:
        record, draw = self.hashes.choose(self._random), self._random.random()
        if draw < 0.6:
            call = self._call(record, 1)
            return self._expect(call.commands, Expected("single", call))
        call = self._call(record, 3)
        if draw < 0.8:
            return self._transaction(call)
        keys = [b"1", record.key] if self.hashes.tag else [b"0"]
        return self._expect([[b"EVAL", COMMANDS, *keys, *arguments_for(call.commands)]], Expected("script", call))

    def _call(self, record: Record, length: int) -> Call:
        random, timeline, pause_ms = self._random, self.hashes.timeline, 1 + self._pause_us // 1000
        now_ms = max(timeline.stamp_ms, timeline.earliest_ms(self._clock.now_us))
        # Deadlines that pass at once, during the call, between calls, after some faults, or only by a clock step.
        spans_ms = (1, 10, pause_ms, 3 * pause_ms, 10 * pause_ms, 20_000, 3_600_000)
        ttls_ms = [random.randrange(random.choice(spans_ms)) for _ in range(length)]
        commands = [field_command(random, record.key, ttl_ms, now_ms, self.hashes.value) for ttl_ms in ttls_ms]
        return self.hashes.call(record, commands, self._since_us)

    def _transaction(self, call: Call, guard: tuple[tuple[list[bytes], Answer], ...] = ()) -> Plan:
        return self._expect([[b"MULTI"], *call.commands, [b"EXEC"]], Expected("several", call, guard))

    def _expect(self, commands: Commands, last: Expected) -> Plan:
        self._expected += [*[Expected("")] * (len(commands) - 1), last]
        return [(None, command) for command in commands]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        """Record a reply; return False if the client should try another node."""
        kind, call, guard = self._expected.popleft()
        if call is not None:
            self._record(kind, call, guard, reply)
        elif (kind == "watch" and reply != OK) or (kind == "seen" and isinstance(reply, ErrorReply)):
            self._watched = None
            return False
        elif kind == "seen":
            self._seen = result_of([b"HGETALL"], reply)
        return super()._take(asked, reply)

    def _record(self, kind: str, call: Call, guard: Sequence[tuple[list[bytes], Answer]], reply: Reply) -> None:
        if isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError):
            self.hashes.lost(self.name, call)
        elif isinstance(reply, NullArray) or (isinstance(reply, ErrorReply) and _is_refusal(reply)):
            self.hashes.answered(self.name, call, [])
        else:
            replies = [reply] if kind == "single" else reply
            if not isinstance(replies, list):
                raise RuleBroken("expiring fields", f"{call.commands} is answered {reply!r}")
            results = [*guard]
            for command, result in zip(call.commands, map(result_of, call.commands, replies), strict=True):
                may_be_later = kind == "script" and result == field_models.REFUSED
                results.append((field_models.refused_in_script(command) if may_be_later else command, result))
            self.hashes.answered(self.name, call, results)

    def _leave(self) -> None:
        self._watched = None
        while self._expected:
            if (call := self._expected.popleft().call) is not None:
                self.hashes.lost(self.name, call)
        super()._leave()


def _is_refusal(reply: ErrorReply) -> bool:
    return isinstance(reply.cause, (NotAppliedError, TransactionAborted, ScriptStopped))


def field_clients(
    count: int,
    timeline: Timeline,
    seed: int,
    clock: VirtualClock,
    ledger: Ledger,
    servers: Callable[[], list[Server]],
    pause_us: int,
    tag: bytes = b"",
) -> list[Client]:
    """Return ``count`` clients that share hashes with expiring fields."""
    if not count:
        return []
    hashes = Hashes(timeline, tag)
    return [
        FieldClient(f"h{at}", clock, Random(f"{seed} h{at}"), ledger, servers, pause_us, hashes) for at in range(count)
    ]


def hashes_of(clients: Sequence[Client]) -> Hashes | None:
    """Return the hashes of a run, if it has such clients."""
    return next((client.hashes for client in clients if isinstance(client, FieldClient)), None)


def check_fields(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Wait for the last read of each hash, which checks its history, and for the removal of expired fields."""
    hashes = hashes_of(clients)
    if hashes is None:
        return
    until_us = clock.now_us + LAST_READS_US
    while hashes.records:
        if clock.now_us > until_us:
            raise RuleBroken("liveness", f"{len(hashes.records)} hashes with expiring fields cannot be read")
        clock.run_until(clock.now_us + 100_000)
    settle("expired fields are removed", partial(_overdue, hashes.timeline.stamp_ms), clock, machine)


def _overdue(stamp_ms: int, machine: Machine) -> str:
    """Return a key that still stores a field which had expired at a timestamp, or ""."""
    for database in machine.databases:
        for key in database.table:
            value = database.table[key]
            if isinstance(value, ExpiringHash) and any(
                0 < deadline_ms <= stamp_ms for *_, deadline_ms in value.items()
            ):
                return repr(key)
    return ""
