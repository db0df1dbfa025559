"""DEBUG beside a redis-server that allows it: the same digests of the same data, the same texts, the same keys."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import cast

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvservice.commands.base.sliced_reads import LONG_FROM
from kvservice.commands.generic.dump import restored
from kvservice.commands.internal.debug_reads import begin_digests
from kvservice.errors import OutOfMemory, RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.node.commands.debug import CATCH_UP_SECONDS, POLL_SECONDS, SUBCOMMANDS
from kvservice.protocol.reply import OK, ErrorReply, Pending, Reply, Status
from kvservice.settings.config import Config
from tests.harness.oracle import REDIS_SERVER, Oracle
from tests.harness.resp2 import bulk_of, encode_reply
from tests.harness.server_plane import Caller, FakeThisNode
from tests.harness.sizes import examples
from tests.kvservice.commands.generated_collections import generated

SAME = """
DEBUG DIGEST
DEBUG POPULATE
DEBUG POPULATE x
DEBUG POPULATE -1
DEBUG POPULATE 9223372036854775808
DEBUG POPULATE 0
DEBUG POPULATE 3
DEBUG POPULATE 700 many
DEBUG POPULATE 2 sized 10
DEBUG POPULATE 12 cut 3
DEBUG POPULATE 2 wrong -1
DEBUG POPULATE 2 wrong x
DEBUG POPULATE 2 wrong 3 4
DBSIZE
GET key:2
GET sized:1
GET cut:11
SET key:1 other
DEBUG POPULATE 2
GET key:1
APPEND key:0 !
SETRANGE hole 5 x
SET number 12345
INCRBY number 1
SET lasting 1 EX 100000
SETBIT bits 100 1
DEBUG DIGEST
DEBUG DIGEST-VALUE
DEBUG DIGEST-VALUE key:0 missing hole number lasting bits
DEBUG OBJECT
DEBUG OBJECT missing
DEBUG OBJECT key:0 more
DEBUG RELOAD MAYBE
DEBUG QUICKLIST-PACKED-THRESHOLD
DEBUG QUICKLIST-PACKED-THRESHOLD 100b
DEBUG QUICKLIST-PACKED-THRESHOLD 0
DEBUG QUICKLIST-PACKED-THRESHOLD x
DEBUG QUICKLIST-PACKED-THRESHOLD 8gb
DEBUG QUICKLIST-PACKED-THRESHOLD 4293918720
DEBUG QUICKLIST-PACKED-THRESHOLD 4293918721
DEBUG PAUSE-CRON
DEBUG PAUSE-CRON 1
DEBUG PAUSE-CRON x
DEBUG SET-ACTIVE-EXPIRE 1
DEBUG SET-DISABLE-DENY-SCRIPTS
DEBUG SET-DISABLE-DENY-SCRIPTS 0
DEBUG DIGEST again
DEBUG NONSENSE
FLUSHALL
DEBUG DIGEST
""".strip().splitlines()


@pytest.fixture
def permissive() -> Iterator[Oracle]:
    """A real redis-server whose DEBUG may be used."""
    if REDIS_SERVER is None:
        pytest.skip("redis-server is not installed, so there is nothing to compare with")
    with Oracle("--enable-debug-command", "yes") as server:
        yield server


def caller(**settings_: object) -> Caller:
    made = Caller(FakeThisNode(Config(enable_debug_command="yes", **settings_)))  # type: ignore[arg-type]
    made.node.machine.context.clock.now_ms = made.node.machine.context.clock.stamp_ms = 1_700_000_000_000
    return made


def answered(said: Reply | Pending) -> Reply:
    """Return a reply that must be there by now."""
    if not isinstance(said, Pending):
        return said
    replies: list[Reply] = []
    said.then(replies.append)
    assert replies, "nothing was answered"
    return replies[0]


def words_of(line: str) -> list[bytes]:
    return [word.encode() for word in line.split()]


def test_debug_subcommand_replies_match_redis(permissive: Oracle) -> None:
    ours = caller()
    permissive.send([[b"FLUSHALL"]])
    for line in SAME:
        words = words_of(line)
        assert encode_reply(answered(ours.run(words))) == permissive.send([words])[0], line


VALUES = st.one_of(st.binary(max_size=70), st.integers(-(10**19), 10**19).map(lambda number: b"%d" % number))
DATASETS = st.dictionaries(
    st.tuples(st.sampled_from([0, 1, 9]), st.binary(max_size=20)), st.tuples(VALUES, st.booleans()), max_size=12
)


@pytest.mark.slow
@settings(max_examples=examples(150), suppress_health_check=list(HealthCheck))
@given(dataset=DATASETS, reverse=st.booleans())
def test_debug_digest_of_strings_matches_redis(
    permissive: Oracle, dataset: dict[tuple[int, bytes], tuple[bytes, bool]], reverse: bool
) -> None:
    ours = caller()
    permissive.send([[b"FLUSHALL"]])
    entries = list(dataset.items())
    for at, ((db, key), (value, has_expiry)) in enumerate(entries):
        command = [b"SET", key, value, *([b"EX", b"100000"] if has_expiry else [])]
        permissive.send([[b"SELECT", b"%d" % db], command])
        (db, key), (value, has_expiry) = entries[-at - 1] if reverse else entries[at]
        ours.node.machine.context.db = ours.node.machine.databases[db]
        ours.run([b"SET", key, value, *([b"EX", b"200000"] if has_expiry else [])])
    assert encode_reply(answered(ours.say("DEBUG DIGEST"))) == permissive.send([[b"DEBUG", b"DIGEST"]])[0]
    for db in (0, 1, 9):
        keys = [key for its_db, key in dataset if its_db == db]
        command = [b"DEBUG", b"DIGEST-VALUE", *keys]
        ours.session.db = db
        theirs = permissive.send([[b"SELECT", b"%d" % db], command])[1]
        assert encode_reply(answered(ours.run(command))) == theirs


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_debug_digest_of_collections_matches_redis(permissive: Oracle, seed: int) -> None:
    rng = random.Random(seed)
    ours = caller()
    db = ours.node.machine.databases[0]
    permissive.send([[b"SELECT", b"0"], [b"FLUSHALL"]])
    keys = [b"k%d" % number for number in range(10)]
    large = [[b"HSET", b"k", *(b"%d" % number for number in range(2 * LONG_FROM))]]
    for key in keys:
        commands = large if key == keys[0] else generated(rng)
        *_, payload = permissive.send([*commands, [b"RENAME", b"k", key], [b"DUMP", key]])
        db.set(key, restored(bulk_of(payload), EncodingLimits({})))
        if rng.random() < 0.3:
            permissive.send([[b"EXPIRE", key, b"100000"]])
            db.set_expiry(key, db.clock.now_ms + 1000)
    for command in ([b"DEBUG", b"DIGEST"], [b"DEBUG", b"DIGEST-VALUE", *keys, b"missing"]):
        assert encode_reply(answered(ours.run(command))) == permissive.send([command])[0]
    walk = begin_digests(ours.node.machine.context, [b"", *keys, b"missing"])
    assert walk is not None
    while not walk.step(1):
        pass
    assert [Status(digest) for digest in walk.reply()] == answered(ours.run(command))  # type: ignore[union-attr,arg-type]


def test_debug_digest_ignores_expired_key_that_is_not_yet_removed() -> None:
    ours = caller()
    ours.run(words_of("SET gone 1 PX 5"))
    clock = ours.node.machine.context.clock
    clock.stamp_ms = clock.now_ms = clock.now_ms + 10
    assert ours.say("DBSIZE") == 1
    assert answered(ours.say("DEBUG DIGEST")) == Status(b"0" * 40)
    assert answered(ours.say("DEBUG DIGEST-VALUE gone")) == [Status(b"0" * 40)]


def test_debug_digest_waits_until_node_has_applied_committed_entries() -> None:
    ours = caller()
    ours.node.machine.context.index = 12
    ours.node.consensus.applied_index = 11
    pending = ours.say("DEBUG DIGEST")
    assert isinstance(pending, Pending)
    ours.service.run_timers()
    assert not pending.is_resolved
    ours.node.consensus.applied_index = 12
    ours.service.run_timers()
    assert answered(pending) == Status(b"0" * 40)


def test_debug_digest_times_out_if_node_does_not_catch_up() -> None:
    ours = caller()
    ours.node.machine.context.index = 12
    ours.node.consensus.applied_index = 11
    pending = ours.say("DEBUG DIGEST")
    assert isinstance(pending, Pending)
    for _ in range(int(CATCH_UP_SECONDS / POLL_SECONDS) + 1):
        ours.service.run_timers()
    assert isinstance(answered(pending), ErrorReply)


def test_debug_object_fields_match_redis(permissive: Oracle) -> None:
    ours = caller()
    for command in (b"SET short value", b"SET long %b" % (b"x" * 500), b"SET number 77", b"SET large 123456789012"):
        ours.run(command.split())
        permissive.send([command.split()])
    for key in (b"short", b"long", b"number", b"large"):
        line = answered(ours.run([b"DEBUG", b"OBJECT", key]))
        assert isinstance(line, Status)
        found = dict(word.split(b":", 1) for word in line.text.replace(b"Value at:", b"at:").split())
        theirs = permissive.send([[b"DEBUG", b"OBJECT", key]])[0].strip(b"+\r\n").replace(b"Value at:", b"at:")
        real = dict(word.split(b":", 1) for word in theirs.split())
        assert found.keys() == real.keys()
        # Compressors differ in their choices, so a long text has a length of its own: type and footer take 11 bytes.
        if key == b"long":
            real[b"serializedlength"] = b"%d" % (len(cast(bytes, ours.run([b"DUMP", key]))) - 11)
        for field in (b"refcount", b"encoding", b"serializedlength"):
            assert found[field] == real[field], (key, field)


def test_debug_populate_truncates_long_key_names_like_redis(permissive: Oracle) -> None:
    ours = caller()
    permissive.send([[b"FLUSHALL"]])
    for command in ([b"DEBUG", b"POPULATE", b"3", b"p" * 200, b"20"], [b"KEYS", b"*"], [b"GET", b"p" * 127]):
        assert encode_reply(answered(ours.run(command))) == permissive.send([command])[0]


def test_debug_populate_splits_writes_into_log_entries_of_bounded_size() -> None:
    ours = caller()
    assert answered(ours.say("DEBUG POPULATE 1200 k")) is OK
    assert [len(commands) for commands in ours.service.asked] == [500, 500, 200]
    ours.service.asked.clear()
    assert answered(ours.say("DEBUG POPULATE 5 long 200000")) is OK
    assert [len(commands) for commands in ours.service.asked] == [1] * 5


def test_debug_populate_stops_at_first_error(monkeypatch: pytest.MonkeyPatch) -> None:
    ours = caller()
    refused: Reply = ErrorReply(OutOfMemory())
    asked: list[int] = []

    def ask(_db: int, commands: list[list[bytes]], told: object) -> None:
        asked.append(len(commands))
        told([refused] * len(commands))  # type: ignore[operator]

    monkeypatch.setattr(ours.service, "ask", ask)
    assert answered(ours.say("DEBUG POPULATE 2000")) is refused
    assert asked == [500]


def test_debug_populate_stops_when_client_disconnects() -> None:
    ours = caller()
    ours.session.is_closed = True
    answered(ours.say("DEBUG POPULATE 2000"))
    assert ours.service.asked == []


def test_debug_populate_enforces_value_size_limit() -> None:
    ours = caller(value_bytes_max=1 << 17)
    assert answered(ours.say("DEBUG POPULATE 1 k 131072")) is OK
    assert ours.text("DEBUG POPULATE 1 k 131073").startswith("-ERR value must be at most 131072 bytes long")


def test_debug_reload_replies_only_after_reload_finishes() -> None:
    ours = caller()
    pending = ours.say("DEBUG RELOAD")
    assert isinstance(pending, Pending)
    assert not pending.is_resolved
    ours.node.reloads[0].resolve(OK)
    assert answered(pending) is OK


@pytest.mark.parametrize("option", ["NOSAVE", "noflush", "MERGE"])
def test_debug_reload_rejects_nosave_noflush_and_merge(option: str) -> None:
    ours = caller()
    assert ours.text(f"DEBUG RELOAD {option}").startswith(f"-ERR DEBUG RELOAD {option.upper()} is not supported")
    assert ours.node.reloads == []


def test_debug_pause_cron_marks_periodic_tasks_as_paused_or_resumed() -> None:
    ours = caller()
    assert ours.say("DEBUG PAUSE-CRON 1") is OK
    assert ours.node.stats.is_cron_paused
    assert ours.say("DEBUG PAUSE-CRON 0") is OK
    assert not ours.node.stats.is_cron_paused


@pytest.mark.parametrize(
    "line", ["DIGEST", "POPULATE 1", "RELOAD", "OBJECT k", "DIGEST-VALUE k", "PAUSE-CRON 1", "HELP"]
)
def test_debug_subcommands_return_redis_error_when_debug_is_disabled(line: str, oracle: Oracle) -> None:
    ours = Caller(FakeThisNode(Config()))
    words = words_of(f"DEBUG {line}")
    refused = ours.run(words)
    assert isinstance(refused, ErrorReply)
    assert isinstance(refused.cause, RequestError)
    assert encode_reply(refused) == oracle.send([words])[0]
    assert ours.service.asked == []


def test_internal_debug_commands_are_unknown_to_clients() -> None:
    for name in ("REDAN.POSITION", "REDAN.INSPECT", "REDAN.VALUEDIGESTS"):
        assert caller().text(f"{name} k").startswith("-ERR unknown command")


def test_debug_help_lists_every_subcommand() -> None:
    told = answered(caller().say("DEBUG HELP"))
    assert isinstance(told, list)
    lines = [line.text for line in told[1:] if isinstance(line, Status)]
    named = {line.split()[0] for line in lines if not line.startswith(b" ")}
    assert named == set(SUBCOMMANDS)
