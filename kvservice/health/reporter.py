"""Takes the measurements for this node's status report.

Guarantees: ``report`` does no I/O. Memory usage and certificates are read in a thread, with at most one read in flight,
    so a hung file system blocks nothing.
Leaves to the caller: calling ``report`` every few seconds.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from math import inf
from time import monotonic, time
from typing import Final

from kvservice.cluster.addresses import advertised
from kvservice.cluster.members import Members
from kvservice.dispatch.indexes.indexing import Indexing
from kvservice.documents import spelling
from kvservice.health.alarms import CERTIFICATE_SECONDS, DAY_SECONDS
from kvservice.health.progress import ProgressMeter
from kvservice.health.report import Report
from kvservice.health.samples import STEP_SECONDS
from kvservice.health.traffic import NO_TRAFFIC, traffic_of
from kvservice.node.health import NodeHealth
from kvservice.node.info_fields import REDAN_VERSION
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.observability.loop_lag import LoopLag
from kvservice.search.arguments import shown
from kvservice.security.client_tls import Expiry, first_expiry
from kvservice.security.protected_mode import is_loopback
from kvservice.settings.values import ANY_HOSTS, HostPort
from persistence.portable import resident_bytes

DATA_FACTOR: Final = 2
SPARE_BYTES: Final = 256 * 1024 * 1024
"""A process may take this many times its data, for a snapshot, and this much more, for buffers and the log."""
FAILED_SECONDS: Final = 3600
"""For how long a failed periodic duty is reported."""
FILES_SECONDS: Final = 10.0
"""Interval between reads of memory usage and certificates; shorter than the usual scrape interval."""
NOTABLE_MS: Final = 10
"""Shorter delays are ignored: they explain no slow command, and would keep changing an idle node's report."""
SLOW_ENTRIES: Final = 16
PEER_CERTIFICATES: Final = ("peer_tls_cert", "peer_tls_ca", "peer_tls_ca_alternate")

log = Log("vitals")


@cache
def admin_address_of(bound: HostPort | None, peer_address: str) -> str:
    """Return the address of an admin listener for links from other members' consoles, or "" if there is none."""
    if bound is None:
        return ""
    address = advertised(None, bound, peer_address)
    # A loopback address leads to this node only if the whole cluster is on one machine.
    is_private = _is_local(str(address)) and not _is_local(peer_address)
    return "" if is_private or address.host in ANY_HOSTS else str(address)


def _is_local(address: str) -> bool:
    return is_loopback(address) or address.startswith("localhost:")


class Peak:
    """The longest notable delay of the last STEP_SECONDS."""

    def __init__(self) -> None:
        self._delays: deque[tuple[float, int]] = deque()

    def including(self, now_s: float, seconds: float) -> int:
        """Record a delay, and return the peak in ms."""
        delays = self._delays
        if seconds * 1000 >= NOTABLE_MS:
            delays.append((now_s, int(seconds * 1000)))
        while delays and now_s - delays[0][0] >= STEP_SECONDS:
            delays.popleft()
        return max(ms for _, ms in delays) if delays else 0


class Reporter:
    """Builds the status reports of one node."""

    def __init__(
        self,
        node: ThisNode,
        health: NodeHealth,
        members: Members,
        meter: ProgressMeter,
        lag: LoopLag,
        indexing: Indexing,
        is_peer_port_open: Callable[[], bool],
        repair_obstacle: Callable[[], str],
    ) -> None:
        self._is_peer_port_open = is_peer_port_open
        self._repair_obstacle = repair_obstacle
        self.admin_bound: HostPort | None = None
        self.admin_tls_bound: HostPort | None = None
        self._expiries: dict[str, Expiry] = {}
        self._node = node
        self._health = health
        self._members = members
        self._meter = meter
        self._lag = lag
        self._indexing = indexing
        self._files_due_s = 0.0
        self._warned_s: dict[str, float] = {}
        self._counted = (0, 0, 0)
        self._traffic = NO_TRAFFIC
        self._sync_buckets = list(node.wal_stats.sync_buckets)
        self._resident_bytes = 0
        self._syncs, self._stalls = Peak(), Peak()

    def report(self) -> Report:
        """Return the node's current status."""
        node, now_s = self._node, monotonic()
        stats, group, config = node.stats, node.group, node.config
        if now_s >= self._files_due_s:
            self._files_due_s = inf
            asyncio.get_running_loop().run_in_executor(None, self._read_files)
        counted = stats.commands_processed, stats.error_replies, stats.evicted_keys
        if counted != self._counted:
            self._counted, self._traffic = counted, traffic_of(stats)
        names = self._members.configuration.members
        not_ready = list(self._health.reasons_not_ready())
        expiries = self._expiries.items()
        used_bytes = node.machine.memory.used_bytes
        explained_bytes = stats.startup_bytes + DATA_FACTOR * used_bytes + SPARE_BYTES
        return Report(
            version=REDAN_VERSION,
            started_s=node.started_s,
            role=group.role,
            term=node.consensus.term,
            not_ready=not_ready,
            last_entry=(node.consensus.last_term, node.consensus.last_index) if "no leader" in not_ready else (0, 0),
            lags={peer.name: peer.lag_entries for peer in group.peers() if peer.is_active},
            progress=self._meter.measure(),
            hears=self._meter.hears(),
            differs_from=[name for name in names if group.agreement_with(name) == "diverged"],
            repair_obstacle=self._repair_obstacle() if "diverged" in not_ready else "",
            disk=node.disk.figures,
            snapshot_failed=not node.snapshots.last_ok,
            failed_duties=tuple(name for name, at_s in node.failed_duties.items() if now_s - at_s < FAILED_SECONDS),
            is_building_indexes=self._health.is_started and self._indexing.is_behind(),
            indexes_given_up=tuple(map(shown, self._indexing.given_up())),
            write_defect_s=node.machine.context.write_defect_ms // 1000,
            script_too_large_s=stats.script_too_large_s,
            spells_json_differently=spelling.DIFFERS,
            has_ignored_acl_rules=node.permissions.has_ignored_rules,
            is_unconfirmed=not node.shards.is_confirmed(),
            memory_bytes=used_bytes,
            resident_bytes=self._resident_bytes,
            oversized_bytes=self._resident_bytes if self._resident_bytes > explained_bytes else 0,
            memory_bytes_max=node.budget.maxmemory,
            memory_limit_bytes=node.budget.hard_limit_bytes,
            policy=node.budget.maxmemory_policy,
            fsync=config.fsync,
            databases=config.databases,
            certificate_ends={purpose: int(expiry.end_s) for purpose, expiry in expiries},
            certificate_settings={purpose: expiry.setting for purpose, expiry in expiries},
            rotating=config.rotating,
            needs_password=self._needs_password(),
            is_read_replica=config.read_replica,
            is_too_small_to_vote=node.budget.would_stop_writes_as_voter(used_bytes),
            is_upgrade_held=node.is_upgrade_held,
            is_peer_port_open=self._is_peer_port_open(),
            sync_ms=self._syncs.including(now_s, self._longest_sync_seconds()),
            stall_ms=self._stalls.including(now_s, self._lag.take_longest_seconds()),
            command_ms=self._longest_command_ms(),
            admin_address=admin_address_of(self.admin_bound, self._members.own.peer),
            admin_tls_address=admin_address_of(self.admin_tls_bound, self._members.own.peer),
            traffic=self._traffic,
        )

    def _needs_password(self) -> bool | None:
        permissions = self._node.permissions
        if not (permissions.default.is_on and permissions.default.needs_no_password):
            return True
        # The log that the node has yet to apply may give the default user a password.
        return False if permissions.has_caught_up() else None

    def _longest_sync_seconds(self) -> float:
        """Return a lower bound of the longest sync since the last call, from the log's power-of-two histogram."""
        before, now = self._sync_buckets, list(self._node.wal_stats.sync_buckets)
        if now == before:
            return 0.0
        self._sync_buckets = now
        return (1 << max(bits for bits, count in enumerate(now) if count != before[bits])) / 2e6

    def _longest_command_ms(self) -> int:
        since_s = time() - STEP_SECONDS
        entries = self._node.stats.slowlog.newest(SLOW_ENTRIES)
        return max([entry.microseconds // 1000 for entry in entries if entry.unix_s >= since_s], default=0)

    def _read_files(self) -> None:
        """Read memory usage and certificates; runs in a thread. A value that cannot be read is left unchanged."""
        try:
            with suppress(OSError):
                self._resident_bytes = resident_bytes()
            self._read_certificates()
        finally:
            self._files_due_s = monotonic() + FILES_SECONDS

    def _read_certificates(self) -> None:
        config, expiries = self._node.config, dict(self._expiries)
        if (tls := self._node.client_tls) is not None:
            expiries["clients"] = tls.expiry
        if paths := {setting: path for setting in PEER_CERTIFICATES if (path := getattr(config, setting))}:
            with suppress(OSError, ValueError):
                expiries["peers"] = first_expiry({setting: path.read_bytes() for setting, path in paths.items()})
        self._expiries = expiries
        for purpose, (end_s, setting) in expiries.items():
            left_s = end_s - time()
            if left_s < CERTIFICATE_SECONDS and monotonic() - self._warned_s.get(purpose, -inf) >= DAY_SECONDS:
                self._warned_s[purpose] = monotonic()
                file = str(getattr(config, setting))
                log.warning(Event.CERTIFICATE_ENDS, purpose=purpose, file=file, days=int(left_s // DAY_SECONDS))
