"""The MEMORY commands.

They describe this node: the accounting that ``maxmemory`` uses, and the process as the kernel sees it.

Reference: the Redis command pages of MEMORY; texts of redis-server 7.
"""

from __future__ import annotations

import gc
import sys
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.debug_reads import POSITION
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.values import EXPIRY_BYTES, cost_of, key_cost
from kvservice.node.info_fields import section_fields
from kvservice.node.info_sample import Reading, human_size, ratio
from kvservice.node.ports import ServerCall
from kvservice.node.this_node import ThisNode
from kvservice.observability import allocator
from kvservice.protocol.reply import OK, Pending, Reply, Verbatim
from kvservice.protocol.table import Args, Plane
from persistence.portable import resident_bytes

SMALL_BYTES: Final = 5 * 1024 * 1024
"""Below this the interpreter outweighs the data and ratios say nothing; Redis uses the same bound."""

STATS: Final = {
    "peak.allocated": "used_memory_peak",
    "total.allocated": "used_memory",
    "startup.allocated": "used_memory_startup",
    "replication.backlog": "mem_replication_backlog",
    "clients.slaves": "mem_clients_slaves",
    "clients.normal": "mem_clients_normal",
    "cluster.links": "mem_cluster_links",
    "aof.buffer": "mem_aof_buffer",
    "lua.caches": "used_memory_scripts",
    "functions.caches": "used_memory_functions",
    "overhead.total": "used_memory_overhead",
    "dataset.bytes": "used_memory_dataset",
    "allocator.allocated": "allocator_allocated",
    "allocator.active": "allocator_active",
    "allocator.resident": "allocator_resident",
    "allocator-fragmentation.ratio": "allocator_frag_ratio",
    "allocator-fragmentation.bytes": "allocator_frag_bytes",
    "allocator-rss.ratio": "allocator_rss_ratio",
    "allocator-rss.bytes": "allocator_rss_bytes",
    "rss-overhead.ratio": "rss_overhead_ratio",
    "rss-overhead.bytes": "rss_overhead_bytes",
    "fragmentation": "mem_fragmentation_ratio",
    "fragmentation.bytes": "mem_fragmentation_bytes",
}
"""Fields of MEMORY STATS, and what INFO calls them."""

HELP: Final = """
DOCTOR
    Return a report of memory problems.
MALLOC-STATS
    Return what the allocator tells of itself.
PURGE
    Give freed memory back to the system.
STATS
    Return where memory goes.
USAGE <key> [SAMPLES <count>]
    Return the memory in bytes of <key> and its value, or null.
"""

command = CommandGroup("server", plane=Plane.SERVER)


def key_bytes(database: Database, key: bytes) -> int | None:
    """Return the memory of a key in bytes; None if it does not exist or has expired by the log's time."""
    value = database.peek(key, database.clock.expired_ms)
    if value is None:
        return None
    return key_cost(key) + cost_of(value) + (0 if database.stored_expiry(key) is None else EXPIRY_BYTES)


def _database_overhead(database: Database) -> Reply:
    return {
        b"overhead.hashtable.main": database.table.branch_bytes,
        b"overhead.hashtable.expires": 0,
        b"overhead.hashtable.slot-to-keys": 0,
    }


command.container("memory", "Commands about memory.", HELP, since="4.0.0")


@command(
    "memory|doctor", "", since="4.0.0", tips="nondeterministic_output request_policy:all_shards response_policy:special"
)
def doctor(call: ServerCall, _args: Args) -> Reply:
    """Returns a report on memory problems, as text."""
    return Verbatim(report(call.node, resident_bytes()).encode())


def report(node: ThisNode, rss_bytes: int) -> str:
    """Return what is wrong with memory, or that nothing is."""
    used, limit = node.machine.memory.used_bytes, node.budget.maxmemory
    if used < SMALL_BYTES:
        return "The keyspace is nearly empty, so there is nothing to judge yet.\n"
    findings: list[str] = []
    if limit and used > limit * 9 // 10:
        policy = node.budget.maxmemory_policy
        follows = "writes are refused" if policy == "noeviction" else f"keys give way ({policy})"
        findings.append(f"The keyspace has {human_size(used)} of maxmemory {human_size(limit)}; beyond it {follows}.")
    peak = node.stats.peak_memory_bytes
    if peak > used * 3 // 2:
        findings.append(
            f"The keyspace once had {human_size(peak)} and has {human_size(used)} now: the process may keep the rest."
        )
    if rss_bytes > used * 2 + 128 * 1024 * 1024:
        findings.append(
            f"The process has {human_size(rss_bytes)} for {human_size(used)} of keys and values: freed memory is "
            "scattered, or many connections hold buffers. A restart gives it back."
        )
    if not findings:
        return "Memory is in order: no problem was found.\n"
    return "".join(f"* {finding}\n" for finding in findings)


@command(
    "memory|malloc-stats", "", since="4.0.0",
    tips="nondeterministic_output request_policy:all_shards response_policy:special",
)  # fmt: skip
def malloc_stats(_call: ServerCall, _args: Args) -> Reply:
    """Returns the statistics of the allocator."""
    blocks = sys.getallocatedblocks()
    return Verbatim(f"pymalloc: {blocks} blocks allocated, process {human_size(resident_bytes())}\n".encode())


@command("memory|purge", "", since="4.0.0", tips="request_policy:all_shards response_policy:all_succeeded")
def purge(_call: ServerCall, _args: Args) -> Reply:
    """Gives freed memory back to the system.

    Only young garbage is collected, because a full collection takes long with many keys.
    """
    gc.collect(0)
    allocator.give_back()
    return OK


@command(
    "memory|stats", "", since="4.0.0", tips="nondeterministic_output request_policy:all_shards response_policy:special"
)
def stats(call: ServerCall, _args: Args) -> Reply:
    """Returns a breakdown of the node's memory use."""
    reading = Reading(call.node)
    known = dict(section_fields("Memory", reading))
    fields: dict[Reply, Reply] = {name.encode(): known[field] for name, field in STATS.items()}  # type: ignore[misc]
    used, keys = reading.used_bytes, reading.key_count
    return fields | {
        b"keys.count": keys,
        b"keys.bytes-per-key": used // keys if keys else 0,
        b"dataset.percentage": 100 * ratio(reading.dataset_bytes, used),
        b"peak.percentage": 100 * ratio(used, reading.peak_bytes),
        **{b"db.%d" % each.index: _database_overhead(each) for each in reading.databases if each.key_count},
    }


@command("memory|usage key:0 [SAMPLES=count:integer]", "readonly", keys="RO", since="4.0.0")
def usage(call: ServerCall, args: Args) -> Reply | Pending:
    """Returns the bytes that a key and its value use.

    The figure includes the key's share of the table.
    """
    for at in range(3, len(args), 2):
        if args[at].upper() != b"SAMPLES" or at + 1 == len(args):
            raise RequestError(SYNTAX_ERROR)
        if integer(args[at + 1]) < 0:
            raise RequestError(SYNTAX_ERROR)
    database, key = call.node.machine.databases[call.session.db], args[2]
    size_bytes = key_bytes(database, key)
    # A script cannot wait, and has a timestamp of its own. Only its session has the id 0.
    if size_bytes is None or not call.session.id or database.peek(key, call.node.consensus.now_ms) is not None:
        return size_bytes
    # The key has expired by the current time, but only an entry can decide that.
    pending = Pending()
    call.service.ask(database.index, [[POSITION]], lambda _replies: pending.resolve(key_bytes(database, key)))
    return pending
