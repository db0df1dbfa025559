from __future__ import annotations

from itertools import chain

import pytest

from kvservice.errors import NoLeader
from kvservice.keyspace.encoding_limits import THRESHOLDS
from kvservice.node.config_names import FIXED, OLD_NAMES, TUNING, WHY
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.search.defaults import SEARCH_DEFAULTS
from kvservice.settings.config import SETTINGS, Config
from kvservice.settings.redis_names import REDIS_SETTINGS
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of, parts_of
from tests.harness.server_plane import Caller, FakeThisNode

POLICIES = ", ".join(SETTINGS["maxmemory_policy"].choices)
NAMES_THAT_TOOLS_SET = """
maxmemory maxmemory-policy maxmemory-samples notify-keyspace-events list-max-listpack-size list-max-ziplist-size
list-compress-depth hash-max-listpack-entries hash-max-listpack-value zset-max-listpack-entries zset-max-listpack-value
set-max-listpack-entries set-max-listpack-value set-max-intset-entries stream-node-max-entries stream-node-max-bytes
hll-sparse-max-bytes proto-max-bulk-len client-query-buffer-limit slowlog-log-slower-than slowlog-max-len
latency-tracking latency-tracking-info-percentiles latency-monitor-threshold lua-time-limit busy-reply-threshold
tracking-table-max-keys timeout tcp-keepalive maxclients databases save appendonly requirepass min-replicas-to-write
replica-serve-stale-data lfu-log-factor lfu-decay-time lazyfree-lazy-eviction lazyfree-lazy-expire
lazyfree-lazy-server-del lazyfree-lazy-user-del close-on-oom hz port bind dir
"""


@pytest.mark.parametrize("name", NAMES_THAT_TOOLS_SET.split())
def test_config_get_supports_every_setting_that_common_tools_use(name: str) -> None:
    caller = Caller()
    [(key, value)] = caller.map(f"CONFIG GET {name}").items()
    assert key == name.encode()
    assert isinstance(value, bytes)


@pytest.mark.parametrize("name", sorted(FIXED))
def test_config_set_of_immutable_setting_accepts_only_its_current_value(name: str) -> None:
    caller = Caller()
    assert caller.answer([b"CONFIG", b"SET", name.encode(), FIXED[name].encode()]) == OK
    reason = WHY.get(name, "can't set immutable config")
    refused = f"-ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
    assert caller.text(f"CONFIG SET {name} another-value") == refused


def test_config_set_accepts_every_value_returned_by_config_get() -> None:
    caller = Caller()
    answered = caller.map("CONFIG GET *")
    assert len(answered) > 190
    for name, value in answered.items():
        assert isinstance(name, bytes)
        assert isinstance(value, bytes)
        assert caller.answer([b"CONFIG", b"SET", name, value]) == OK, name
    assert caller.node.changed == [frozenset({"maxmemory"})]  # the default limit has become an explicit one
    assert caller.map("CONFIG GET *") == answered


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("save", "3000 5"), ("save", ""), ("save", "900 1 300 10"), ("repl-backlog-size", "10mb"), ("hz", "100"),
        ("activedefrag", "yes"),
        ("client-output-buffer-limit", "normal 256mb 0 0"), ("client-output-buffer-limit", "replica 1gb 512mb 60"),
    ],
)  # fmt: skip
def test_config_set_accepts_and_ignores_redis_only_tuning_settings(name: str, value: str) -> None:
    caller = Caller()
    before = caller.map(f"CONFIG GET {name}")
    assert caller.answer([b"CONFIG", b"SET", b"timeout", b"7", name.encode(), value.encode()]) == OK
    assert caller.map(f"CONFIG GET {name}") == before
    assert caller.node.config.timeout == 7


@pytest.mark.parametrize(
    "line",
    [
        "appendonly no", "aof-load-truncated no", "stop-writes-on-bgsave-error yes", "replica-priority 0",
        "replica-priority 10", "replica-announced no", "replica-serve-stale-data yes", "replica-ignore-maxmemory no",
        "replica-ignore-disk-write-errors yes", "propagation-error-behavior panic",
        "cluster-allow-replica-migration yes",
    ],
)  # fmt: skip
def test_config_set_explains_why_it_rejects_a_setting_that_does_more_than_tune_redis(line: str) -> None:
    caller, name = Caller(), line.split()[0]
    assert caller.text(f"CONFIG SET timeout 7 {line}").endswith(f"; only {FIXED[name]} is accepted")
    assert caller.node.config.timeout == 0


def test_config_set_rejects_more_percentiles_than_are_tracked() -> None:
    command = [b"CONFIG", b"SET", b"latency-tracking-info-percentiles"]
    assert Caller().answer([*command, b"1 2 3 4 5 6 7 8"]) == OK
    assert "at most 8" in str(Caller().answer([*command, b"1 2 3 4 5 6 7 8 9"]))


def test_config_set_treats_both_names_of_a_replica_setting_alike() -> None:
    for table in (TUNING, FIXED, WHY):
        for name in [name for name in table if "slave" in name and name != "slaveof"]:
            assert table[name.replace("slave", "replica")] == table[name]


@pytest.mark.parametrize(
    "line",
    ["save nonsense", "save 900", "hz x", "activedefrag maybe", "port 1", "client-output-buffer-limit normal"],
)
def test_config_set_rejects_invalid_values(line: str) -> None:
    assert Caller().text(f"CONFIG SET {line}").startswith("-ERR CONFIG SET failed")


@pytest.mark.parametrize("line", ["appendonly YES", "daemonize No", "hz 10", "stream-node-max-bytes 4kb", 'save ""'])
def test_config_set_of_immutable_setting_accepts_equivalent_spelling(line: str) -> None:
    assert Caller().text(f"CONFIG SET {line}") == "OK"


def test_config_set_rejects_min_replicas_to_write_with_explanation() -> None:
    assert WHY["min-replicas-to-write"] in Caller().text("CONFIG SET min-replicas-to-write 1")


def test_config_set_accepts_zero_lua_time_limit() -> None:
    caller = Caller()
    assert caller.text("CONFIG SET lua-time-limit 0") == "OK"
    assert caller.map("CONFIG GET lua-time-limit") == {b"lua-time-limit": b"0"}


def test_no_config_setting_is_defined_twice() -> None:
    tables = (FIXED, TUNING, THRESHOLDS, SEARCH_DEFAULTS, OLD_NAMES, REDIS_SETTINGS)
    assert len(set(chain.from_iterable(tables))) == sum(map(len, tables))


def test_config_get_returns_same_setting_names_as_redis(oracle: Oracle) -> None:
    answered = [bulk_of(part).decode() for part in parts_of(oracle.send([[b"CONFIG", b"GET", b"*"]])[0])[::2]]
    ours = {name.decode() for name in Caller().map("CONFIG GET *") if isinstance(name, bytes)}
    assert set(answered) - ours == set()
    newer = {"set-max-listpack-entries", "set-max-listpack-value", "stream-idmp-duration", "stream-idmp-maxsize"}
    newer.add("tls-auth-clients-user")
    assert ours - set(answered) <= {"close-on-oom", "flow-control", *newer, *SEARCH_DEFAULTS}


def test_config_get_returns_union_of_several_glob_patterns() -> None:
    caller = Caller()
    chosen = caller.map("CONFIG GET maxmemory* slowlog-max-l?n tim[ae]out nonsense*")
    assert {b"maxmemory", b"maxmemory-policy", b"maxmemory-samples", b"slowlog-max-len"} <= set(chosen)
    assert len(caller.map("CONFIG GET *")) > 100


def test_config_get_reports_appendonly_yes_and_appendfsync_always() -> None:
    caller = Caller()
    told = caller.map("CONFIG GET save appendonly appendfsync")
    assert told == {b"save": b"", b"appendonly": b"yes", b"appendfsync": b"always"}


def test_config_set_applies_values_and_notifies_node_of_changed_settings() -> None:
    caller = Caller()
    assert caller.text("CONFIG SET maxmemory 2mb MAXMEMORY-POLICY allkeys-lru timeout 0") == "OK"
    config = caller.node.config
    assert (config.maxmemory, config.maxmemory_policy) == (2 * 1024 * 1024, "allkeys-lru")
    assert caller.node.changed == [frozenset({"maxmemory", "maxmemory_policy"})]


def test_config_set_without_effective_change_sends_no_notification() -> None:
    caller = Caller()
    caller.say("CONFIG SET timeout 0 save nonsense")
    caller.say("CONFIG SET timeout 0 hz 11")
    assert caller.node.changed == []


@pytest.mark.parametrize(
    "refused",
    ["timeout x", "nonsense 1", "hz x", "hz 10 hz 10", "latency-tracking-info-percentiles 101", "maxmemory 3mb"],
)
def test_config_set_with_one_invalid_value_changes_nothing(refused: str) -> None:
    caller = Caller()
    line = f"CONFIG SET maxmemory 2mb latency-tracking-info-percentiles 50 {refused}"
    assert caller.text(line).startswith("-ERR ")
    assert caller.node.config.maxmemory is None
    assert caller.node.stats.percentiles == (50.0, 99.0, 99.9)
    assert caller.node.changed == []


def test_config_resetstat_zeroes_hits_and_counters() -> None:
    caller = Caller()
    caller.node.machine.context.hits = 5
    caller.node.stats.expired_keys = 3
    assert caller.text("CONFIG RESETSTAT") == "OK"
    assert (caller.node.machine.context.hits, caller.node.stats.expired_keys) == (0, 0)


def test_config_rewrite_reports_that_there_is_no_config_file() -> None:
    assert Caller().text("CONFIG REWRITE") == "-ERR The server is running without a config file"


def test_config_set_replicates_cluster_wide_settings_in_one_log_entry() -> None:
    caller = Caller()
    assert (
        caller.text("CONFIG SET maxmemory 2mb timeout 7 hash-max-ziplist-entries 1kb maxmemory-policy allkeys-lru")
        == "OK"
    )
    [[entry]] = caller.service.asked
    assert set(zip(entry[1::2], entry[2::2], strict=True)) == {
        (b"maxmemory", b"2097152"), (b"maxmemory-policy", b"allkeys-lru"), (b"hash-max-listpack-entries", b"1024"),
        (b"timeout", b"7"),
    }  # fmt: skip
    assert caller.node.config.timeout == 7
    told = caller.map("CONFIG GET maxmemory hash-max-listpack-entries hash-max-ziplist-entries")
    assert list(told.values()) == [b"2097152", b"1024", b"1024"]


def test_config_set_takes_a_unit_for_every_duration() -> None:
    caller = Caller()
    assert caller.text("CONFIG SET stream-idmp-duration 2m") == "OK"
    assert caller.answer([b"CONFIG", b"SET", b"client-output-buffer-limit", b"pubsub 1mb 1kb 2m"]) == OK
    assert caller.map("CONFIG GET stream-idmp-duration") == {b"stream-idmp-duration": b"120"}
    assert caller.node.config.pubsub_buffer_seconds == 120
    assert caller.text("CONFIG SET stream-idmp-duration 1kb").startswith("-ERR CONFIG SET failed")


def test_config_set_to_empty_value_restores_the_value_that_node_was_started_with() -> None:
    caller = Caller(FakeThisNode(Config(maxmemory=5_000_000, maxmemory_samples=9)))
    assert caller.text("CONFIG SET maxmemory 1mb maxmemory-samples 3 set-max-intset-entries 7") == "OK"
    assert caller.text("CONFIG SET maxmemory 2mb") == "OK"
    assert (
        caller.text("INFO raft").count("raft_cluster_settings:maxmemory,maxmemory-samples,set-max-intset-entries") == 1
    )
    assert caller.text('CONFIG SET maxmemory "" set-max-intset-entries ""') == "OK"
    config = caller.node.config
    assert (config.maxmemory, config.maxmemory_samples) == (5_000_000, 3)
    assert caller.map("CONFIG GET set-max-intset-entries") == {b"set-max-intset-entries": b"512"}


@pytest.mark.parametrize(
    "line",
    ["maxmemory 1 maxmemory 2", 'maxmemory 1 maxmemory ""', "hash-max-ziplist-value 1 hash-max-listpack-value 2",
     "set-max-intset-entries -1", "maxmemory 1 timeout x", "maxmemory 1 port 1"],
)  # fmt: skip
def test_config_set_with_one_invalid_pair_writes_nothing_to_raft_log(line: str) -> None:
    caller = Caller()
    assert caller.text(f"CONFIG SET {line}").startswith("-ERR CONFIG SET failed")
    assert caller.service.asked == []


def test_config_set_changes_nothing_locally_if_replication_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    monkeypatch.setattr(caller.service, "ask", lambda _db, _commands, answered: answered([ErrorReply(NoLeader())]))
    assert caller.text("CONFIG SET timeout 7 maxmemory 1mb") == "-CLUSTERDOWN The cluster has no leader"
    assert (caller.node.config.timeout, caller.node.config.maxmemory) == (0, None)
