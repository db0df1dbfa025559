"""Hash field expiry is compared with a dict model, across drafts, snapshots, wall-clock reads and lazy free."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from random import Random

import pytest

from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.value_types import content_of, type_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.state_machine.debug_digest import DatasetDigest
from kvservice.state_machine.draft import Draft
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.structures import ExpiringHash, Hash
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.stored import stored_items
from tests.kvservice.state_machine.snapshot_copies import loaded_from
from tests.kvservice.state_machine.test_draft import check_accounting

KEYS = ("a", "b", "c")


def encoded(call):
    return [str(word).encode() for word in call]


class Model:
    """Two databases of hashes, each a dict from field to value and deadline. An expired field is gone at once."""

    def __init__(self):
        self.databases = [{}, {}]

    def copy(self):
        new = Model()
        new.databases = [{key: dict(fields) for key, fields in db.items()} for db in self.databases]
        return new

    def live(self, key, now_ms, db=0):
        fields = self.databases[db].get(key, {})
        return {name: item for name, item in fields.items() if item[1] is None or item[1] > now_ms}

    def write(self, call, now_ms):
        """Apply a call to database 0; return its reply, or ``...`` if that depends on when fields are removed."""
        name, key, *rest = call
        if name in ("REDAN.HEXPIRED", "SWAPDB", "FLUSHDB"):
            self.databases = {"SWAPDB": self.databases[::-1], "FLUSHDB": [{}, self.databases[1]]}.get(
                name, self.databases
            )
            return OK
        fields = self.databases[0][key] = self.live(key, now_ms)
        if name == "HSET":
            before = len(fields)
            fields.update((field, (value, None)) for field, value in zip(rest[::2], rest[1::2], strict=True))
            return len(fields) - before
        if name == "HSETNX":
            is_new = rest[0] not in fields
            fields.setdefault(rest[0], (rest[1], None))
            return int(is_new)
        if name == "HINCRBY":
            value, deadline_ms = fields.get(rest[0], (0, None))
            fields[rest[0]] = value + rest[1], deadline_ms
            return value + rest[1]
        if name == "HDEL":
            return sum(fields.pop(field, None) is not None for field in rest)
        if name == "DEL":
            fields.clear()
            return ...
        return self._with_fields(name, fields, rest[: rest.index("FIELDS")], rest[rest.index("FIELDS") + 2 :], now_ms)

    def _with_fields(self, name, fields, options, names, now_ms):
        if name == "HSETEX":
            if any(("FNX" if field in fields else "FXX") in options for field in names[::2]):
                return 0
            for field, value in zip(names[::2], names[1::2], strict=True):
                kept_ms = fields.get(field, (0, None))[1] if "KEEPTTL" in options else None
                fields[field] = value, now_ms + options[-1] if "PX" in options else kept_ms
            return 1
        replies = []
        for field in names:
            if field not in fields:
                replies.append(None if name.startswith("HGET") else -2)
                continue
            value, old_ms = fields[field]
            new_ms = None if name == "HPERSIST" else now_ms + (options[-1] if name == "HGETEX" else (options or [0])[0])
            is_refused = ("NX" in options and old_ms) or ("GT" in options and (old_ms is None or new_ms <= old_ms))
            if not is_refused:
                fields[field] = value, new_ms
                if new_ms == now_ms:
                    del fields[field]
            if name.startswith("HGET"):
                replies.append(b"%d" % value)
            elif name == "HPERSIST":
                replies.append(1 if old_ms else -1)
            else:
                replies.append(0 if is_refused else 2 if new_ms == now_ms else 1)
        return replies

    def moved(self, call, reply):
        """Apply a COPY, RENAME or MOVE. It also succeeds for a stored hash whose fields have all expired."""
        name, key, target, *_ = call
        if reply == 0 or isinstance(reply, ErrorReply):
            return
        fields = dict(self.databases[0].get(key, {}))
        if name != "COPY":
            self.databases[0].pop(key, None)
        self.databases[name == "MOVE"][key if name == "MOVE" else target] = fields


def random_write(rng, names_max):
    key, other = rng.choice(KEYS), rng.choice(KEYS)
    names = [f"f{rng.randrange(names_max)}" for _ in range(rng.choice([1, 2, 3, names_max // 2]))]
    pairs = [*chain.from_iterable((name, rng.randrange(100)) for name in names)]
    ttl_ms = rng.choice([0, 1, 5, 5, 20, 20, 200])
    fields, data = ["FIELDS", len(names), *names], ["FIELDS", len(names), *pairs]
    if rng.random() < 0.1:
        return rng.choice([
            ["COPY", key, other, "REPLACE"], ["RENAME", key, other], ["RENAME", key, other], ["MOVE", key, 1],
            ["SWAPDB", 0, 1], ["DEL", key], ["FLUSHDB", "ASYNC"],
        ])  # fmt: skip
    return rng.choice([
        ["HSET", key, *pairs], ["HSETNX", key, *pairs[:2]], ["HINCRBY", key, *pairs[:2]], ["HDEL", key, *names],
        ["HSETEX", key, "PX", ttl_ms, *data], ["HSETEX", key, "PX", ttl_ms, *data],
        ["HSETEX", key, rng.choice(["FNX", "FXX"]), "PX", ttl_ms, *data], ["HSETEX", key, "KEEPTTL", *data],
        ["HPEXPIRE", key, ttl_ms, *fields], ["HPEXPIRE", key, ttl_ms, rng.choice(["NX", "GT"]), *fields],
        ["HPERSIST", key, *fields], ["HGETEX", key, "PX", ttl_ms, *fields], ["HGETDEL", key, *fields],
        ["REDAN.HEXPIRED", rng.choice([1, 1000]), key, other],
    ])  # fmt: skip


def new_machine():
    machine = Machine(TABLE, 2, Random)
    machine.tables.of(FeatureLevel).raise_to(3)
    machine.begin_entry(1, 1, START_MS, b"")
    machine.end_entry()
    return machine


def apply(machine, stamp_ms, payload, act=None):
    machine.begin_entry(machine.index + 1, 1, stamp_ms, payload)
    result = act() if act else machine.replay(payload)
    machine.end_entry()
    return result


def ask(machine, *call):
    """Return the reply of a command, or ``...`` if it needs a log entry."""
    args = encoded(call)
    return next(iter(machine.execute(0, TABLE.spec_for(args), [args])), ...)


def write(machine, line, stamp_ms=START_MS):
    return apply(machine, stamp_ms, encode_commands([encoded(line.split())]), lambda: ask(machine, *line.split()))


def state_of(machine):
    """Check each node's derived indexes and counters, and return the state that all nodes must agree on."""
    check_accounting(machine)
    for db in machine.databases:
        earliest = {}
        for key, value in stored_items(db):
            assert len(value)
            if type(value) is ExpiringHash:
                deadlines = [deadline_ms for _field, _value, deadline_ms in value.items() if deadline_ms]
                assert (len(value.deadlines), value.earliest_ms) == (len(deadlines), min(deadlines, default=None))
                earliest |= {key: min(deadlines)} if deadlines else {}
        assert dict(db.expiring_hashes.items()) == earliest
    return machine.digests.value, [
        {key: (type(value), content_of(value), type_of(value).frozen(value)) for key, value in stored_items(db)}
        for db in machine.databases
    ]


def check_reads(machine, model, rng, names_max):
    """Read at a wall-clock time that may be ahead of the log's time. Each reply must be correct at both times."""
    stamp_ms = machine.clock.stamp_ms
    now_ms = stamp_ms + rng.choice([0, 0, 3])
    machine.begin_read(now_ms)
    key, name = rng.choice(KEYS), f"f{rng.randrange(names_max)}"
    live = model.live(key, now_ms)
    values = {field.encode(): b"%d" % value for field, (value, _deadline_ms) in live.items()}
    value = values.get(name.encode())
    is_hidden = name in model.live(key, stamp_ms) and value is None
    for call, expected in (
        (["HGET", key, name], value),
        (["HMGET", key, name, "none"], [value, None]),
        (["HEXISTS", key, name], int(name in live)),
        (["HSTRLEN", key, name], len(value or b"")),
        (["HPEXPIRETIME", key, "FIELDS", 1, name], [(live[name][1] or -1) if name in live else -2]),
    ):
        assert ask(machine, *call) == (... if is_hidden else expected), call
    if live != model.live(key, stamp_ms):
        assert [ask(machine, command, key) for command in ("HLEN", "HGETALL", "HVALS", "HRANDFIELD")] == [...] * 4
        return
    assert (ask(machine, "HLEN", key), ask(machine, "HGETALL", key)) == (len(live), values)
    assert sorted(ask(machine, "HKEYS", key)) == sorted(values)
    assert ask(machine, "HRANDFIELD", key) in (values or [None])
    count = rng.choice([1, 3, names_max])
    picked = ask(machine, "HRANDFIELD", key, count)
    assert len(picked) == len(values.keys() & picked) == min(count, len(live))
    repeated = ask(machine, "HRANDFIELD", key, -3, "WITHVALUES")
    assert [values[field] for field in repeated[::2]] == repeated[1::2]
    assert len(repeated) == 6 * bool(live)
    cursor, scanned = None, {}
    while cursor != b"0":
        cursor, page = ask(machine, "HSCAN", key, int(cursor or 0), "COUNT", 100)
        scanned.update(zip(page[::2], page[1::2], strict=True))
    assert scanned == values


def run_on_both(model, call, now_ms, reply):
    if call[0] in ("COPY", "RENAME", "MOVE"):
        model.moved(call, reply)
    else:
        assert model.write(call, now_ms) in (reply, ...), call


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "names_max", "steps"), [(0, 6, 500), (1, 40, 400), (2, 1400, 120)])
def test_hash_fields_expire_as_in_reference_model_on_leader_and_on_restarting_follower(seed, names_max, steps):
    rng, model = Random(seed), Model()
    leader, follower = new_machine(), new_machine()
    draft = Draft(leader, leader.new_context())
    for _ in range(steps):
        now_ms = leader.clock.stamp_ms + rng.choice([0, 0, 1, 2, 6])
        calls = [random_write(rng, names_max) for _ in range(rng.randint(1, 3))]
        if rng.random() < 0.4:
            before, drafted = state_of(leader), model.copy()
            draft.begin(now_ms, follows_watches=False)
            for call in calls:
                with draft.open():
                    reply = draft.write(TABLE.spec_for(encoded(call)), encoded(call))
                run_on_both(drafted, call, now_ms, reply)
                free_slice(leader.databases, 10_000)
            entry = draft.finish()
            assert state_of(leader) == before
            if rng.random() < 0.7:
                apply(leader, now_ms, entry.payload, lambda entry=entry: entry.apply(leader))
                apply(follower, now_ms, entry.payload)
                model = drafted
        else:
            payload = encode_commands([*map(encoded, calls)])
            replies = apply(leader, now_ms, payload, lambda calls=calls: [ask(leader, *call) for call in calls])
            apply(follower, now_ms, payload)
            for call, reply in zip(calls, replies, strict=True):
                run_on_both(model, call, now_ms, reply)
        if rng.random() < 0.05:
            follower = loaded_from(follower)
        free_slice(leader.databases, 10_000)
        assert state_of(leader) == state_of(follower)
        check_reads(rng.choice([leader, follower]), model, rng, names_max)


def many(count, prefix="f"):
    return f"FIELDS {count} " + " ".join(f"{prefix}{number} v" for number in range(count))


def test_snapshot_of_large_hash_is_unaffected_by_concurrent_field_expiry():
    machine = new_machine()
    write(machine, f"HSETEX h PX 5 {many(3000)}")
    write(machine, f"HSETEX h {many(1000, 'lasting')}")
    expected = state_of(machine)[1]
    copy = Machine(TABLE, 2, Random)
    walk, loader, chunks = machine.begin_walk(), copy.loader(), 0
    while (chunk := walk.next_slice(500)) is not None:
        loader.load(chunk)
        chunks += b"lasting" in chunk or b"f2" in chunk
        write(machine, "REDAN.HEXPIRED 250 h", START_MS + 5)
        free_slice(machine.databases, 10_000)
    assert chunks > 4
    assert state_of(copy)[1] == expected
    write(machine, "REDAN.HEXPIRED 3000 h", START_MS + 5)
    assert type(machine.databases[0].get(b"h")) is Hash, "without deadlines, it takes the compiled paths again"
    assert ask(machine, "HLEN", "h") == 1000


def test_data_checksum_includes_ttls_of_hash_fields():
    contents = set()
    for lines in ([], ["HPEXPIRE h 5 FIELDS 1 a"], ["HPEXPIRE h 6 FIELDS 1 a"], ["HPEXPIRE h 5 FIELDS 1 b"]):
        machine = new_machine()
        for line in ["HSET h a 1 b 1", *lines]:
            write(machine, line)
        contents.add(content_of(machine.databases[0].get(b"h")))
    assert len(contents) == 4


def test_debug_digest_of_hash_with_field_ttl_matches_redis():
    machine = new_machine()
    write(machine, "HSETEX k EX 100 FIELDS 1 a 2.5")
    write(machine, "HSET k b 1")
    digest, walk = DatasetDigest(START_MS), machine.begin_digest()
    while (chunk := walk.next_slice(1000)) is not None:
        digest.add(chunk)
    assert b"%040x" % digest.total() == b"75098b82710426a646d2d9212c1f27f61c0d3825"


def test_hash_field_expiry_is_same_whether_or_not_expired_key_was_already_removed():
    machines = [new_machine(), new_machine()]
    for machine in machines:
        write(machine, "HSETEX h PX 5 FIELDS 1 a 1")
        write(machine, "PEXPIRE h 3")
        write(machine, "HDEL other a", START_MS + 5)
    expire_slice(machines[0].databases, START_MS + 5, 10)
    for machine in machines:
        write(machine, "REDAN.HEXPIRED 250 h", START_MS + 1000)
    assert state_of(machines[0]) == state_of(machines[1])
    assert not len(machines[1].databases[0].expiring_hashes), "or the leader would name it for ever"


def test_write_to_hash_whose_fields_all_expired_creates_new_key():
    ours = InProcess()
    ours.say("HSETEX h PX 5 FIELDS 2 a 1 b 2")
    ours.say("EXPIRE h 100")
    ours.pass_ms(5)
    events = []
    ours.context.on_event = lambda _kind, name, _key: events.append(name)
    assert isinstance(ours.say("HINCRBYFLOAT h a inf"), ErrorReply)
    assert isinstance(ours.say("HEXPIRE h 1 FIELDS 2 a"), ErrorReply)
    assert (events, ours.say("EXISTS h"), ours.say("HLEN h")) == ([], 1, 0)
    assert [ours.say("HINCRBY h a 5"), ours.say("TTL h"), ours.say("HTTL h FIELDS 1 a")] == [5, -1, [-1]]
    assert events == [b"hexpired", b"del", b"hincrby"]


def test_hgetex_rejects_huge_reply_caused_by_repeated_field():
    ours = InProcess()
    ours.run(b"HSET", b"h", b"a", bytes(1 << 20))
    assert len(ours.say("HGETEX h FIELDS 257 " + "a " * 257)) == 257
    assert isinstance(ours.say("HGETEX h EX 1 FIELDS 258 " + "a " * 258), ErrorReply)
    assert ours.say("HTTL h FIELDS 1 a") == [-1]


@pytest.mark.parametrize(("line", "changes"), [("HGETEX h PERSIST", 2), ("HPERSIST h", 1)])
def test_removing_ttls_of_hash_fields_counts_same_changes_since_last_save_as_redis(line, changes):
    ours = InProcess()
    ours.say("HSETEX h PX 900 FIELDS 2 x 1 y 1")
    ours.say(f"{line} FIELDS 3 x y z")
    assert ours.databases[0].changes == 2 + changes


def test_sort_and_large_hash_reads_hide_expired_fields():
    ours = InProcess()
    ours.say(f"HSETEX h PX 5 {many(2500)}")
    ours.say(f"HSETEX h PX 9 {many(2500, 'g')}")
    ours.say("RPUSH keys h")
    ours.pass_ms(5)
    live = {b"g%d" % number: b"v" for number in range(2500)}
    assert ours.say("SORT keys BY nosort GET *->f1 GET *->g1") == [None, b"v"]
    assert ours.say("HGETALL h") == live
    assert ours.say("HVALS h") == [b"v"] * 2500
    assert set(ours.say("HSCAN h 0 COUNT 9999")[1][::2]) == set(ours.say("HRANDFIELD h 9999")) == set(live)
    names = "f1 g1 " * 1500
    assert ours.say(f"HMGET h {names}") == [None, b"v"] * 1500
    assert ours.say(f"HPTTL h FIELDS 3000 {names}") == [-2, 4] * 1500


@pytest.mark.parametrize("expired", [3, 2500])
@pytest.mark.parametrize("option", ["", "PX 9"])
def test_hrandfield_picks_only_unexpired_fields_uniformly(expired, option):
    ours = InProcess()
    ours.say(f"HSETEX h PX 5 {many(expired)}")
    ours.say(f"HSETEX h {option} FIELDS 3 a 1 b 1 c 1")
    ours.pass_ms(5)
    assert ours.say("HRANDFIELD h") in (b"a", b"b", b"c")
    for count in (150, 3000):
        picks = Counter(ours.say(f"HRANDFIELD h -{count}"))
        assert sorted(picks) == [b"a", b"b", b"c"]
        assert min(picks.values()) > count / 5


def test_lazy_free_does_not_clear_hash_still_in_use_after_hpersist():
    ours = InProcess()
    ours.say(f"HSETEX h PX 5 {many(3000)}")
    ours.say("RENAME h moved")
    ours.say("HPERSIST moved FIELDS 3000 " + " ".join(f"f{number}" for number in range(3000)))
    assert ours.databases[0].dropped
    while free_slice(ours.databases, 1000):
        pass
    assert len(ours.say("HGETALL moved")) == 3000
