"""Conversations with a real server, from a seed: the calls of ``newer_calls`` among those of the older commands.

Some calls run in a script or a transaction, under WATCH or as ACL DRYRUN. Time passes in between, and the contents of
the keys are read now and then. Odd seeds speak RESP3.
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from hashlib import sha1
from random import Random

from kvservice.node.commands.registry import TABLE
from tests.harness.oracle import REDIS_8_8, VALKEY_9_1, Server
from tests.kvservice.commands.makers import DATABASES, KEYS, Call
from tests.kvservice.commands.newer.differences import is_comparable
from tests.kvservice.commands.newer.real_server import USERS, RealServer
from tests.kvservice.commands.newer.replies import IN_RESP3_SCRIPT, IN_SCRIPT
from tests.kvservice.commands.newer.steps import Conversation, Step
from tests.kvservice.commands.newer_calls import FAMILIES, gathered
from tests.kvservice.commands.strategies import ARGUMENTS, GENERIC, STORES, WIPERS, call_of

TABLE_OF = {REDIS_8_8: "REDIS", VALKEY_9_1: "VALKEY"}
MIXED = "mixed"
"""The family of all commands."""
CALLS = 50
DURATIONS_MS = (1, 2, 10, 50, 100, 300, 500, 1000, 1000, 2000, 5000)
ODD_WORDS = (
    b"",
    b"0",
    b"1",
    b"-1",
    b"x",
    b"1.5",
    b"+1",
    b"4294967297",
    b"9223372036854775807",
    b"-9223372036854775808",
)
DUMP_AND_RESTORE = b"return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]), 'REPLACE')"
SOURCES = (b"return 1", b"return server.call('PING') -- \xff")
SCRIPT_CALLS = [
    *([b"SCRIPT", b"LOAD", source] for source in SOURCES),
    *([b"EVAL", source, b"0"] for source in SOURCES),
    *(
        [b"SCRIPT", b"SHOW", case(sha1(source).hexdigest().encode())]
        for source in SOURCES
        for case in (bytes.lower, bytes.upper)
    ),
    [b"SCRIPT", b"SHOW", b"short"],
    [b"SCRIPT", b"FLUSH"],
]
NESTED_MAPS = (b"XINFO", b"XREAD", b"XREADGROUP", b"LCS")
CONTENTS = {
    b"string": ["GET _"],
    b"list": ["LRANGE _ 0 -1"],
    b"hash": ["HGETALL _"],
    b"set": ["SMEMBERS _"],
    b"zset": ["ZRANGE _ 0 -1 WITHSCORES"],
    b"stream": ["XINFO STREAM _ FULL COUNT 0"],
}


def families_of(server: Server) -> list[str]:
    own = [name for name, family in FAMILIES.items() if getattr(family, TABLE_OF[server], None)]
    return [*own, MIXED] if server == REDIS_8_8 else own


def _needs_distinct_times(family: object) -> bool:
    return getattr(family, "NEEDS_DISTINCT_TIMES", False)


class Generator:
    def __init__(self, real: RealServer, family: str, seed: int, wanted: Set[tuple[str, bytes]] = frozenset()) -> None:
        """``wanted`` has commands with a keyword, or with b"". Calls with them are preferred."""
        self._wanted = wanted
        self._real, self._rng, self._seed = real, Random(f"{family} {seed}"), seed
        self._family = FAMILIES.get(family)
        mixed = [each for each in FAMILIES.values() if not _needs_distinct_times(each)]
        self._newer = gathered(TABLE_OF[real.server], families=[self._family] if self._family else mixed)
        groups = {TABLE.named(name.encode()).group for name in self._newer}
        self._older = [name for name in ARGUMENTS if family == MIXED or TABLE.named(name.encode()).group in groups]
        if self._family:
            self._stores = [self._family.STORE] * 12 + [STORES["lists"]]
        else:
            self._stores = [*STORES.values(), *[each.STORE for each in mixed] * 3]
        self._db = 0

    def conversation(self) -> Conversation:
        self._real.begin()
        return [*self._steps()]

    def _steps(self) -> Iterator[Step]:
        rng, real = self._rng, self._real
        if self._seed % 2:
            yield real.say([b"HELLO", b"3"])
        # Generators like round times, and servers disagree about a deadline that is just now.
        yield real.pass_ms(3)
        yield from (self._say(line.encode().split()) for line in getattr(self._family, "OPENING", ()))
        for _ in range(rng.randint(2, 8)):
            yield from self._said([self._comparable(self._store)])
        for _ in range(CALLS):
            roll = rng.random()
            if roll < 0.08:
                yield real.pass_ms(rng.choice(DURATIONS_MS))
            elif roll < 0.1:
                yield from self._contents()
            else:
                yield from self._said(self._commands())
        for db in DATABASES:
            if real.keys(db):
                yield self._say([b"SELECT", b"%d" % db])
                yield from self._contents()

    def _said(self, commands: list[Call]) -> Iterator[Step]:
        if _needs_distinct_times(self._family):
            yield self._real.pass_ms(1)
        yield from map(self._say, commands)

    def _say(self, command: Call) -> Step:
        step = self._real.say(command)
        if command[0] == b"SELECT":
            self._db = int(command[1])
        return step

    def _commands(self) -> list[Call]:
        rng = self._rng
        roll, call = rng.random(), self._call()
        if roll < 0.1:
            # A map comes back from a script in the order of a Lua table.
            is_map = call[0].upper() in NESTED_MAPS
            return [[*rng.choice([IN_SCRIPT, IN_SCRIPT, IN_SCRIPT if is_map else IN_RESP3_SCRIPT]), *call]]
        if roll < 0.14:
            more = 0 if _needs_distinct_times(self._family) else rng.randrange(3)
            return [[b"MULTI"], call, *(self._call() for _ in range(more)), [b"EXEC"]]
        if roll < 0.22 and (keys := self._keys_of(call)):
            return [[b"WATCH", rng.choice(keys)], call, [b"MULTI"], [b"EXEC"]]
        if roll < 0.25 and self._has_clear_keys(call):
            return [[b"ACL", b"DRYRUN", rng.choice(USERS), *call]]
        if roll < 0.27 and self._real.server == REDIS_8_8 and (existing := [*self._real.keys(self._db)]):
            source, target = rng.choice(existing), rng.choice(KEYS)
            theirs = [b"RESTORE", target, b"0", self._real.ask(b"DUMP", source), b"REPLACE"]
            # Our DUMP writes a stream as Redis 7.0 does, without the time at which each consumer was last active.
            is_ours = rng.random() < 0.5 and self._real.ask(b"TYPE", source) != b"stream"
            return [[b"EVAL", DUMP_AND_RESTORE, b"2", source, target] if is_ours else theirs]
        if roll < 0.32 and self._real.server == VALKEY_9_1:
            return [rng.choice(SCRIPT_CALLS) for _ in range(3)]
        return [self._comparable(self._store) if roll < 0.42 else call]

    def _keys_of(self, call: Call) -> list[bytes]:
        spec = TABLE.find(call[0])
        return [*spec.keys_of(call)] if spec and spec.arity_min <= len(call) <= spec.arity_max else []

    def _has_clear_keys(self, call: Call) -> bool:
        """Redis does not match the empty key with *, and checks no destination if the count of keys is wrong."""
        keys = self._keys_of(call)
        return bool(keys) and b"" not in call and (len(keys) > 1 or not TABLE.named(call[0]).key_count_at)

    def _store(self) -> Call:
        return self._rng.choice(self._stores)(self._rng)

    def _call(self) -> Call:
        return self._comparable(lambda: self._with_existing_key(self._any_call()))

    def _with_existing_key(self, call: Call) -> Call:
        """Often replace the first key of a call by one that exists."""
        keys = self._keys_of(call)
        if keys and self._rng.random() < 0.5 and (existing := [*self._real.keys(self._db)]):
            # Mostly the same one, so that calls build on each other.
            call[call.index(keys[0], 1)] = self._rng.choice([*existing, *existing[:1] * len(existing) * 2])
        return call

    def _mutated(self, call: Call) -> Call:
        """Drop, repeat, move or replace an argument, for the mistakes that no generator has thought of."""
        rng = self._rng
        if len(call) < 3:
            return call
        at, to = rng.randrange(2, len(call)), rng.randrange(2, len(call) + 1)
        match rng.randrange(5):
            case 0:
                del call[at]
            case 1:
                call[to:to] = call[at : at + rng.randint(1, 2)]
            case 2:
                call.insert(to, call.pop(at))
            case 3:
                call[at] = rng.choice(ODD_WORDS)
            case 4:
                other = call_of(call[0].lower().decode(), rng, self._newer)
                call[to:] = other[rng.randint(1, len(other)) :]
        return call

    def _any_call(self) -> Call:
        rng = self._rng
        roll = rng.random()
        if roll < 0.65 and self._newer:
            name = rng.choice(sorted(self._newer))
            if self._real.server == VALKEY_9_1:
                # No further mistakes: ours are the errors of Redis, and Valkey words them differently.
                return [name.upper().encode(), *self._newer[name](rng)]
            call = self._wanted_call() or call_of(name, rng, self._newer)
            return self._mutated(call) if roll < 0.08 and not _needs_distinct_times(self._family) else call
        name = rng.choice(self._older if roll < 0.9 else [*GENERIC])
        return self._any_call() if name in WIPERS and rng.random() < 0.7 else call_of(name, rng)

    def _wanted_call(self) -> Call | None:
        if wanted := sorted(each for each in self._wanted if each[0] in self._newer):
            name, keyword = self._rng.choice(wanted)
            calls = (call_of(name, self._rng, self._newer) for _ in range(50))
            return next((call for call in calls if not keyword or keyword in call), None)
        return None

    def _comparable(self, make) -> Call:
        while not is_comparable(call := make(), self._real.server):
            pass
        return call

    def _contents(self) -> Iterator[Step]:
        real = self._real
        yield real.say([b"KEYS", b"*"])
        for key, kind in real.keys(self._db).items():
            for line in [*CONTENTS[kind], "PTTL _"]:
                yield real.say([key if word == b"_" else word for word in line.encode().split()])
            if kind == b"hash":
                fields = sorted(real.ask(b"HKEYS", key))
                yield real.say([b"HPTTL", key, b"FIELDS", b"%d" % len(fields), *fields])
