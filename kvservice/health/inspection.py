"""Collects slow logs, clients and snapshots from all members, on demand (RaftService.Inspect).

Guarantees: a member that does not respond delays the result by at most ASK_SECONDS, and is listed in `not_asked`.
    Concurrent requests share one call to each member. A hung disk holds at most one thread. Text supplied by clients is
    escaped and truncated.
Leaves to the caller: checking permissions.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from heapq import nlargest
from operator import attrgetter
from pathlib import Path
from time import monotonic
from typing import Final

import grpc
from msgspec import DecodeError, msgpack

from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.health.answers import Activity, ClientRow, SlowRow, SnapshotList, SnapshotRow
from kvservice.node.client_line import last_command
from kvservice.node.this_node import ThisNode
from kvservice.settings.printable import escaped, printable
from persistence.disk import Disk
from persistence.snapshot_files import list_snapshots

ASK_SECONDS: Final = 2.0
ROWS_MAX: Final = 100
"""Limit on slow commands and on clients. SLOWLOG and CLIENT LIST show all of them."""
TEXT_BYTES_MAX: Final = 300


class Inspection:
    """Queries the other members, and answers their queries."""

    def __init__(self, node: ThisNode, members: Members, peers: PeerPlane, snapshots: Path, disk: Disk) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self._snapshots = snapshots
        self._disk = disk
        self._calls: dict[tuple[str, str], asyncio.Task[bytes]] = {}
        """Calls in flight, by member and topic."""
        self._listing: asyncio.Task[bytes] | None = None
        self._topics = peers.servicer.topics
        self._topics.update(activity=self._own_activity, snapshots=self._own_snapshots)

    async def activity(self) -> Activity:
        """Return the slow logs and the clients of all members."""
        parts, not_asked = await self._ask_all("activity", Activity)
        return Activity(
            slow=nlargest(ROWS_MAX, [row for part in parts for row in part.slow], attrgetter("time")),
            clients=nlargest(ROWS_MAX, [row for part in parts for row in part.clients], attrgetter("bytes")),
            client_count=sum(part.client_count for part in parts),
            not_asked=not_asked,
        )

    async def snapshots(self) -> SnapshotList:
        """Return the snapshots of all members."""
        parts, not_asked = await self._ask_all("snapshots", list[SnapshotRow])
        return SnapshotList(sorted([row for part in parts for row in part], key=lambda row: -row.time), not_asked)

    async def _ask_all[Answer](self, topic: str, kind: type[Answer]) -> tuple[list[Answer], list[str]]:
        """Return the members' responses, and the names of the members that gave none."""
        names = sorted({self._members.name, *self._members.configuration.members})
        for name in names:
            if (name, topic) not in self._calls:
                self._calls[name, topic] = asyncio.create_task(self._ask(name, topic))
        calls = {name: self._calls[name, topic] for name in names}
        await asyncio.wait(calls.values())
        answers, not_asked = [], []
        for name, call in calls.items():
            try:
                answers.append(msgpack.decode(call.result(), type=kind))
            except DecodeError:
                not_asked.append(name)
        return answers, not_asked

    async def _ask(self, name: str, topic: str) -> bytes:
        """Return a member's response, or empty bytes if it does not respond."""
        try:
            async with asyncio.timeout(ASK_SECONDS):
                if name == self._members.name:
                    return await self._topics[topic](b"")
                is_there = self._peers.liveness.is_up(name)
                return await self._peers.peers.inspect(name, topic, ASK_SECONDS) if is_there else b""
        except grpc.aio.AioRpcError, OSError:
            return b""
        finally:
            del self._calls[name, topic]

    async def _own_activity(self, _argument: bytes) -> bytes:
        node, name, now_s = self._node, self._members.name, monotonic()
        slow = [
            SlowRow(
                time=entry.unix_s,
                took_ms=entry.microseconds / 1000,
                command=_text(b" ".join(entry.args)),
                node=name,
                client=f"through {entry.address}"
                if entry.address in self._members
                else _text(entry.name) or entry.address,
            )
            for entry in node.stats.slowlog.newest(ROWS_MAX)
        ]
        clients = [
            ClientRow(
                address=printable(session.address),
                name=_text(session.name),
                user=_text(session.user),
                library=_text(session.lib_name + b" " + session.lib_version).strip(),
                node=name,
                idle_s=max(0, int(now_s - session.last_active_s)),
                last=last_command(session, node.table),
                bytes=session.memory_bytes,
            )
            for session in nlargest(ROWS_MAX, node.sessions.values(), attrgetter("memory_bytes"))
        ]
        return msgpack.encode(Activity(slow, clients, len(node.sessions), []))

    async def _own_snapshots(self, _argument: bytes) -> bytes:
        # A timeout does not end a thread. With one for each request, a hung disk would take the whole pool, which also
        # reads the console's pages and the certificates for peers.
        if self._listing is None or self._listing.done():
            self._listing = asyncio.create_task(asyncio.to_thread(self._list_snapshots))
        return await asyncio.shield(self._listing)

    def _list_snapshots(self) -> bytes:
        rows, taken = [], self._node.snapshots
        for file in list_snapshots(self._snapshots, self._disk):
            # The file may have been deleted since it was listed, if a newer snapshot replaced it.
            with suppress(FileNotFoundError):
                status = file.path.stat()
                is_last = taken.taken > 0 and taken.last_ok and file.last_index == taken.taken_index
                took_s = round(taken.last_seconds, 3) if is_last else None
                rows.append(
                    SnapshotRow(self._members.name, int(status.st_mtime), file.last_index, status.st_size, took_s)
                )
        return msgpack.encode(rows)


def _text(content: bytes) -> str:
    return escaped(content[:TEXT_BYTES_MAX]) + "…" * (len(content) > TEXT_BYTES_MAX)
