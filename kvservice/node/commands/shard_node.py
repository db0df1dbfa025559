"""REDAN.SHARD.NODE: what a shard that is about to give slots away must know of a node of their target (shards/mover).

The reply is the weakest ``fsync`` and the fewest databases among the members of its shard, and the bytes that the node
can still take. These differ between nodes, so no entry of the log can answer them.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.keyspace.values import INT64_MAX
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, Plane

NODE: Final = b"REDAN.SHARD.NODE"

command = CommandGroup(plane=Plane.SERVER)


@command.internal(NODE, 1, "fast")
def _describe(call: ServerCall, _args: Args) -> Reply:
    budget = call.node.budget
    # A cache is always full, and makes room by evicting.
    is_bounded = budget.maxmemory and not budget.maxmemory_policy.startswith("allkeys")
    room_bytes = budget.maxmemory - call.node.machine.memory.used_bytes if is_bounded else INT64_MAX
    disk = call.node.disk
    if disk.writes_refused_for:
        room_bytes = -1
    elif disk.appended_bytes_max is not None:
        room_bytes = min(room_bytes, disk.appended_bytes_max - call.node.wal_stats.appended_bytes)
    fsync, databases = call.node.weakest_settings()
    return [fsync.encode(), databases, room_bytes]
