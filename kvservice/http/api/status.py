"""The routes about the cluster: its health, members, statistics, activity, snapshots and backups.

Guarantees: each route requires the ACL permission of the Redis command that reveals the same information. The largest
    keys and the prefixes require permission for SCAN, which reveals every key name.
Leaves to the caller: gathering the data (kvservice/health).
"""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType

from kvservice.health.answers import Activity, ClusterState, History, MemberState, SnapshotList
from kvservice.http.api.call import Call
from kvservice.http.api.listing import KeySummary, PrefixCount
from kvservice.http.api.values import Bytes, Database, Strict, to_json
from kvservice.node.info_fields import FIGURES, section_fields
from kvservice.node.info_sample import Reading
from kvservice.state_machine.tables.backups import BackupTable


class MemberList(Struct):
    """The members of the cluster."""

    leader: str | None
    members: list[MemberState]


class Figures(Struct):
    """The fields of INFO, by section."""

    node: str
    sections: dict[str, dict[str, Any]]


class Identity(Struct):
    """The authenticated user, and the number of databases."""

    user: Bytes
    databases: int
    shard: Annotated[int, Meta(description="This node's shard, if the cluster has shards.")] | UnsetType = UNSET


class SurveyQuery(Strict):
    """Which database to describe."""

    db: Database = 0


class Survey(Struct):
    """The result of a key scan that began at `time`. Repeat the request until it is complete."""

    time: int
    complete: bool
    big: list[KeySummary]
    prefixes: list[PrefixCount]


class SnapshotStarted(Struct):
    """The node that is writing a snapshot."""

    node: str


class BackupRow(Struct):
    """A backup finished at `time`, with a snapshot at index `entry` and the log up to log_entry and log_time."""

    time: int
    to: str
    bytes: int
    entry: int
    log_entry: int
    log_time: int


class BackupList(Struct):
    """The last backups, the newest first."""

    backups: list[BackupRow]


async def get_cluster(call: Call) -> ClusterState:
    """Get the health of the cluster.

    Every node can answer, even without a leader. Times are Unix times in seconds.
    """
    call.require(b"INFO")
    return call.vitals.cluster(is_tls=call.session.is_tls)


async def get_members(call: Call) -> MemberList:
    """List the members with their state."""
    state = await get_cluster(call)
    return MemberList(state.leader, state.members)


async def get_history(call: Call) -> History:
    """Get rates, latency and memory of the last hour."""
    call.require(b"INFO")
    return call.vitals.history()


async def get_figures(call: Call) -> Figures:
    """Get the INFO fields of this node."""
    call.require(b"INFO")
    reading = Reading(call.this_node)
    return Figures(call.config.name, {section.lower(): dict(section_fields(section, reading)) for section in FIGURES})


async def get_identity(call: Call) -> Identity:
    """Check the credentials, and return the user name."""
    shard_map = call.this_node.shard_map
    shard = UNSET if shard_map.plan is None else shard_map.number
    return Identity(to_json(call.session.user), call.config.databases, shard)


async def get_activity(call: Call) -> Activity:
    """List the slow commands and the clients of all nodes."""
    call.require(b"SLOWLOG", b"GET")
    call.require(b"CLIENT", b"LIST")
    return await call.vitals.activity()


async def get_survey(call: Call, query: SurveyQuery) -> Survey:
    """List the largest keys and the most common prefixes."""
    call.select(query.db)
    call.require(b"SCAN", b"0")
    survey = await call.vitals.survey()
    big = [
        KeySummary(to_json(one.key), one.type, one.ttl_ms, one.size_bytes)
        for one in survey.big
        if one.db == query.db and call.may(b"MEMORY", b"USAGE", one.key)
    ]
    prefixes = [PrefixCount(to_json(one.prefix), one.keys) for one in survey.prefixes if one.db == query.db]
    return Survey(survey.time, survey.complete, big, prefixes)


async def list_backups(call: Call) -> BackupList:
    """List the last backups that `redan backup` has made of this cluster."""
    call.require(b"LASTSAVE")
    rows = [
        BackupRow(
            one.time_ms // 1000, one.target, one.size_bytes, one.snapshot_index, one.log_index, one.log_time_ms // 1000
        )
        for one in call.machine.tables.of(BackupTable).backups
    ]
    return BackupList(rows)


async def list_snapshots(call: Call) -> SnapshotList:
    """List the snapshots on the disks of all nodes."""
    call.require(b"LASTSAVE")
    return await call.vitals.snapshots()


async def take_snapshot(call: Call) -> SnapshotStarted:
    """Start a snapshot on this node.

    It may take minutes. GET /v1/snapshots lists it once it is written.
    """
    await call.run(b"BGSAVE")
    return SnapshotStarted(call.config.name)
