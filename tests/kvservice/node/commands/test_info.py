from __future__ import annotations

import os
import re
import time
from types import SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest

from kvservice.errors import RequestError, WrongType
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_table import BUCKET_KEYS_MAX
from kvservice.keyspace.lazy_free import free_slice
from kvservice.node.info_fields import FIGURES
from kvservice.node.info_sample import TTL_SAMPLES, average_ttl_ms, human_size
from kvservice.observability.stats import PeerTraffic
from kvservice.settings.config import Config
from replication.feature_level import NEWEST_LEVEL
from tests.harness.oracle import Oracle
from tests.harness.resp2 import bulk_of
from tests.harness.server_plane import Caller, FakeThisNode
from tests.kvservice.fake_node import FakeNode

# What redis_exporter, RedisInsight, Sidekiq, arq and ioredis read.
FIELDS_THAT_PROGRAMS_READ = """
redis_version redis_mode arch_bits os process_id run_id tcp_port uptime_in_seconds uptime_in_days connected_clients
blocked_clients maxclients tracking_clients total_blocking_keys used_memory used_memory_human used_memory_rss
used_memory_peak maxmemory maxmemory_policy mem_fragmentation_ratio mem_allocator used_memory_lua loading
rdb_changes_since_last_save rdb_bgsave_in_progress rdb_last_save_time rdb_last_bgsave_status aof_enabled
total_connections_received total_commands_processed instantaneous_ops_per_sec instantaneous_input_kbps
instantaneous_output_kbps rejected_connections expired_keys evicted_keys keyspace_hits keyspace_misses pubsub_channels
pubsub_patterns total_error_replies tracking_total_keys lazyfreed_objects role connected_slaves master_repl_offset
used_cpu_sys used_cpu_user cluster_enabled
"""
NOT_HERE = {"gcc_version", "atomicvar_api"}
"""Fields of Redis about how it was compiled."""


def sections(text: str) -> dict[str, dict[str, str]]:
    """Return INFO's text as fields by section."""
    found: dict[str, dict[str, str]] = {}
    for line in text.split("\r\n"):
        if line.startswith("# "):
            fields = found[line[2:]] = {}
        elif line:
            name, value = line.split(":", 1)
            fields[name] = value
    return found


def fields(caller: Caller, line: str = "INFO everything") -> dict[str, str]:
    """Return all fields of INFO."""
    return {name: value for section in sections(caller.text(line)).values() for name, value in section.items()}


def test_info_has_all_fields_that_common_tools_read() -> None:
    assert set(FIELDS_THAT_PROGRAMS_READ.split()) - set(fields(Caller())) == set()


def test_info_reports_memory_of_lua_state_also_during_a_script() -> None:
    node = FakeNode()
    peer = node.peer()
    holds_a_megabyte = b"local text = string.rep('x', 2^20) return redis.call('INFO', 'memory') .. text:sub(1, 0)"
    node.connections.submit(peer, [[b"EVAL", holds_a_megabyte, b"0"]], None)
    [during] = node.run(peer, "PING")[:1]
    assert isinstance(during, bytes)
    memory = sections(during.decode())["Memory"]
    used_bytes = int(memory["used_memory_lua"])
    assert 1 << 20 < used_bytes < 8 << 20
    assert memory["used_memory_lua_human"] == memory["used_memory_vm_total_human"] == human_size(used_bytes)
    parts = int(memory["used_memory_vm_eval"]) + int(memory["used_memory_vm_functions"])
    assert int(memory["used_memory_vm_total"]) == parts == used_bytes


def test_info_counts_clients_that_were_evicted_for_their_buffers() -> None:
    caller = Caller()
    caller.node.buffers.hold(Mock(address="127.0.0.1:1"), caller.node.budget.all_clients_bytes_max + 1)
    assert fields(caller)["evicted_clients"] == "1"
    caller.say("CONFIG RESETSTAT")
    assert fields(caller)["evicted_clients"] == "0"


def test_info_has_every_redis_field_in_same_section(oracle: Oracle) -> None:
    theirs = sections(bulk_of(oracle.send([[b"INFO", b"everything"]])[0]).decode())
    ours = sections(Caller().text("INFO everything"))
    for name in ("Commandstats", "Errorstats", "Latencystats", "Keyspace"):
        theirs.pop(name, None)
    missing = {name: set(theirs[name]) - set(ours.get(name, ())) - NOT_HERE for name in theirs}
    assert {name: gone for name, gone in missing.items() if gone} == {}


def test_info_sections_are_in_same_order_as_redis(oracle: Oracle) -> None:
    theirs = list(sections(bulk_of(oracle.send([[b"INFO", b"everything"]])[0]).decode()))
    ours = [name for name in sections(Caller().text("INFO everything")) if name in theirs]
    assert ours == [name for name in theirs if name in ours]


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("INFO", set(FIGURES) - {"Commandstats", "Latencystats"}),
        ("INFO default", set(FIGURES) - {"Commandstats", "Latencystats"}),
        ("INFO all", set(FIGURES)),
        ("INFO EVERYTHING", set(FIGURES)),
        ("INFO raft", {"Raft"}),
        ("INFO cpu Server cpu", {"Server", "CPU"}),
        ("INFO nonsense", set()),
        ("INFO nonsense keyspace", {"Keyspace"}),
        ("INFO default commandstats", set(FIGURES) - {"Latencystats"}),
    ],
)
def test_info_sections_can_be_selected_by_name(line: str, shown: set[str]) -> None:
    assert set(sections(Caller().text(line))) == shown


def test_info_server_reports_version_pid_port_and_uptime(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller(FakeThisNode(Config(name="n7", resp_addr="127.0.0.1:7001")))  # type: ignore[arg-type]
    now_s = time.time()
    monkeypatch.setattr("kvservice.node.info_sample.time.time", lambda: now_s)
    caller.node.started_s = now_s - 90_000
    told = fields(caller)
    assert told["redis_version"].startswith("7.4.")
    assert re.fullmatch(r"\d+\.\d+.*|unknown", told["redan_version"])
    assert (told["process_id"], told["tcp_port"], told["run_id"]) == (str(os.getpid()), "7001", "ab" * 20)
    assert told["uptime_in_seconds"] == "90000"
    assert told["uptime_in_days"] == "1"


def test_info_raft_reports_role_term_and_log_indexes() -> None:
    assert sections(Caller().text("INFO raft"))["Raft"] == {
        "raft_role": "leader",
        "raft_node": "n1",
        "raft_leader": "n1",
        "raft_term": "3",
        "raft_last_index": "12",
        "raft_commit_index": "11",
        "raft_applied_index": "10",
        "raft_voters": "n1",
        "raft_learners": "",
        "raft_quarantined": "0",
        "redan_feature_level": str(NEWEST_LEVEL),
        "raft_cluster_settings": "",
        "raft_read_mode": "linearizable",
        "raft_holds_read_lease": "0",
        "raft_local_reads": "0",
        "raft_fallback_reads": "0",
        "raft_read_lease_recalls": "0",
        "raft_requests_remembered": "0",
        "raft_digest_state": "unknown",
        "raft_digest_index": "0",
        "raft_digest": "",
    }


@pytest.mark.parametrize("role", ["follower", "candidate", "learner"])
def test_info_raft_reports_role_and_empty_leader_when_none_is_known(role: str) -> None:
    caller = Caller()
    caller.node.group.role = role
    caller.node.consensus.leader_id = None
    assert fields(caller)["raft_role"] == role
    assert fields(caller)["raft_leader"] == ""


LATER_THAN_7_0 = """
total_blocking_keys total_blocking_keys_on_nokey listener0 eventloop_cycles eventloop_duration_sum
eventloop_duration_cmd_sum instantaneous_eventloop_cycles_per_sec instantaneous_eventloop_duration_usec
"""


def test_info_has_fields_added_in_redis_7_2() -> None:
    assert set(LATER_THAN_7_0.split()) - set(fields(Caller())) == set()


def test_info_reports_event_loop_and_peer_traffic_counters_until_resetstat() -> None:
    caller = Caller()
    counted = caller.node.stats
    counted.loop_counts = lambda: (50, 7_000_000)
    counted.peer_traffic = lambda: PeerTraffic(300, 400, 5, 6, 7)
    counted.ran(caller.node.table.by_name[b"GET"], 3, 9_000, 0)
    told = fields(caller)
    assert [told[f"eventloop_{name}"] for name in ("cycles", "duration_sum", "duration_cmd_sum")] == ["50", "7000", "9"]
    assert told["total_net_repl_input_bytes"] == "300"
    assert told["total_net_repl_output_bytes"] == "400"
    assert (told["sync_full"], told["cluster_connections"], told["mem_cluster_links"]) == ("5", "6", "7")
    caller.say("CONFIG RESETSTAT")
    told = fields(caller)
    assert (told["eventloop_cycles"], told["total_net_repl_input_bytes"]) == ("0", "0")


def test_info_reports_progress_of_running_snapshot() -> None:
    caller = Caller()
    for number in range(8):
        caller.node.machine.databases[0].set(b"%d" % number, b"value")
    assert fields(caller)["current_save_keys_total"] == "0"
    caller.node.snapshots.in_progress = True
    caller.node.snapshots.keys_saved = 2
    told = fields(caller)
    assert (told["current_save_keys_processed"], told["current_save_keys_total"]) == ("2", "8")
    assert told["current_fork_perc"] == "25.00"


def test_info_reports_flushed_keys_as_lazyfree_pending_until_freed() -> None:
    caller = Caller()
    databases = caller.node.machine.databases
    for number in range(50):
        databases[0].set(b"%d" % number, b"value")
    databases[0].clear()
    told = fields(caller)
    assert (told["lazyfree_pending_objects"], told["lazyfreed_objects"]) == ("50", "0")
    while free_slice(databases, 1000):
        pass
    told = fields(caller)
    assert (told["lazyfree_pending_objects"], told["lazyfreed_objects"]) == ("0", "50")
    caller.say("CONFIG RESETSTAT")
    assert fields(caller)["lazyfreed_objects"] == "0"


@pytest.mark.parametrize("removal", ["UNLINK large", "FLUSHALL"])
def test_lazyfreed_objects_counts_a_large_collection_once_and_never_decreases(removal) -> None:
    caller = Caller()
    caller.say("SADD large " + " ".join(f"member-{number}" for number in range(60_000)))
    caller.say(removal)
    counts = [int(fields(caller)["lazyfreed_objects"])]
    while free_slice(caller.node.machine.databases, 10):
        counts.append(int(fields(caller)["lazyfreed_objects"]))
    counts.append(int(fields(caller)["lazyfreed_objects"]))
    assert (counts[0], counts[-1]) == (0, 1)
    assert counts == sorted(counts)


def test_info_reports_bytes_waiting_for_disk_as_aof_buffer() -> None:
    caller = Caller()
    caller.node.consensus.bytes_pending = 77
    told = fields(caller)
    assert (told["aof_buffer_length"], told["mem_aof_buffer"]) == ("77", "77")


def test_info_reports_blocked_clients() -> None:
    caller = Caller()
    caller.node.blocked_clients = 3
    caller.node.timed_clients = 2
    told = fields(caller)
    assert (told["blocked_clients"], told["clients_in_timeout_table"]) == ("3", "2")


def test_info_expired_stale_perc_is_share_of_expired_keys_not_yet_removed() -> None:
    caller = Caller()
    assert fields(caller)["expired_stale_perc"] == "0.00"
    database = caller.node.machine.databases[0]
    for number in range(8):
        database.set(b"%d" % number, b"value")
        database.set_expiry(b"%d" % number, 1_000 if number < 2 else 1 << 60)
    database.set(b"kept", b"value")
    assert fields(caller)["expired_stale_perc"] == "25.00"


def test_info_memory_reports_used_peak_dataset_and_maxmemory() -> None:
    caller = Caller(FakeThisNode(Config(maxmemory=200 * 1024)))
    caller.node.machine.databases[0].set(b"key", b"x" * 1000)
    caller.node.machine.memory.used_bytes = 100 * 1024
    caller.node.stats.sample(0.0, 150 * 1024)
    told = fields(caller)
    dataset = caller.node.machine.databases[0].bytes_used
    assert (told["used_memory"], told["used_memory_human"]) == (str(100 * 1024), "100.00K")
    assert (told["used_memory_peak"], told["used_memory_peak_perc"]) == (str(150 * 1024), "66.67%")
    assert (told["used_memory_dataset"], told["used_memory_overhead"]) == (str(dataset), str(100 * 1024 - dataset))
    assert (told["maxmemory"], told["maxmemory_policy"]) == (str(200 * 1024), "noeviction")
    assert int(told["used_memory_rss"]) > 1_000_000


@pytest.mark.parametrize(
    ("size", "text"), [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (5 << 20, "5.00M"), (3 << 40, "3.00T")]
)
def test_human_readable_sizes_are_formatted_like_redis(size: int, text: str) -> None:
    assert human_size(size) == text


def test_info_persistence_reports_snapshot_status_and_log_size() -> None:
    caller = Caller()
    snapshots = caller.node.snapshots
    snapshots.in_progress, snapshots.current_seconds = True, 2.5
    snapshots.last_ok, snapshots.last_seconds, snapshots.taken = False, 7.9, 4
    told = fields(caller)
    assert (told["rdb_bgsave_in_progress"], told["rdb_current_bgsave_time_sec"]) == ("1", "2")
    assert (told["rdb_last_bgsave_status"], told["rdb_last_bgsave_time_sec"], told["rdb_saves"]) == ("err", "7", "4")
    assert (told["rdb_last_save_time"], told["rdb_changes_since_last_save"]) == ("1700000000", "9")
    assert (told["aof_enabled"], told["loading"]) == ("1", "0")
    assert (told["aof_current_size"], told["aof_base_size"]) == ("4096", "1024")


def test_info_reports_loading_during_log_replay() -> None:
    caller = Caller()
    caller.node.consensus.is_replayed, caller.node.consensus.replay_remaining = False, 250
    told = fields(caller)
    assert (told["loading"], told["loading_entries_remaining"]) == ("1", "250")


def test_info_keyspace_reports_keys_expires_and_average_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    now_s = int(time.time())
    now_ms = now_s * 1000
    monkeypatch.setattr("kvservice.node.info_sample.time.time", lambda: now_s)
    first, third = caller.node.machine.databases[0], caller.node.machine.databases[3]
    for database in (first, third):
        database.set(b"a", b"1")
        database.set(b"b", b"2")
    third.set_expiry(b"a", now_ms + 100_000)
    third.set_expiry(b"b", now_ms + 300_000)
    told = sections(caller.text("INFO keyspace"))["Keyspace"]
    assert told["db0"] == "keys=2,expires=0,avg_ttl=0,subexpiry=0"
    assert told["db3"] == "keys=2,expires=2,avg_ttl=200000,subexpiry=0"
    assert set(told) == {"db0", "db3"}


def test_info_average_ttl_is_computed_from_bounded_sample() -> None:
    database = Caller().node.machine.databases[0]
    for number in range(5000):
        key = b"key:%d" % number
        database.set(key, b"v")
        database.set_expiry(key, 1000)
    listed: list[bytes] = []

    def keys_around(rank: int, expiring: bool) -> list[bytes]:
        keys = database.table.keys_around(rank, expiring)
        listed.extend(keys)
        return keys

    table = SimpleNamespace(keys_around=keys_around, time_of=database.table.time_of)
    counting = cast(Database, SimpleNamespace(table=table, expiry_count=database.expiry_count))
    assert average_ttl_ms(counting, 400) == 600
    assert TTL_SAMPLES <= len(set(listed)) == len(listed) < TTL_SAMPLES + BUCKET_KEYS_MAX


def test_info_reports_per_command_calls_errors_and_latency() -> None:
    caller = Caller()
    table, stats = caller.node.table, caller.node.stats
    get, config = table.find(b"get"), table.find(b"config")
    assert get is not None
    assert config is not None
    stats.ran(get, 4, 10_000, 100)
    stats.failed(get, WrongType())
    stats.rejected(config.subcommands[b"SET"], RequestError("wrong number of arguments"))
    told = fields(caller, "INFO all")
    assert told["cmdstat_get"] == "calls=4,usec=10,usec_per_call=2.50,rejected_calls=0,failed_calls=1"
    assert told["cmdstat_config|set"] == "calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0"
    assert (told["errorstat_WRONGTYPE"], told["errorstat_ERR"]) == ("count=1", "count=1")
    assert told["latency_percentiles_usec_get"] == "p50=111.000,p99=111.000,p99.9=111.000"
    assert (told["total_commands_processed"], told["total_error_replies"]) == ("4", "2")


def test_info_latency_percentiles_follow_latency_tracking_settings() -> None:
    caller = Caller()
    get = caller.node.table.find(b"get")
    assert get is not None
    caller.node.stats.ran(get, 1, 0, 3)
    caller.run([b"CONFIG", b"SET", b"latency-tracking-info-percentiles", b"50 99.99"])
    assert fields(caller)["latency_percentiles_usec_get"] == "p50=3.000,p99.99=3.000"
    caller.say("CONFIG SET latency-tracking no")
    assert sections(caller.text("INFO latencystats")) == {"Latencystats": {}}


def test_info_counts_wrong_passwords_in_acl_access_denied_auth() -> None:
    caller = Caller(FakeThisNode(Config(requirepass="right")))
    for _ in range(2):
        assert not caller.node.permissions.log_in(caller.session, b"default", b"wrong")
    assert fields(caller)["acl_access_denied_auth"] == "2"


def test_info_total_eviction_exceeded_time_includes_current_period() -> None:
    caller = Caller()
    caller.node.stats.over_limit_ms, caller.node.stats.over_limit_now_ms = 700, 200
    told = fields(caller)
    assert (told["total_eviction_exceeded_time"], told["current_eviction_exceeded_time"]) == ("900", "200")
