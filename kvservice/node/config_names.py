"""Settings of Redis that Redan has no equivalent for: what CONFIG GET answers, and what CONFIG SET does with them.

Guarantees: each value describes how this server really behaves (``save`` is empty, ``appendonly`` is yes). Together
with settings/redis_names, these are all the settings of Redis 7.0 and 7.2.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvservice.keyspace.encoding_limits import THRESHOLDS
from kvservice.keyspace.events import NOTIFY
from kvservice.search.defaults import SEARCH_DEFAULTS

TUNING: Final[Mapping[str, str]] = {
    # Files: every write is in the log, and snapshots follow the settings of this server, not save points.
    "save": "", "no-appendfsync-on-rewrite": "no", "auto-aof-rewrite-percentage": "0", "auto-aof-rewrite-min-size": "0",
    "aof-use-rdb-preamble": "yes", "aof-timestamp-enabled": "yes", "aof-rewrite-incremental-fsync": "yes",
    "aof-disable-auto-gc": "no", "rdbcompression": "yes", "rdb-save-incremental-fsync": "yes",
    "rdb-del-sync-files": "no", "sanitize-dump-payload": "yes",
    # One process, one event loop, ten housekeeping rounds a second.
    "hz": "10", "dynamic-hz": "no", "active-expire-effort": "1", "activerehashing": "no", "jemalloc-bg-thread": "no",
    "activedefrag": "no", "active-defrag-cycle-min": "0", "active-defrag-cycle-max": "0",
    "active-defrag-ignore-bytes": "0", "active-defrag-max-scan-fields": "0", "active-defrag-threshold-lower": "0",
    "active-defrag-threshold-upper": "0", "proc-title-template": "", "crash-log-enabled": "no",
    "crash-memcheck-enabled": "no", "ignore-warnings": "", "shutdown-on-sigint": "default",
    "shutdown-on-sigterm": "default", "oom-score-adj": "no", "oom-score-adj-values": "0 0 0",
    # Memory: deletes are in line, except that a flushed database is taken apart in slices.
    "maxmemory-eviction-tenacity": "10", "lazyfree-lazy-eviction": "no", "lazyfree-lazy-expire": "no",
    "lazyfree-lazy-server-del": "no", "lazyfree-lazy-user-del": "no", "lazyfree-lazy-user-flush": "yes",
    # Raft replaces Redis's replication, and the failure detection of Redis Cluster.
    "replica-lazy-flush": "no", "slave-lazy-flush": "no", "repl-backlog-size": "0", "repl-backlog-ttl": "0",
    "repl-timeout": "60", "repl-diskless-sync": "no", "repl-diskless-sync-delay": "0",
    "repl-diskless-sync-max-replicas": "0", "repl-diskless-load": "disabled", "repl-disable-tcp-nodelay": "no",
    "repl-ping-replica-period": "0", "repl-ping-slave-period": "0", "cluster-node-timeout": "0",
    "cluster-replica-validity-factor": "0", "cluster-slave-validity-factor": "0", "cluster-link-sendbuf-limit": "0",
    # In Redis too, these have no effect without min-replicas-to-write or cluster-allow-replica-migration.
    "min-replicas-max-lag": "0", "min-slaves-max-lag": "0", "cluster-migration-barrier": "0",
}  # fmt: skip
"""Settings that only tune a Redis server. One that decides what is kept, answered or promoted belongs in FIXED.

CONFIG SET accepts any valid value, because tools send them, but changes nothing: CONFIG GET still answers the value
that is listed here.
"""

OLD_NAMES: Final[Mapping[str, str]] = {
    "list-max-ziplist-size": "list-max-listpack-size",
    "hash-max-ziplist-entries": "hash-max-listpack-entries", "hash-max-ziplist-value": "hash-max-listpack-value",
    "zset-max-ziplist-entries": "zset-max-listpack-entries", "zset-max-ziplist-value": "zset-max-listpack-value",
    "lua-time-limit": "busy-reply-threshold",
}  # fmt: skip
"""Older names that Redis still accepts for some settings."""

DECIDED_BY_LEADER: Final = frozenset(
    {
        "maxmemory",
        "maxmemory-policy",
        "maxmemory-samples",
        "lfu-log-factor",
        "lfu-decay-time",
        "busy-reply-threshold",
    }
)
"""Settings whose value on the leader applies. Any member may become leader, so CONFIG SET changes them on all."""

REPLICATED_ONLY: Final[Mapping[str, str]] = {**THRESHOLDS, **SEARCH_DEFAULTS, NOTIFY: ""}
"""Settings of which only the cluster's value counts, with their defaults."""

FIXED: Final[Mapping[str, str]] = {
    "appendfilename": "wal", "appenddirname": "wal", "dbfilename": "snapshots", "rdbchecksum": "yes",
    "io-threads": "1", "io-threads-do-reads": "no", "daemonize": "no", "supervised": "no", "pidfile": "", "logfile": "",
    "syslog-enabled": "no", "syslog-facility": "", "syslog-ident": "", "always-show-logo": "no", "set-proc-title": "no",
    "disable-thp": "no", "server_cpulist": "", "bio_cpulist": "", "bgsave_cpulist": "", "aof_rewrite_cpulist": "",
    "tcp-backlog": "511", "socket-mark-id": "0", "bind-source-addr": "",
    "maxmemory-clients": "0", "close-on-oom": "no",
    # What is kept, what replicas serve, and which of them is promoted.
    "appendonly": "yes", "aof-load-truncated": "yes", "stop-writes-on-bgsave-error": "no", "replica-priority": "100",
    "slave-priority": "100", "replica-announced": "yes", "replica-serve-stale-data": "no",
    "slave-serve-stale-data": "no", "replica-ignore-maxmemory": "yes", "slave-ignore-maxmemory": "yes",
    "replica-ignore-disk-write-errors": "no", "propagation-error-behavior": "ignore",
    "cluster-allow-replica-migration": "no",
    # Options of modules, replication and TLS that Redan does not have.
    "enable-module-command": "no",
    "enable-protected-configs": "no", "masteruser": "", "masterauth": "", "tls-cluster": "no",
    "tls-replication": "no", "tls-key-file-pass": "",
    "tls-client-cert-file": "", "tls-client-key-file": "", "tls-client-key-file-pass": "",
    "tls-ca-cert-dir": "", "tls-dh-params-file": "", "tls-protocols": "", "tls-ciphers": "", "tls-ciphersuites": "",
    "tls-prefer-server-ciphers": "no", "tls-session-caching": "no", "tls-session-cache-size": "0",
    "tls-session-cache-timeout": "0",
    "replicaof": "", "slaveof": "", "replica-read-only": "yes", "slave-read-only": "yes",
    "min-replicas-to-write": "0", "min-slaves-to-write": "0", "replica-announce-ip": "", "slave-announce-ip": "",
    "replica-announce-port": "0", "slave-announce-port": "0", "cluster-port": "0",
    "cluster-config-file": "", "cluster-announce-ip": "", "cluster-announce-port": "0",
    "cluster-announce-bus-port": "0", "cluster-announce-tls-port": "0", "cluster-announce-hostname": "",
    "cluster-preferred-endpoint-type": "ip", "cluster-replica-no-failover": "no", "cluster-slave-no-failover": "no",
    "cluster-require-full-coverage": "yes", "cluster-allow-reads-when-down": "no",
    "cluster-allow-pubsubshard-when-down": "no",
}  # fmt: skip
"""Settings that cannot change, or that would promise a missing feature. CONFIG SET accepts only the listed value."""

_REASONS: Final[Mapping[str, str]] = {
    "min-replicas-to-write min-slaves-to-write": "a write is answered when a majority of the members has it",
    "appendonly": "the log cannot be turned off, because it replicates the writes (the setting fsync weakens syncs)",
    "aof-load-truncated": "a torn last write was never acknowledged, and is always cut off",
    "stop-writes-on-bgsave-error": "the log keeps all writes while snapshots fail",
    "replica-priority slave-priority": "any voter may become the leader, and a node with read_replica never does",
    "replica-announced": "Sentinel clients are told of every member",
    "replica-serve-stale-data slave-serve-stale-data": "the setting read_mode decides whether reads may be stale",
    "replica-ignore-maxmemory slave-ignore-maxmemory": "the leader evicts keys for all members",
    "replica-ignore-disk-write-errors": "a member never acknowledges a write that it could not store",
    "propagation-error-behavior": "members compare digests of their data to detect a divergence",
    "cluster-allow-replica-migration": "a node stays in the shard that it has joined",
}
WHY: Final[Mapping[str, str]] = {
    name: f"{reason}; only {FIXED[name]} is accepted" for names, reason in _REASONS.items() for name in names.split()
}
"""The error for another value, where Redis's own error would not explain the refusal."""
