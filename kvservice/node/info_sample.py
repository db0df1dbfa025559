"""A sample of a node's state, from which node/info_fields reads. Values that several fields need are computed once.

``used_bytes`` is what ``maxmemory`` limits: keys, values, expiry times and their tables. The process also needs memory
for the interpreter, the program and the buffers.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Mapping, Sequence
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING, Final

from kvservice.keyspace.database import Database
from kvservice.keyspace.lazy_free import waiting_bytes, waiting_keys
from kvservice.node.cluster_shape import replicas_of
from kvservice.node.footprint import Footprint, footprint_of
from kvservice.node.shard_summary import ShardsSummary, ShardSummary, summary_of
from kvservice.observability.latency_buckets import percentiles_us
from kvservice.observability.stats import PeerTraffic
from kvservice.protocol.session import Session
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.scripts import Scripts
from kvservice.state_machine.tables.subscriptions import Subscriptions
from persistence.portable import resident_bytes

if TYPE_CHECKING:
    from kvservice.node.components import MemberView
    from kvservice.node.this_node import ThisNode

type Value = int | float | str | None
"""None means that there is nothing to report now."""
type Parts = Mapping[str, Value]

TTL_SAMPLES: Final = 64
"""avg_ttl is the mean of this many keys. Some tools call INFO every second, so it must not scan all keys."""


class Reading:
    """The state of a node at one moment."""

    def __init__(self, node: ThisNode, session: Session | None = None) -> None:
        self.node = node
        self.session = session
        """The client that asks with INFO."""
        self.config = node.config
        self.stats = node.stats
        self.stats.collect()
        self.context = node.machine.context
        self.databases = node.machine.databases
        self.scripts = self.context.tables.of(Scripts)
        self.subscriptions = self.context.tables.of(Subscriptions)
        self.libraries = self.context.tables.of(Libraries)
        self.leases = self.context.tables.of(LeaseTable)
        self.now_s = time.time()
        self.now_ms = max(node.consensus.now_ms, self.context.clock.stamp_ms)
        self.uptime_s = max(0, int(self.now_s - node.started_s))
        self._usages: dict[int, resource.struct_rusage] = {}

    def usage(self, who: int) -> resource.struct_rusage:
        """Return what ``getrusage`` says."""
        usage = self._usages.get(who)
        if usage is None:
            usage = self._usages[who] = resource.getrusage(who)
        return usage

    @cached_property
    def blocking_keys(self) -> tuple[int, int]:
        """See ``ThisNode.count_blocking_keys``."""
        return self.node.count_blocking_keys()

    @cached_property
    def tracked(self) -> tuple[int, int, int]:
        """See ``ThisNode.count_tracked``."""
        return self.node.count_tracked()

    @cached_property
    def lua_bytes(self) -> int:
        """Memory of the Lua state."""
        return self.node.lua_bytes()

    @cached_property
    def filled_databases(self) -> list[Database]:
        """The databases that have keys."""
        return [database for database in self.databases if database.key_count]

    @cached_property
    def shards(self) -> ShardsSummary | None:
        """The shards; None if the cluster is not prepared for them."""
        return summary_of(self.node.shard_map)

    @cached_property
    def own_shard(self) -> ShardSummary | None:
        """The shard of this node."""
        shards = self.shards
        return next((each for each in shards.shards if each.number == shards.own), None) if shards else None

    @cached_property
    def used_bytes(self) -> int:
        """Memory of the keyspace."""
        return self.node.machine.memory.used_bytes

    @cached_property
    def peak_bytes(self) -> int:
        """The highest value that ``used_bytes`` has had."""
        return max(self.used_bytes, self.stats.peak_memory_bytes)

    @cached_property
    def dataset_bytes(self) -> int:
        """Memory of keys, values and expiry times, without the tables' trees and the indexes."""
        return min(self.used_bytes, sum([database.bytes_used for database in self.databases]))

    @cached_property
    def loop_counts(self) -> tuple[int, int]:
        """See ``Stats.loop_counts``."""
        return self.stats.loop_counts()

    @cached_property
    def peer_traffic(self) -> PeerTraffic:
        """See ``Stats.peers``."""
        return self.stats.peers

    @cached_property
    def is_master(self) -> bool:
        """Whether clients that look for a writable node should use this one."""
        return self.node.group.is_master

    @cached_property
    def footprint(self) -> Footprint:
        """Measured once in a turn, because it visits every client, and many clients send INFO when they reconnect."""
        node, turn = self.node, self.loop_counts[0]
        sessions, last = node.sessions.values(), node.last_footprint
        if last is None or not turn or last.turn != turn or last.clients != len(sessions):
            last = node.last_footprint = footprint_of(turn, sessions, resident_bytes())
        return last

    @property
    def resident_bytes(self) -> int:
        """Memory of this process that is in RAM."""
        return self.footprint.resident_bytes

    @property
    def client_bytes(self) -> int:
        """Memory of all clients."""
        return self.footprint.client_bytes

    @cached_property
    def key_count(self) -> int:
        """Keys of all databases."""
        return sum([database.key_count for database in self.filled_databases])

    @cached_property
    def keys_to_free(self) -> int:
        """Keys that FLUSHALL dropped and lazy free has not freed yet."""
        return waiting_keys(self.databases)

    @cached_property
    def bytes_to_free(self) -> int:
        """An estimate of the memory that lazy free has not freed yet."""
        return waiting_bytes(self.databases)

    @cached_property
    def keys_to_save(self) -> int:
        """Keys that the running snapshot has to save; 0 if none is running."""
        return self.key_count if self.node.snapshots.in_progress else 0

    @cached_property
    def needed_bytes(self) -> int:
        """The memory that the process should need: the program, the keyspace, buffers, and what waits to be freed."""
        waiting = self.node.consensus.bytes_pending + self.bytes_to_free
        return self.stats.startup_bytes + self.used_bytes + self.client_bytes + waiting

    @cached_property
    def fragmentation(self) -> float:
        """Resident memory divided by ``needed_bytes``; near 1 unless freed memory is fragmented or kept."""
        return ratio(self.resident_bytes, self.needed_bytes)

    @property
    def scattered_bytes(self) -> int:
        """Resident memory beyond ``needed_bytes``."""
        return max(0, self.resident_bytes - self.needed_bytes)

    @property
    def stale_percentage(self) -> float:
        """The percentage of the keys with a TTL that have expired and are not removed yet."""
        return 100 * ratio(self.expired_keys_stored, sum([db.expiry_count for db in self.filled_databases]))

    @cached_property
    def expired_keys_stored(self) -> int:
        """An estimate of the keys that have expired and are not removed yet."""
        return sum([db.table.estimate_due(db.clock.due_by(self.now_ms)) for db in self.filled_databases])

    # -- once for each label -----------------------------------------------------------------------------------------

    def followers(self) -> Mapping[str, Parts]:
        """Return the other members as the ``slaveN`` fields of INFO."""
        return {
            str(number): {
                "ip": host,
                "port": port,
                "state": "send_bulk" if is_loading else "online",
                "offset": offset,
                "lag": 0,
            }
            for number, ((host, port), offset, is_loading) in enumerate(replicas_of(self.node, self.session))
        }

    @cached_property
    def _members(self) -> Sequence[MemberView]:
        return self.node.group.members()

    def members(self, *, is_voter: bool) -> str:
        """Return the names of the voters or learners, without this node if it was removed: its log may not say so."""
        removed = self.config.name if self.node.group.is_removed else None
        return ",".join([each.name for each in self._members if each.is_voter == is_voter and each.name != removed])

    def count_members(self, *, is_voter: bool) -> int:
        """Return the number of voters or of learners."""
        return sum(member.is_voter == is_voter for member in self.node.group.members())

    def peers(self) -> Mapping[str, Parts] | None:
        """Return the replication progress of the other members, which only the leader knows."""
        return {
            peer.name: {
                "match": peer.match_index,
                "lag": peer.lag_entries,
                "state": peer.state,
                "active": int(peer.is_active),
                "digest": peer.agreement,
            }
            for peer in self.node.group.peers()
        } or None

    def divergence(self) -> Mapping[str, Parts] | None:
        """Return for each other member whether its state differs from this node's; None if there is no other."""
        group = self.node.group
        others = [member.name for member in group.members() if member.name != self.config.name]
        return {name: {"diverged": int(group.agreement_with(name) == "diverged")} for name in others} or None

    def by_command(self) -> Mapping[str, Parts]:
        """Return the counts of each command that was called or refused."""
        return {
            spec.name: {
                "calls": counted.calls,
                "usec": counted.nanoseconds // 1000,
                "usec_per_call": ratio(counted.nanoseconds / 1000, counted.calls),
                "rejected_calls": counted.rejected,
                "failed_calls": counted.failed,
            }
            for spec, counted in self.stats.public_commands()
            if counted.calls or counted.rejected or counted.failed
        }

    def latencies(self) -> Mapping[str, Parts]:
        """Return latency percentiles in us, from a command's arrival to its reply, including the wait for the disk."""
        wanted = self.stats.percentiles
        if not self.config.latency_tracking:
            return {}
        return {
            spec.name: {
                f"p{percentile:g}": f"{end:.3f}"
                for percentile, end in zip(wanted, percentiles_us(counted.buckets, wanted), strict=True)
            }
            for spec, counted in self.stats.public_commands()
            if any(counted.buckets)
        }

    def by_database(self) -> Mapping[str, Parts]:
        """Return the counts of the databases that have keys."""
        return {
            str(database.index): {
                "keys": database.key_count,
                "expires": database.expiry_count,
                "avg_ttl": average_ttl_ms(database, self.now_ms),
                "subexpiry": len(database.expiring_hashes),
            }
            for database in self.filled_databases
        }


def average_ttl_ms(database: Database, now_ms: int) -> int:
    """Return the mean remaining TTL in ms of a sample of the keys that have one."""
    times_ms: list[int] = []
    wanted = min(database.expiry_count, TTL_SAMPLES)
    while len(times_ms) < wanted:
        keys = database.table.keys_around(len(times_ms), True)
        times_ms += map(database.table.time_of, keys[: wanted - len(times_ms)])
    left_ms = [time_ms - now_ms if time_ms > now_ms else 0 for time_ms in times_ms]
    return sum(left_ms) // len(left_ms) if left_ms else 0


def ratio(part: float, whole: float) -> float:
    """Return a quotient; 0 when there is nothing to divide by."""
    return part / whole if whole else 0.0


def percent(part: float, whole: float) -> str:
    """Return a share with two decimals and a percent sign."""
    return f"{100 * ratio(part, whole):.2f}%"


@lru_cache(64)
def human_size(size: int) -> str:
    """Return a number of bytes as INFO's ``…_human`` fields print it."""
    amount = float(size)
    for unit in ("B", "K", "M", "G", "T"):
        if amount < 1024 or unit == "T":
            break
        amount /= 1024
    return f"{size}B" if unit == "B" else f"{amount:.2f}{unit}"
