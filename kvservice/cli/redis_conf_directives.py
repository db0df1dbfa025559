"""The directives of Redis 8.8, Valkey 9.1 and their predecessors that no setting of a node takes.

Guarantees: a directive that changes who may do what, or what a command answers, is in ``REFUSED``. The others only tune
    Redis, or concern a part that Raft replaces.
Leaves to the caller: refusing names that are not listed here, since nobody has judged them (cli/redis_conf).
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from kvservice.node.config_names import TUNING


class Refusal(NamedTuple):
    """Why a directive cannot be honoured, and what to do instead."""

    advice: str
    harmless: tuple[str, ...]
    """The values, in lower case, that ask for nothing but what a node does anyway."""


def _refused(names: str, advice: str, *harmless: str) -> dict[str, Refusal]:
    return dict.fromkeys(names.split(), Refusal(advice, harmless))


_ADVERTISED: Final = "the address that clients are told comes from --advertise-resp-addr and --advertise-cluster-addr"
_NO_FAILOVER: Final = "any voter may become the leader; a node that joins with --read-replica never does"
REFUSED: Final[Mapping[str, Refusal]] = {
    # Rights
    **_refused("rename-command", "commands cannot be renamed or hidden; deny them to users with ACL rules (-flushall)"),
    **_refused("enable-module-command", "modules cannot be loaded; JSON and search are built in", "no"),
    **_refused("enable-protected-configs", "CONFIG SET cannot change dir or dbfilename; use --data-dir", "no"),
    **_refused("unixsocketgroup", "the socket gets the group of the process; start the node with that group", ""),
    **_refused("bind-source-addr", "the routing table chooses the address from which other nodes are dialed", ""),
    **_refused("socket-mark-id", "sockets get no mark; let the firewall match the node's user or ports", "0"),
    **_refused("rdma-port", "clients connect over TCP or the Unix socket", "0"),
    **_refused(
        "lua-enable-deprecated-api lua-enable-insecure-api", "scripts cannot use getfenv, setfenv or newproxy", "no"
    ),
    **_refused("gopher-enabled", "Gopher is not served", "no"),
    # TLS
    **_refused("tls-protocols", "TLS 1.2 and 1.3 are both served", "", "tlsv1.2 tlsv1.3", "tlsv1.3 tlsv1.2"),
    **_refused("tls-ciphers tls-ciphersuites", "ciphers cannot be chosen; Python's defaults apply", ""),
    **_refused("tls-key-file-pass", "the key has to be stored without a passphrase", ""),
    **_refused("tls-ca-cert-dir", "put the authorities into one file, and name it in tls-ca-cert-file", ""),
    # Replication
    **_refused(
        "replicaof slaveof", "this node would take writes and follow nobody; `redan import redis://…` follows a Redis",
        "", "no one",
    ),
    **_refused("sentinel", "this is the file of a Sentinel; a cluster elects its leader without one"),
    **_refused(
        "min-replicas-to-write min-slaves-to-write",
        "a write is answered when a majority of the voters has it, so a single node needs no replica; for two copies "
        "of each write, run three nodes", "0",
    ),
    **_refused("cluster-replica-no-failover cluster-slave-no-failover", _NO_FAILOVER, "no"),
    **_refused("replica-announced", "Sentinel clients are told of every member", "yes"),
    **_refused("cluster-allow-reads-when-down", "reads need a leader, unless you pass --read-mode stale", "no"),
    **_refused("cluster-databases", "`databases` sets their number for cluster clients too", "1"),
    **_refused(
        "cluster-announce-ip cluster-announce-hostname cluster-announce-client-ipv4 cluster-announce-client-ipv6 "
        "replica-announce-ip slave-announce-ip", _ADVERTISED, "",
    ),
    **_refused(
        "cluster-announce-port cluster-announce-tls-port cluster-announce-client-port cluster-announce-client-tls-port "
        "replica-announce-port slave-announce-port", _ADVERTISED, "0",
    ),
    **_refused("cluster-preferred-endpoint-type", _ADVERTISED, "ip"),
    # Results of commands
    **_refused("locale-collate", "SORT ALPHA and scripts compare strings by their bytes", "", "c", "posix"),
    **_refused("import-mode", "keys always expire and are evicted; `redan import` copies the data of a server", "no"),
    **_refused("slowlog-entry-max-argc", "SLOWLOG keeps 32 arguments of a command", "32"),
    **_refused("slowlog-entry-max-string-len", "SLOWLOG keeps 128 bytes of an argument", "128"),
}  # fmt: skip

PRIORITIES: Final = ("replica-priority", "slave-priority")
"""Only their value 0, which forbids a promotion, is refused. The stock file has 100."""

PEER_TLS: Final = ("tls-replication", "tls-cluster")
NO_PEER_TLS: Final = "nodes talk TLS to each other only with --peer-tls-cert, --peer-tls-key and --peer-tls-ca"
WARNINGS: Final[Mapping[str, str]] = {
    "daemonize": "the node stays in the foreground",
    "logfile": "the log goes to standard error",
    "syslog-enabled": "the log goes to standard error",
    **dict.fromkeys(PEER_TLS, NO_PEER_TLS),
}
"""Ignored directives that the user would expect to have an effect, each with its warning."""

IGNORED: Final = frozenset(TUNING) | {
    # The files of Redis. Every write is in the log, whatever they say.
    "save", "appendonly", "appendfilename", "appenddirname", "dbfilename", "rdbchecksum", "rdb-version-check",
    "stop-writes-on-bgsave-error", "aof-load-truncated", "aof-load-corrupt-tail-max-size",
    # The process, its threads and its memory.
    "supervised", "pidfile", "always-show-logo", "set-proc-title", "disable-thp", "io-threads", "io-threads-do-reads",
    "server-cpulist", "server_cpulist", "bio-cpulist", "bio_cpulist", "bgsave-cpulist", "bgsave_cpulist",
    "aof-rewrite-cpulist", "aof_rewrite_cpulist", "active-defrag-cycle-us", "lookahead", "prefetch-batch-max-size",
    "hash-seed", "maxmemory-clients", "shutdown-on-sigint", "shutdown-on-sigterm", "list-max-ziplist-entries",
    "list-max-ziplist-value", "lua-replicate-commands", "extended-redis-compatibility", "close-on-oom",
    # Sockets and TLS sessions.
    "tcp-backlog", "mptcp", "max-new-connections-per-cycle", "max-new-tls-connections-per-cycle", "rdma-bind",
    "rdma-completion-vector", "rdma-rx-size", "tls-dh-params-file", "tls-prefer-server-ciphers", "tls-session-caching",
    "tls-session-cache-size", "tls-session-cache-timeout", "tls-auto-reload-interval",
    # Logs and statistics. Keys are logged only at the level debug (cli/redis_conf).
    "syslog-facility", "syslog-ident", "log-format", "log-timestamp-format", "hide-user-data-from-log",
    "availability-zone", "latency-tracking-info-percentiles", "key-memory-histograms", "cluster-slot-stats-enabled",
    "commandlog-large-reply-max-len", "commandlog-large-request-max-len", "commandlog-reply-larger-than",
    "commandlog-request-larger-than", "cluster-compatibility-sample-ratio",
    # How a replica reaches its primary and what it serves, and the cluster bus. Every member serves current data.
    "masterauth", "masteruser", "primaryauth", "primaryuser", "tls-client-cert-file", "tls-client-key-file",
    "tls-client-key-file-pass", "replica-read-only", "slave-read-only", "replica-serve-stale-data",
    "slave-serve-stale-data", "replica-ignore-maxmemory", "slave-ignore-maxmemory", "min-replicas-max-lag",
    "min-slaves-max-lag", "dual-channel-replication-enabled", "repl-mptcp", "replica-full-sync-buffer-limit",
    "cluster-port", "cluster-announce-bus-port", "cluster-announce-human-nodename", "cluster-config-file",
    "cluster-config-save-behavior", "cluster-blacklist-ttl", "cluster-manual-failover-timeout",
    "cluster-require-full-coverage", "cluster-allow-pubsubshard-when-down",
    "cluster-slot-migration-handoff-max-lag-bytes", "cluster-slot-migration-log-max-len",
    "cluster-slot-migration-write-pause-timeout", "slot-migration-max-failover-repl-bytes",
    "replica-ignore-disk-write-errors", "propagation-error-behavior", "cluster-allow-replica-migration",
    # Settings for the developers of Redis and Valkey, which CONFIG GET * leaves out.
    "key-load-delay", "rdb-key-save-delay", "loading-process-events-interval-bytes", "use-exit-on-panic",
    "watchdog-period", "debug-context", "enable-debug-assert", "lazyexpire-nested-arbitrary-keys", "repl-rdb-channel",
    "cluster-ping-interval", "cluster-message-gossip-perc", "cluster-slot-migration-max-archived-tasks",
    "cluster-slot-migration-sync-buffer-drain-timeout", "io-threads-always-active", "min-io-threads-avoid-copy-reply",
    "min-string-size-avoid-copy-reply", "min-string-size-avoid-copy-reply-threaded",
    # The threads and the garbage collection of search.
    "search-workers", "search-io-threads", "search-threads", "search-min-operation-workers", "search-gc-scan-size",
    "search-fork-gc-run-interval", "search-fork-gc-retry-interval", "search-fork-gc-clean-threshold",
}  # fmt: skip
"""Directives that are only listed when a node starts."""
OF_MISSING_TYPES: Final = ("array-", "vset-", "bf-", "cf-", "ts-", "bf.")
"""How the settings of data types begin that Redan lacks. Their commands fail, and say so."""

BUILT_IN_MODULES: Final = ("json", "search")
"""Parts of file names, as in rejson.so, redisearch.so and Valkey's libjson.so."""
MODULES_OF_MISSING_TYPES: Final = ("bloom", "timeseries")
"""The other modules that come with Redis 8. Any further module may check logins or commands."""


def is_ignored(name: str) -> bool:
    """Return whether no value of a directive changes rights or results."""
    return name in IGNORED or name in WARNINGS or name.startswith(OF_MISSING_TYPES)


def advice_against(name: str, value: str) -> str | None:
    """Return why a line is refused and what to do instead, or None if it asks for nothing that a node lacks."""
    if name in PRIORITIES:
        return None if value.strip("0") else _NO_FAILOVER
    refusal = REFUSED.get(name)
    return None if refusal is None or " ".join(value.lower().split()) in refusal.harmless else refusal.advice
