"""Random calls of the most used commands, with odd arguments, beside Redis and with every kind of listener."""

from __future__ import annotations

import random
import time

import pytest

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.keyspace.listeners import Interest
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import content_of
from kvservice.keyspace.values import EXPIRY_BYTES, INT64_MAX, cost_of, key_cost
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.name_indexes import PrefixIndex
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.structures import COLLECTIONS
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.harness.sizes import sized
from tests.harness.stored import stored_items, stored_keys, stored_times
from tests.kvservice.commands.comparison import alike

ODD = b"0 -1 007 +5 1.5 -0 1e3 nan inf x NX 9223372036854775807 -9223372036854775808 9007199254740993".split()
FORMS = {
    "string": [
        "SET text", "SET text EX time", "SET text px time", "SET text NX PX time", "SET text ex time nx",
        "SET text XX EX time", "SET text EX time XX", "SET text NX NX NX", "SET text PXAT time", "SET number",
        "SETEX time text", "PSETEX time number", "INCR", "DECR", "INCRBY number", "DECRBY number", "APPEND text",
        "GET", "GET",
    ],
    "hash": [
        "HSET name text", "HSET name text name number", "HSET name text name", "HMSET name number name text",
        "HMSET name text name", "HINCRBY name number", "HINCRBY name number", "HDEL name", "HDEL name name name",
        "HMGET name", "HMGET name name name", "HGETALL", "HGET name", "HEXISTS name",
    ],
    "list": [
        "LPUSH text", "RPUSH text text", "LPUSH name name name", "LPOP", "RPOP", "LPOP 2", "RPOPLPUSH key",
        "LREM number text", "LREM number name", "LLEN",
    ],
    "set": [
        "SADD name", "SADD name", "SADD number", "SADD name name name", "SPOP", "SPOP 2", "SREM name number", "SCARD",
    ],
    "stream": [*["XADD * f text"] * 3, "XTRIM MAXLEN ~ number", "XTRIM maxlen = number", "XTRIM MINID ~ number"],
    "zset": [
        *["ZADD number name", "ZADD number name number name number name", "ZINCRBY number name"] * 3, "ZPOPMIN",
        "ZPOPMAX", "ZPOPMIN 2", "ZREM name", "ZREM name name", "ZRANK name", "ZREVRANK name", "ZRANK name WITHSCORE",
        "ZRANGE number number", "ZRANGE number number option", "ZREVRANGE number number", "ZREVRANGE 0 number option",
        "ZREVRANGE 0 -1 LIMIT number number", "ZRANGEBYSCORE bound bound", "ZRANGEBYSCORE bound bound option option",
        "ZRANGEBYSCORE bound bound limit number number", "ZRANGEBYSCORE -inf bound WITHSCORES LIMIT number number",
        "ZREMRANGEBYSCORE bound bound", "ZREMRANGEBYRANK number number", "ZCARD", "ZSCORE name",
    ],
}  # fmt: skip
OF_ANY_TYPE = [
    "EXPIRE time", "PEXPIRE time", "PEXPIRE time GT", "PERSIST", "DEL", "DEL key key", "UNLINK", "EXISTS", "EXISTS key",
    "GET",
]  # fmt: skip
ODD_BOUNDS = [b"-inf", b"+inf", b"(-inf", b"(+inf", b"-INF", b"", b"(", b"((1", b" 1", b"1\0", b"(0.5", b"1e999"]
LOW_LIMITS = b"""hash-max-listpack-entries 3 hash-max-listpack-value 4 list-max-listpack-size 4
set-max-listpack-entries 3 zset-max-listpack-entries 3 stream-node-max-entries 3""".split()
KEYS = {kind: [b"{%b}%d" % (kind.encode(), number % 2) + b"x" * number for number in range(5)] for kind in FORMS}


class Listener:
    """A mock for a WATCH and for blocked clients. It records the notifications about the keys of interest."""

    popped_keys = ()

    def __init__(self) -> None:
        self.interest = Interest(({KEYS[kind][0]: None for kind in ("string", "hash", "set")},), (PrefixIndex(),))
        self.interest.prefixes[0][b"{zset}1"] = None
        self.changed_keys: set[bytes] = set()
        self.filled_keys: dict[bytes, None] = {}
        self.events: list[tuple[bytes, ...]] = []

    def save_before(self, slot, _key):
        pass

    def wants(self, key):
        return key in self.interest.keys[0] or key.startswith(b"{zset}1")

    def changed(self, _index, key):
        if self.wants(key):
            self.changed_keys.add(key)

    expired_removed = changed

    def is_affected_by(self, value):
        return type(value) in COLLECTIONS

    def filled(self, _index, key):
        self.filled_keys[key] = None

    def lost(self, _index, key):
        self.note(b"lost", key)

    def note(self, *event):
        self.events.append(event)

    def changing(self, _db, key):
        self.note(b"changing", key)

    def created(self, _db, key):
        self.note(b"created", key)

    def remove_expired(self, db, key):
        self.note(b"expired", key)
        db.remove(key)


def some_command(rng: random.Random, names: int, times: tuple[int, ...] = (1, 90, 10**4, 10**7)) -> list[bytes]:
    kind = rng.choice([*FORMS])
    name, *words = rng.choice(OF_ANY_TYPE if rng.random() < 0.06 else FORMS[kind]).split()
    # A string stored at the key of a collection would stay there, and make all later commands on that key fail.
    makers = {
        "key": lambda: rng.choice(KEYS[kind] if kind == "string" or rng.random() < 0.98 else KEYS["string"]),
        "text": lambda: b"v" * rng.choice([0, 3, 3, 3, 3, 3, 40, 70]),
        "name": lambda: b"n%d" % rng.randrange(names) + b"." * (70 * (rng.random() < 0.05)),
        "number": lambda: rng.choice(ODD) if rng.random() < 0.2 else b"%d" % rng.randrange(-9, 9),
        "time": lambda: rng.choice(ODD) if rng.random() < 0.2 else b"%d" % rng.choice(times),
        "bound": lambda: rng.choice([rng.choice(ODD_BOUNDS), b"(" + makers["number"](), makers["number"]()]),
        "option": lambda: rng.choice([b"WITHSCORES", b"withscores", b"WithScores", b"WITHSCORE", b"REV", b"LIMIT"]),
    }
    return [name.encode(), *[makers[word]() if word in makers else word.encode() for word in ["key", *words]]]


def state_of(world: InProcess, key: bytes) -> tuple[object, ...]:
    db, slot = world.databases[0], slot_of(key)
    value = db.stored(key)
    content = None if value is None else (type(value), content_of(value), getattr(value, "cost", None))
    accounts = db.changes, db.key_count, db.expiry_count, db.bytes_used, world.context.hits, world.context.misses
    return content, db.stored_expiry(key), accounts, stored_keys(db, slot), world.context.effect


def live_state_of(world: InProcess, key: bytes) -> str:
    """Return a key's content and expiry time as text; nothing if it is missing or has expired."""
    db = world.databases[0]
    value = db.get(key)
    return "" if value is None else repr((content_of(value), db.expiry_of(key)))


def deadlines_of(world: InProcess) -> list[tuple[int, bytes]]:
    """Return the expiry times that active expiry would find."""
    db = world.databases[0]
    due = sorted((db.table.time_of(key), key) for key in db.table.due(INT64_MAX - 1, 10**6))
    assert len(due) == sum(time_ms < INT64_MAX for time_ms in stored_times(db).values())
    return due


def is_comparable(args: list[bytes]) -> bool:
    """Leave out what depends on chance or the clock, and the huge numbers that Redis 7.0 treats otherwise."""
    if args[0].startswith((b"Z", b"LREM")) and any(word.lstrip(b"(") in ODD[-3:] for word in args):
        return False
    # Both refuse this, but Redis with another text, because it looks for ZADD's options first.
    if args[0] == b"ZINCRBY" and args[2:3] == [b"NX"]:
        return False
    return args[0] != b"SPOP" and args[-1] != b"GT"


def check_accounts(world: InProcess) -> None:
    db = world.databases[0]
    items = stored_items(db)
    expiry_count = len(stored_times(db))
    size = sum(key_cost(key) + cost_of(value) for key, value in items) + EXPIRY_BYTES * expiry_count
    assert (db.key_count, db.expiry_count, db.bytes_used) == (len(items), expiry_count, size)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(2, 6)))
def test_random_common_commands_get_same_replies_as_from_redis(oracle: Oracle, seed: int) -> None:
    """With odd seeds, Redan's collections leave their compact encodings early, which no reply may show."""
    rng, world = random.Random(seed), InProcess(now_ms=int(time.time() * 1000))
    if seed % 2:
        world.context.tables.of(ClusterSettings).change(LOW_LIMITS[:-2])
    commands = [some_command(rng, 5 if seed % 2 else 300, times=(10**7,)) for _ in range(6000)]
    commands = [
        [*args[:2], b"%d-1" % number, *args[3:]] if args[0] == b"XADD" else args
        for number, args in enumerate(commands, 1)
        # As in Redis, only the compact encoding turns a score of -0 into 0.
        if is_comparable(args) and not (seed % 2 and args[0].startswith(b"Z") and b"-0" in args)
    ]
    expected = oracle.send([[b"FLUSHALL"], *commands])[1:]
    for args, ours, theirs in zip(commands, world.send(commands), expected, strict=True):
        assert alike(args, ours, theirs), (args, ours, theirs)
    check_accounts(world)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(2, 4)))
def test_listeners_hear_of_every_change_and_do_not_affect_commands(seed: int) -> None:
    """One database has no listener, one a watch and blocked clients, and one also keyspace events."""
    rng = random.Random(seed)
    worlds = plain, watched, notified = InProcess(), InProcess(), InProcess()
    watch, subscriber = Listener(), Listener()
    for world, listener in (watched, watch), (notified, subscriber):
        db = world.databases[0]
        db.saver = db.watches = db.blocked_clients = listener
    notified.databases[0].notifications, notified.context.on_event = subscriber, subscriber.note
    for world in worlds if seed % 2 else ():
        world.context.tables.of(ClusterSettings).change(LOW_LIMITS)
    for _ in range(6000):
        command, pause_ms = some_command(rng, 5 if seed % 2 else 300), rng.choice([0, 0, 0, 1, 40])
        keys = TABLE.find(command[0]).keys_of(command)
        for listener in watch, subscriber:
            listener.changed_keys, listener.filled_keys, listener.events = set(), {}, []
        for world in worlds:
            world.pass_ms(pause_ms)
        before = [live_state_of(plain, key) for key in keys]
        outcomes = []
        for world in worlds:
            replies = [world.run(*command)]
            outcomes.append((encode_resp2(replies), encode_resp3(replies), [state_of(world, key) for key in keys]))
        assert outcomes[0] == outcomes[1] == outcomes[2], command
        assert watch.filled_keys == subscriber.filled_keys, command
        for key, old in zip(keys, before, strict=True):
            if live_state_of(plain, key) != old:
                assert key in watch.changed_keys or not watch.wants(key), command
                assert (b"changing", key) in subscriber.events, command
                assert key in watch.filled_keys or old or type(plain.databases[0].get(key)) not in COLLECTIONS, command
    for world in worlds:
        check_accounts(world)
        assert deadlines_of(world) == deadlines_of(plain)


@pytest.mark.parametrize("line", ["HGETALL h", "ZRANGE z 0 -1", "ZREVRANGE z 0 -1", "ZRANGEBYSCORE z 0 1 WITHSCORES"])
def test_read_builds_large_reply_in_steps_and_counts_one_keyspace_hit(line: str) -> None:
    world, args = InProcess(), line.encode().split()
    for number in range(LONG_FROM):
        world.say(f"HSET h {number} v")
        world.say(f"ZADD z 1 {number}")
    assert type(TABLE.find(args[0]).start(world.context, args)) is LongReply
    assert world.context.hits == 1


def test_any_key_is_stored_in_its_hash_slot() -> None:
    world, rng = InProcess(), random.Random(0)
    for key in [rng.randbytes(number % 40) for number in range(1000)]:
        world.run(b"INCR", key)
        assert key in stored_keys(world.databases[0], slot_of(key))


def test_sadd_of_existing_member_converts_listpack_when_entry_limit_is_zero() -> None:
    world = InProcess()
    world.say("SADD s a")
    world.context.tables.of(ClusterSettings).change([b"set-max-listpack-entries", b"0"])
    assert (world.say("SADD s a"), world.say("OBJECT ENCODING s")) == (0, b"hashtable")


@pytest.mark.slow
def test_active_expiry_finds_keys_whose_ttls_were_extended_and_shortened() -> None:
    world, expected = InProcess(), {}
    for number in range(30_000):
        key, seconds = b"k%d" % (number % 12_000), 5000 if number % 7 else 9000
        world.run(b"SET", key, number, b"EX", seconds)
        expected[key] = world.clock.now_ms + 1000 * seconds
    db = world.databases[0]
    first_ms = min(expected.values())
    assert set(db.table.due(first_ms, 10**6)) == {key for key in expected if expected[key] == first_ms}
    assert deadlines_of(world) == sorted((time_ms, key) for key, time_ms in expected.items())
    check_accounts(world)
