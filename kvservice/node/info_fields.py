"""Every value that a node reports about itself, declared once: its INFO field, its metric, and how it is read.

INFO prints the sections in this order, /metrics exports the values that have a metric name (node/metrics adds the
histograms), and MEMORY STATS uses some of them.

Guarantees: a Redis field that applies to Redan has its true value. A field about a feature that Redan lacks shows what
Redis shows while that feature is unused. ``role`` is master on every node that accepts writes.
Reference: the Redis command page of INFO, fields of redis-server 7; Prometheus naming practice.
"""

from __future__ import annotations

import os
import platform
import resource
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from importlib.metadata import PackageNotFoundError, version
from itertools import chain
from typing import Final, NamedTuple

from kvservice.keyspace.lazy_free import freed_count
from kvservice.node.acl.checks import CHANNEL as OF_CHANNEL
from kvservice.node.acl.checks import COMMAND, KEY
from kvservice.node.acl.log import AUTH, CERTIFICATE
from kvservice.node.cluster_shape import is_clustered, mode_of, replicas_of, shard_id
from kvservice.node.info_sample import Parts, Reading, Value, human_size, percent, ratio
from kvservice.protocol.modules import MODULES, module_line
from kvservice.protocol.redis_version import REDIS_VERSION
from kvservice.state_machine.tables.imports import ImportTable
from kvservice.state_machine.tables.subscriptions import CHANNEL, SHARD
from kvservice.structures.id_map import blocks_without_digest
from persistence.portable import THREAD_USAGE


class Figure(NamedTuple):
    """One reported value."""

    field: str
    """Its name in INFO; empty if INFO does not show it."""
    read: Callable[[Reading], Value]
    metric: str = ""
    """Its name in /metrics, where counters end in _total; empty if it is not exported."""
    help: str = ""


class LabeledFigure(NamedTuple):
    """Values that are reported once for each database, command, error or peer."""

    field: str
    """The prefix of the INFO fields; the label follows it."""
    label: str
    read: Callable[[Reading], Mapping[str, Parts] | None]
    """Returns the values by label, or None if there is nothing to report now."""
    metrics: Mapping[str, tuple[str, str]] = {}
    """The metric name and help text of each value that is exported."""
    read_public: Callable[[Reading], Mapping[str, Parts]] | None = None
    """Replaces ``read`` for /metrics, if clients can choose the labels."""


@dataclass(frozen=True)
class Constant:
    """The ``read`` of a value that never changes, which INFO prints only once."""

    value: Value

    def __call__(self, _reading: Reading) -> Value:
        """Return the value."""
        return self.value


def _always(value: Value, fields: str) -> list[Figure]:
    """Return fields with a constant value; 0 stands for a feature that Redan lacks."""
    return [Figure(field, Constant(value)) for field in fields.split()]


def _sized(field: str, read: Callable[[Reading], int], metric: str = "", text: str = "") -> list[Figure]:
    """Return the fields for a size: one in bytes, and its ``_human`` form."""
    return [Figure(field, read, metric, text), Figure(f"{field}_human", lambda reading: human_size(read(reading)))]


def _installed_version() -> str:
    """Return the installed version, or "unknown" if the program runs without being installed."""
    try:
        return version("redan")
    except PackageNotFoundError:
        return "unknown"


REDAN_VERSION: Final = _installed_version()
"""Read once, at import: looking it up reads files, which the event loop must not wait for."""


def _module(name: str) -> Figure:
    return Figure("module", Constant(module_line(name)))


def _processor(name: str, who: int) -> list[Figure]:
    """Return the fields for system and user CPU time, in seconds."""
    return [
        Figure(f"used_cpu_sys{name}", lambda r: f"{r.usage(who).ru_stime:.6f}"),
        Figure(f"used_cpu_user{name}", lambda r: f"{r.usage(who).ru_utime:.6f}"),
    ]


FIGURES: Final[Mapping[str, Iterable[Figure | LabeledFigure]]] = {
    "Server": [
        Figure("redis_version", Constant(REDIS_VERSION)),
        Figure("redan_version", Constant(REDAN_VERSION)),
        *_always("00000000", "redis_git_sha1"),
        *_always(0, "redis_git_dirty redis_build_id"),
        Figure("redis_mode", lambda r: mode_of(r.node, r.session)),
        Figure("os", Constant(f"{platform.system()} {platform.release()} {platform.machine()}")),
        Figure("arch_bits", Constant(64)),
        *_always("POSIX clock_gettime", "monotonic_clock"),
        *_always("epoll", "multiplexing_api"),
        Figure("python_version", Constant(platform.python_version())),
        Figure("redan_grpc_server", lambda r: r.node.grpc_server),
        Figure("process_id", lambda _: os.getpid()),
        *_always("no", "process_supervised"),
        Figure("run_id", lambda r: r.node.run_id),
        Figure("tcp_port", lambda r: r.config.resp_addr.port),
        Figure("server_time_usec", lambda r: int(r.now_s * 1_000_000)),
        Figure("uptime_in_seconds", lambda r: r.uptime_s),
        Figure("uptime_in_days", lambda r: r.uptime_s // 86_400),
        Figure("", lambda r: r.node.started_s,
               "redan_start_time_seconds", "When the node started, since the epoch."),
        *_always(10, "hz configured_hz"),
        Figure("lru_clock", lambda r: int(r.now_s) & 0xFFFFFF),
        Figure("executable", Constant(sys.executable)),
        *_always("", "config_file"),
        *_always(0, "io_threads_active"),
        Figure("listener0", lambda r: "name=tcp," + "".join(f"bind={host}," for host in r.config.resp_addr.hosts)
               + f"port={r.config.resp_addr.port}"),
        Figure("listener1", lambda r: f"name=unix,bind={r.config.unixsocket}" if r.config.unixsocket else None),
    ],
    "Clients": [
        Figure("connected_clients", lambda r: len(r.node.sessions),
               "redan_connected_clients", "Open Redis connections and gRPC pipelines."),
        Figure("cluster_connections", lambda r: r.peer_traffic.streams),
        Figure("maxclients", lambda r: r.config.maxclients,
               "redan_clients_max", "Maximum number of Redis connections (maxclients)."),
        Figure("client_recent_max_input_buffer", lambda r: r.footprint.input_bytes_max),
        Figure("client_recent_max_output_buffer", lambda r: r.footprint.output_bytes_max),
        Figure("blocked_clients", lambda r: r.node.blocked_clients),
        LabeledFigure("", "reason", lambda r: r.node.hold_statistics(), {
            "clients": ("redan_held_clients", "Clients whose next commands wait, by the reason."),
            "seconds": ("redan_held_seconds_total", "For how long the commands of all clients together have waited."),
        }),
        Figure("", lambda r: r.node.index_backlog_ms() / 1000,
               "redan_index_lag_seconds", "Estimated work that the index which is furthest behind has left."),
        Figure("tracking_clients", lambda r: sum([each.tracking is not None for each in r.node.sessions.values()])),
        Figure("clients_in_timeout_table", lambda r: r.node.timed_clients),
        Figure("total_blocking_keys", lambda r: r.blocking_keys[0]),
        Figure("total_blocking_keys_on_nokey", lambda r: r.blocking_keys[1]),
    ],
    "Memory": [
        *_sized("used_memory", lambda r: r.used_bytes,
                "redan_memory_used_bytes", "Memory of keys and values, as maxmemory counts it."),
        *_sized("used_memory_rss", lambda r: r.resident_bytes),
        *_sized("used_memory_peak", lambda r: r.peak_bytes,
                "redan_memory_peak_bytes", "The highest value of redan_memory_used_bytes so far."),
        Figure("used_memory_peak_perc", lambda r: percent(r.used_bytes, r.peak_bytes)),
        Figure("used_memory_overhead", lambda r: r.used_bytes - r.dataset_bytes),
        *_always(0, "used_memory_startup"),
        Figure("used_memory_dataset", lambda r: r.dataset_bytes),
        Figure("used_memory_dataset_perc", lambda r: percent(r.dataset_bytes, r.used_bytes)),
        Figure("allocator_allocated", lambda r: r.needed_bytes),
        Figure("allocator_active", lambda r: r.resident_bytes),
        Figure("allocator_resident", lambda r: r.resident_bytes),
        *_sized("total_system_memory", lambda r: r.node.budget.machine_bytes),
        *_sized("used_memory_lua", lambda r: r.lua_bytes),
        Figure("used_memory_vm_eval", lambda r: r.lua_bytes),
        Figure("used_memory_scripts_eval", lambda r: r.scripts.bytes_used),
        Figure("number_of_cached_scripts", lambda r: len(r.scripts)),
        Figure("number_of_functions", lambda r: r.libraries.function_count),
        Figure("number_of_libraries", lambda r: len(r.libraries)),
        # Functions share the Lua state of scripts, which is counted once so that the total is the sum.
        *_always(0, "used_memory_vm_functions"),
        *_sized("used_memory_vm_total", lambda r: r.lua_bytes),
        Figure("used_memory_functions", lambda r: r.libraries.bytes_used),
        *_sized("used_memory_scripts", lambda r: r.scripts.bytes_used + r.libraries.bytes_used),
        *_sized("maxmemory", lambda r: r.node.budget.maxmemory, "redan_memory_max_bytes",
                "The limit maxmemory, or its default; 0 = none."),
        Figure("", lambda r: max(0, r.node.machine.memory.used_bytes - r.config.maxmemory) if r.config.maxmemory else 0,
               "redan_eviction_pending_bytes", "Memory of keys and values above maxmemory."),
        Figure("maxmemory_policy", lambda r: r.config.maxmemory_policy),
        Figure("maxmemory_auto", lambda r: int(r.config.maxmemory is None)),
        Figure("allocator_frag_ratio", lambda r: r.fragmentation),
        Figure("allocator_frag_bytes", lambda r: r.scattered_bytes),
        *_always(1.0, "allocator_rss_ratio rss_overhead_ratio"),
        *_always(0, "allocator_rss_bytes rss_overhead_bytes"),
        Figure("mem_fragmentation_ratio", lambda r: r.fragmentation),
        Figure("mem_fragmentation_bytes", lambda r: r.scattered_bytes),
        Figure("mem_not_counted_for_evict", lambda r: r.client_bytes),
        *_always(0, "mem_replication_backlog mem_total_replication_buffers mem_clients_slaves"),
        Figure("mem_clients_normal", lambda r: r.client_bytes),
        Figure("mem_cluster_links", lambda r: r.peer_traffic.queued_bytes),
        Figure("mem_aof_buffer", lambda r: r.node.consensus.bytes_pending),
        *_always("pymalloc", "mem_allocator"),
        *_always(0, "active_defrag_running"),
        Figure("lazyfree_pending_objects", lambda r: r.keys_to_free,
               "redan_lazyfree_pending_objects", "Flushed keys and deleted large collections that are not freed yet."),
        Figure("lazyfree_pending_bytes", lambda r: r.bytes_to_free,
               "redan_lazyfree_pending_bytes", "Estimated memory that awaits lazy free."),
        Figure("lazyfreed_objects", lambda r: sum(map(freed_count, r.databases))),
    ],
    # Snapshots stand where Redis has RDB, the log where it has the AOF. A write or sync of the log that fails stops the
    # node, so a node that answers has had none.
    "Persistence": [
        Figure("loading", lambda r: not r.node.consensus.is_replayed),
        Figure("loading_entries_remaining", lambda r: r.node.consensus.replay_remaining or None),
        Figure("", lambda r: r.node.consensus.replay_remaining,
               "redan_replay_pending_entries", "Log entries still to be replayed during startup."),
        *_always(0, "async_loading current_cow_peak current_cow_size current_cow_size_age"),
        Figure("current_fork_perc", lambda r: 100 * ratio(r.node.snapshots.keys_saved, r.keys_to_save)),
        Figure("current_save_keys_processed", lambda r: r.node.snapshots.keys_saved),
        Figure("current_save_keys_total", lambda r: r.keys_to_save),
        Figure("rdb_changes_since_last_save", lambda r: r.node.snapshots.key_changes_since_last),
        Figure("", lambda r: r.node.snapshots.changes_since_last,
               "redan_snapshot_pending_entries", "Log entries with writes that a restart would replay."),
        Figure("rdb_bgsave_in_progress", lambda r: r.node.snapshots.in_progress,
               "redan_snapshot_in_progress", "1 while a snapshot is being written."),
        Figure("rdb_last_save_time", lambda r: r.node.snapshots.last_saved_s,
               "redan_snapshot_last_time_seconds", "When the newest snapshot was finished, since the epoch."),
        Figure("rdb_last_bgsave_status", lambda r: "ok" if r.node.snapshots.last_ok else "err"),
        Figure("", lambda r: r.node.snapshots.last_ok,
               "redan_snapshot_last_success", "0 after a snapshot that failed."),
        Figure("rdb_last_bgsave_time_sec", lambda r: int(r.node.snapshots.last_seconds)),
        Figure("", lambda r: r.node.snapshots.last_seconds if r.node.snapshots.last_seconds >= 0 else None,
               "redan_snapshot_last_duration_seconds", "How long the last snapshot took."),
        Figure("", lambda r: r.node.snapshots.slice_seconds_max,
               "redan_snapshot_slice_seconds_max", "Longest time for which a snapshot has blocked clients."),
        Figure("rdb_current_bgsave_time_sec", lambda r: int(r.node.snapshots.current_seconds)),
        Figure("rdb_saves", lambda r: r.node.snapshots.taken, "redan_snapshots_taken_total", "Snapshots finished."),
        *_always(0, "rdb_last_cow_size rdb_last_load_keys_expired"),
        Figure("rdb_last_load_keys_loaded", lambda r: r.stats.keys_loaded),
        *_always(1, "aof_enabled"),
        Figure("aof_rewrite_in_progress", lambda r: r.node.snapshots.in_progress),
        *_always(0, "aof_rewrite_scheduled"),
        Figure("aof_last_rewrite_time_sec", lambda r: int(r.node.snapshots.last_seconds)),
        Figure("aof_current_rewrite_time_sec", lambda r: int(r.node.snapshots.current_seconds)),
        Figure("aof_last_bgrewrite_status", lambda r: "ok" if r.node.snapshots.last_ok else "err"),
        Figure("aof_rewrites", lambda r: r.node.snapshots.taken),
        Figure("aof_rewrites_consecutive_failures", lambda r: not r.node.snapshots.last_ok),
        *_always("ok", "aof_last_write_status"),
        *_always(0, "aof_last_cow_size module_fork_in_progress module_fork_last_cow_size"),
        Figure("aof_current_size", lambda r: r.node.wal_stats.bytes_on_disk,
               "redan_wal_disk_bytes", "Size of the files of the log, including preallocated space."),
        Figure("aof_base_size", lambda r: r.node.wal_stats.base_bytes),
        *_always(0, "aof_pending_rewrite"),
        Figure("aof_buffer_length", lambda r: r.node.consensus.bytes_pending),
        *_always(0, "aof_pending_bio_fsync aof_delayed_fsync"),
        Figure("", lambda r: r.node.wal_stats.segments, "redan_wal_segments", "Files of the log."),
        Figure("", lambda r: r.node.wal_stats.appended_bytes,
               "redan_wal_appended_bytes_total", "Bytes written to the log."),
        Figure("", lambda r: r.node.wal_stats.frames,
               "redan_wal_frames_total", "Writes to the log; each contains a batch of records."),
        Figure("", lambda r: r.node.wal_stats.records, "redan_wal_records_total", "Records written to the log."),
        Figure("", lambda r: bool(r.node.wal_stats.last_error),
               "redan_wal_failed", "1 after a write or sync of the log failed; the node stops."),
    ],
    "Stats": [
        Figure("total_connections_received", lambda r: r.stats.connections_received,
               "redan_connections_received_total", "Connections accepted."),
        Figure("total_commands_processed", lambda r: r.stats.commands_processed),
        Figure("instantaneous_ops_per_sec", lambda r: int(r.stats.operations_rate.per_second)),
        Figure("total_net_input_bytes", lambda r: r.stats.net_input_bytes,
               "redan_network_receive_bytes_total", "Bytes received from Redis clients, not over gRPC or HTTP."),
        Figure("total_net_output_bytes", lambda r: r.stats.net_output_bytes,
               "redan_network_transmit_bytes_total", "Bytes sent to Redis clients, not over gRPC or HTTP."),
        Figure("total_net_repl_input_bytes", lambda r: r.peer_traffic.received_bytes),
        Figure("total_net_repl_output_bytes", lambda r: r.peer_traffic.sent_bytes),
        Figure("instantaneous_input_kbps", lambda r: r.stats.input_rate.per_second / 1024),
        Figure("instantaneous_output_kbps", lambda r: r.stats.output_rate.per_second / 1024),
        Figure("instantaneous_input_repl_kbps", lambda r: r.stats.peer_input_rate.per_second / 1024),
        Figure("instantaneous_output_repl_kbps", lambda r: r.stats.peer_output_rate.per_second / 1024),
        Figure("rejected_connections", lambda r: r.stats.rejected_connections,
               "redan_connections_rejected_total", "Connections refused at maxclients or by protected mode."),
        Figure("client_output_buffer_limit_disconnections", lambda r: r.stats.subscribers_closed,
               "redan_subscribers_closed_total", "Clients disconnected for exceeding the output buffer limit."),
        Figure("sync_full", lambda r: r.peer_traffic.snapshots_sent),
        *_always(0, "sync_partial_ok sync_partial_err"),
        Figure("expired_subkeys", lambda r: r.context.expired_fields,
               "redan_expired_fields_total", "Hash fields removed because they had expired."),
        Figure("expired_keys", lambda r: r.stats.expired_keys,
               "redan_expired_keys_total", "Keys removed because they had expired."),
        Figure("", lambda r: r.expired_keys_stored,
               "redan_expiry_pending_keys", "Keys that have expired and are not removed yet; an estimate."),
        Figure("", lambda r: sum(db.expiring_hashes.below(db.clock.due_by(r.now_ms), equal=True) for db in r.databases),
               "redan_expiry_pending_hashes", "Hashes with fields that have expired and are not removed yet."),
        Figure("expired_stale_perc", lambda r: r.stale_percentage),
        Figure("expired_time_cap_reached_count", lambda r: r.stats.expire_cuts),
        Figure("expire_cycle_cpu_milliseconds", lambda r: r.stats.expire_nanoseconds // 1_000_000),
        Figure("evicted_keys", lambda r: r.stats.evicted_keys,
               "redan_evicted_keys_total", "Keys removed to stay below maxmemory."),
        Figure("evicted_clients", lambda r: r.node.buffers.evicted),
        Figure("total_eviction_exceeded_time", lambda r: r.stats.over_limit_ms + r.stats.over_limit_now_ms),
        Figure("current_eviction_exceeded_time", lambda r: r.stats.over_limit_now_ms),
        Figure("keyspace_hits", lambda r: r.context.hits, "redan_keyspace_hits_total", "Reads that found their key."),
        Figure("keyspace_misses", lambda r: r.context.misses,
               "redan_keyspace_misses_total", "Reads that found no key."),
        Figure("pubsub_channels", lambda r: r.subscriptions.count(CHANNEL), "redan_pubsub_channels",
               "Channels that have subscribers, on any node."),
        Figure("pubsub_patterns", lambda r: len(r.subscriptions.patterns), "redan_pubsub_patterns",
               "Patterns of channels that have subscribers, on any node."),
        Figure("pubsubshard_channels", lambda r: r.subscriptions.count(SHARD)),
        Figure("", lambda r: len(r.leases), "redan_leases", "Active leases."),
        Figure("", lambda r: r.leases.locks.held_count, "redan_locks_held", "Locks that are held."),
        Figure("", lambda r: r.leases.locks.wait_count,
               "redan_lock_waits", "Calls that wait for a lock, at all nodes."),
        *_always(0, "latest_fork_usec total_forks"),
        *_always(0, "migrate_cached_sockets slave_expires_tracked_keys active_defrag_hits active_defrag_misses"),
        *_always(0, "active_defrag_key_hits active_defrag_key_misses total_active_defrag_time"),
        *_always(0, "current_active_defrag_time"),
        Figure("tracking_total_keys", lambda r: r.tracked[0]),
        Figure("tracking_total_items", lambda r: r.tracked[1]),
        Figure("tracking_total_prefixes", lambda r: r.tracked[2]),
        *_always(0, "unexpected_error_replies"),
        Figure("total_error_replies", lambda r: r.stats.error_replies),
        *_always(0, "dump_payload_sanitizations"),
        Figure("total_reads_processed", lambda r: r.stats.reads),
        Figure("total_writes_processed", lambda r: r.stats.writes),
        *_always(0, "io_threaded_reads_processed io_threaded_writes_processed reply_buffer_shrinks"),
        *_always(0, "reply_buffer_expands"),
        Figure("eventloop_cycles", lambda r: r.stats.since_reset(r.loop_counts)[0]),
        Figure("eventloop_duration_sum", lambda r: r.stats.since_reset(r.loop_counts)[1] // 1000),
        Figure("eventloop_duration_cmd_sum",
               lambda r: sum([counted.nanoseconds for counted in r.stats.commands.values()]) // 1000),
        Figure("instantaneous_eventloop_cycles_per_sec", lambda r: int(r.stats.turns_rate.per_second)),
        Figure("instantaneous_eventloop_duration_usec", lambda r: int(r.stats.microseconds_a_turn)),
        Figure("acl_access_denied_auth", lambda r: r.node.permissions.log.counts[AUTH],
               "redan_authentications_failed_total", "Logins with a wrong user or password."),
        Figure("", lambda r: int(r.node.client_tls.expiry.end_s) if r.node.client_tls is not None else 0,
               "redan_tls_certificate_end_seconds", "Unix time of the first expiry in tls_cert and tls_ca; 0 = none."),
        Figure("acl_access_denied_cmd", lambda r: r.node.permissions.log.counts[COMMAND],
               "redan_acl_denied_commands_total", "Commands that the user had no permission to run."),
        Figure("acl_access_denied_key", lambda r: r.node.permissions.log.counts[KEY],
               "redan_acl_denied_keys_total", "Commands refused because the user has no permission for a key."),
        Figure("acl_access_denied_channel", lambda r: r.node.permissions.log.counts[OF_CHANNEL],
               "redan_acl_denied_channels_total", "Commands refused because the user has no permission for a channel."),
        Figure("acl_access_denied_tls_cert", lambda r: r.node.permissions.log.counts[CERTIFICATE],
               "redan_acl_denied_certificates_total", "Client certificates that named no enabled user."),
    ],
    # The offset is the position in the log. A node that is removed or cut off says what a replica without a
    # master says, so that a client which looks for a writable node goes elsewhere.
    "Replication": [
        Figure("role", lambda r: "master" if r.is_master else "slave"),
        *(
            Figure(field, lambda r, value=value: None if r.is_master else value)  # type: ignore[misc]
            for field, value in {"master_host": "", "master_port": 0, "master_link_status": "down",
                                 "master_last_io_seconds_ago": -1, "master_sync_in_progress": 0,
                                 "slave_read_only": 1}.items()
        ),
        Figure("connected_slaves", lambda r: len(replicas_of(r.node, r.session))),
        LabeledFigure("slave", "number", Reading.followers),
        *_always("no-failover", "master_failover_state"),
        Figure("master_replid", lambda r: shard_id(r.node.group) if r.node.group.cluster_id else r.node.run_id),
        *_always("0" * 40, "master_replid2"),
        Figure("master_repl_offset", lambda r: r.node.consensus.applied_index),
        *_always(-1, "second_repl_offset"),
        *_always(0, "repl_backlog_active repl_backlog_size repl_backlog_first_byte_offset repl_backlog_histlen"),
    ],
    "Raft": [
        Figure("raft_role", lambda r: r.node.group.role),
        Figure("", lambda r: r.node.consensus.is_leader, "redan_raft_is_leader", "1 if this node is the leader."),
        Figure("raft_node", lambda r: r.config.name),
        Figure("raft_leader", lambda r: r.node.consensus.leader_id or ""),
        Figure("", lambda r: r.node.consensus.leader_id is not None,
               "redan_raft_has_leader", "1 if this node knows a leader."),
        Figure("raft_term", lambda r: r.node.consensus.term, "redan_raft_term", "The current Raft term."),
        Figure("", lambda r: max(0, r.now_ms - r.leases.due_ms) / 1000 if r.node.consensus.is_leader else 0,
               "redan_lease_expiry_delay_seconds", "How far the leader is behind with removing expired leases."),
        Figure("raft_last_index", lambda r: r.node.consensus.last_index,
               "redan_raft_last_index", "Index of the last entry of the log."),
        Figure("raft_commit_index", lambda r: r.node.consensus.commit_index,
               "redan_raft_commit_index", "Index of the last committed entry."),
        Figure("raft_applied_index", lambda r: r.node.consensus.applied_index,
               "redan_raft_applied_index", "Index of the last applied entry."),
        Figure("", lambda r: r.node.consensus.proposals_pending,
               "redan_raft_proposals_pending", "Proposed entries that are not yet committed and applied."),
        Figure("raft_voters", lambda r: r.members(is_voter=True)),
        Figure("", lambda r: r.count_members(is_voter=True), "redan_raft_voters", "Members with a vote."),
        Figure("raft_learners", lambda r: r.members(is_voter=False)),
        Figure("", lambda r: r.count_members(is_voter=False), "redan_raft_learners", "Members without a vote."),
        Figure("raft_quarantined", lambda r: r.node.group.is_quarantined,
               "redan_raft_quarantined", "1 while this node has no vote, because its disk lost data."),
        Figure("redan_feature_level", lambda r: r.node.machine.level, "redan_feature_level",
               "The feature level of the cluster; it rises once all members run a newer version."),
        Figure("", lambda r: r.context.tables.of(ImportTable).running is not None, "redan_import_running",
               "1 while the cluster records an import, also one that was killed; keys do not expire meanwhile."),
        Figure("raft_cluster_settings", lambda r: ",".join(sorted(r.node.cluster_settings.values))),
        Figure("raft_read_mode", lambda r: r.config.read_mode),
        Figure("raft_holds_read_lease", lambda r: r.node.consensus.holds_lease(), "redan_read_lease_held",
               "1 while this node holds a read lease (read_mode = follower-lease)."),
        Figure("raft_local_reads", lambda r: r.stats.local_reads, "redan_local_reads_total",
               "Reads that this node answered from its own memory, under its read lease."),
        Figure("raft_fallback_reads", lambda r: r.stats.fallback_reads, "redan_fallback_reads_total",
               "Reads that had to wait for other nodes, although this node has read_mode = follower-lease."),
        Figure("raft_read_lease_recalls", lambda r: r.node.consensus.lease_recalls, "redan_read_lease_recalls_total",
               "Read leases that this node has recalled as the leader, because their holders delayed writes."),
        Figure("raft_requests_remembered", lambda r: r.node.group.requests_remembered,
               "redan_raft_requests_remembered", "Request ids whose reply is stored for retries, up to 100,000."),
        Figure("raft_digest_state", lambda r: r.node.group.agreement),
        Figure("raft_digest_index", lambda r: (r.node.group.checkpoint or (0, 0))[0],
               "redan_state_digest_index", "Log index of the latest state digest; it grows while there are writes."),
        Figure("", lambda _: blocks_without_digest(),
               "redan_state_digest_pending_blocks", "Blocks of large streams that the next digest may have to read."),
        Figure("raft_digest", lambda r: f"{checkpoint[1]:016x}" if (checkpoint := r.node.group.checkpoint) else ""),
        LabeledFigure("raft_peer_", "peer", Reading.peers, {
            "match": ("redan_raft_peer_match_index", "Last log index on a peer's disk, as seen by the leader."),
            "lag": ("redan_raft_peer_lag_entries", "Log entries by which a peer is behind, as seen by the leader."),
            "active": ("redan_raft_peer_active",
                       "1 for a peer that has responded to the leader within the last two election timeouts."),
        }),
        LabeledFigure("", "peer", Reading.divergence, {
            "diverged": ("redan_state_divergence", "1 for a peer whose state differs from this node's."),
        }),
        Figure("", lambda r: r.node.forwarder.is_linked,
               "redan_forwarding_linked", "1 if this node has a stream to the leader."),
        Figure("", lambda r: r.node.forwarder.calls_sent,
               "redan_forwarded_calls_total", "Calls forwarded to the leader, including retries."),
        Figure("", lambda r: r.node.forwarder.calls_returned,
               "redan_forwarded_calls_returned_total", "Forwarded calls that had to be sent again."),
        Figure("", lambda r: r.node.forwarder.calls_lost,
               "redan_forwarded_calls_lost_total", "Forwarded writes that ended as UNKNOWN."),
        Figure("", lambda r: r.node.forwarder.calls_pending,
               "redan_forwarding_pending_calls", "Calls that wait for the leader."),
        Figure("", lambda r: r.node.forwarder.bytes_pending,
               "redan_forwarding_pending_bytes", "Memory of the calls that wait for the leader, up to 64 MiB."),
    ],
    "CPU": [
        *_processor("", resource.RUSAGE_SELF),
        *_processor("_children", resource.RUSAGE_CHILDREN),
        *_processor("_main_thread", THREAD_USAGE),
    ],
    "Modules": [*map(_module, MODULES)],
    "Commandstats": [LabeledFigure("cmdstat_", "command", Reading.by_command, {
        "calls": ("redan_commands_total", "Commands run, failed ones included."),
        "usec": ("redan_command_execution_seconds_total", "Execution time of commands, without the wait for the log."),
        "rejected_calls": ("redan_commands_rejected_total", "Commands refused before they ran."),
        "failed_calls": ("redan_commands_failed_total", "Commands that ran and returned an error."),
    })],
    "Errorstats": [LabeledFigure(
        "errorstat_", "error", lambda r: {prefix: {"count": count} for prefix, count in r.stats.errors.items()},
        {"count": ("redan_error_replies_total", "Error replies by their first word; OTHER if a script chose it.")},
        lambda r: {prefix: {"count": count} for prefix, count in r.stats.public_errors().items()},
    )],
    "Latencystats": [LabeledFigure("latency_percentiles_usec_", "command", Reading.latencies)],
    "Cluster": [
        Figure("cluster_enabled", lambda r: is_clustered(r.node, r.session)),
        Figure("shard_number", lambda r: r.shards.own if r.shards else None),
        Figure("shard_slots", lambda r: r.own_shard.slots if r.own_shard else None,
               "redan_shard_slots", "Slots of this node's shard; only with shards."),
        Figure("shard_outbox_slots", lambda r: r.own_shard.outbox_slots if r.own_shard else None,
               "redan_shard_outbox_slots", "Outgoing slots whose data is still on this shard; only with shards."),
        Figure("shard_outbox_seconds", lambda r: r.own_shard.outbox_seconds if r.own_shard else None,
               "redan_shard_outbox_seconds", "Age of the current slot move out of this shard; only with shards."),
        Figure("shards_active",
               lambda r: sum(each.state == "active" for each in r.shards.shards) if r.shards else None,
               "redan_shards_active", "Shards that the plan may give slots to; only with shards."),
        Figure("shards_unreachable",
               lambda r: sum(bool(each.problem) for each in r.shards.shards) if r.shards else None,
               "redan_shards_unreachable", "Shards in use that have no connection or no leader; only with shards."),
        Figure("shards_plan_done", lambda r: r.shards.is_done if r.shards else None,
               "redan_shards_plan_done", "1 if every slot is on its planned shard; only with shards."),
        Figure("shards_slots_to_move", lambda r: r.shards.slots_to_move if r.shards else None,
               "redan_shards_slots_to_move", "Slots that the plan has yet to move; only with shards."),
    ],
    "Keyspace": [LabeledFigure("db", "db", Reading.by_database, {
        "keys": ("redan_keys", "Keys, expired ones that are not yet removed included."),
        "expires": ("redan_keys_expiring", "Keys that have a time to live."),
    })],
}  # fmt: skip
"""The values by INFO section, in the order of INFO."""


def metrics() -> Iterator[tuple[str, str]]:
    """Yield the name and help text of every metric in this table."""
    for figure in chain.from_iterable(FIGURES.values()):
        if isinstance(figure, LabeledFigure):
            yield from figure.metrics.values()
        elif figure.metric:
            yield figure.metric, figure.help


def section_fields(section: str, reading: Reading) -> Iterator[tuple[str, Value | Parts]]:
    """Yield the fields of an INFO section that have a value now."""
    for figure in FIGURES[section]:
        if not figure.field:
            continue
        if isinstance(figure, Figure):
            if (value := figure.read(reading)) is not None:
                yield figure.field, value
        else:
            for label, parts in (figure.read(reading) or {}).items():
                yield figure.field + label, parts
