"""The shards that an import writes to or an export reads, and the hold that keeps slots from moving meanwhile.

Guarantees: the block of ``holding`` ends without an error only if no slot has moved since the plan was read, even if
the hold has lapsed in between. The hold of a killed process ends within ``HOLD_SECONDS``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from typing import Final, NamedTuple
from uuid import uuid4

from kvservice.backup.errors import BackupError
from kvservice.backup.shard_sources import ShardSources, plan_of
from kvservice.backup.source import Source
from kvservice.commands.internal.shard_copies import MOVING
from kvservice.keyspace.slots import NO_SLOT, slot_of
from kvservice.migration.command_reader import Write
from kvservice.migration.errors import MigrationError
from kvservice.migration.loader import Loader
from kvservice.migration.rdb_reader import Keys, Library, Part, Piece, split_keys
from kvservice.migration.slot_checks import slot_of_write
from kvservice.migration.target import Target
from kvservice.state_machine.shard_plan import HOME, Plan
from redan.migration.v1 import migration_pb2 as pb
from redan_client.errors import RedanError

HOLD_SECONDS: Final = 60
RENEW_SECONDS: Final = 15.0
COPY_POLLS_MAX, COPY_POLL_SECONDS = 100, 0.1
"""A shard normally copies the plan within milliseconds."""


class ShardNodes(NamedTuple):
    """The nodes of one shard that answer."""

    endpoints: list[str]
    cluster_id: str
    """Other nodes have named the endpoints, so each new connection to one has to be checked against this."""


class Layout(NamedTuple):
    """A plan that is done, and where its shards are."""

    plan: Plan
    nodes: dict[int, ShardNodes]
    """For each active shard."""

    @property
    def has_several(self) -> bool:
        """Whether a shard besides shard 0 is active."""
        return len(self.nodes) > 1


async def layout_of(sources: ShardSources) -> Layout | None:
    """Return the layout of a cluster, or None if it has no plan. Raise MigrationError."""
    try:
        await sources.discover()
        if sources.plan is None:
            return None
        home = await sources.of(sources.home_id).find(with_members=True)
        shards = await max(home, key=lambda source: source.is_leader).shards()
        sources.learn(shards)
        if (plan := plan_of(shards)) is None or not plan.is_done:
            raise MigrationError(MOVING)
        layout = Layout(plan, {})
        for shard in (it for it in plan.shards if it.may_own):
            found = await sources.of(shard.cluster_id).find(with_members=True)
            await _until_done(max(found, key=lambda source: source.is_leader), plan)
            layout.nodes[shard.number] = ShardNodes([source.endpoint for source in found], shard.cluster_id)
    except BackupError as error:
        raise MigrationError(str(error)) from None
    return layout


async def _until_done(source: Source, plan: Plan) -> None:
    """Wait for a shard's own copy of the plan. Until that is done, the shard refuses FLUSHALL and libraries."""
    for _ in range(COPY_POLLS_MAX):
        copy = plan_of(await source.shards())
        if copy is not None and copy.is_done and copy.goal_version == plan.goal_version:
            return
        await asyncio.sleep(COPY_POLL_SECONDS)
    raise MigrationError(f"{source.endpoint}: {MOVING}")


def read_layout(open_sources: Callable[[], ShardSources]) -> Layout | None:
    """Do what ``layout_of`` does, outside an event loop."""

    async def read() -> Layout | None:
        sources = open_sources()
        try:
            return await layout_of(sources)
        finally:
            await sources.close()

    return asyncio.run(read())


@contextmanager
def holding(home: Target, plan: Plan) -> Iterator[None]:
    """Keep shard 0 from taking another goal. Raise RedanError."""
    holder, ended = uuid4().hex, Event()

    def hold(seconds: int) -> None:
        home.call("HoldPlan", pb.HoldPlanRequest(goal_version=plan.goal_version, holder=holder, seconds=seconds))

    def renew() -> None:
        while not ended.wait(RENEW_SECONDS):
            with suppress(RedanError):
                hold(HOLD_SECONDS)

    hold(HOLD_SECONDS)
    renewing = Thread(target=renew, daemon=True)
    renewing.start()
    try:
        yield
    except BaseException:
        ended.set()
        with suppress(RedanError):
            hold(0)
        raise
    ended.set()
    renewing.join()
    hold(0)


class ShardLoader:
    """Does what a Loader does, with one for each shard. Commands must have passed ``check_slots``."""

    def __init__(self, loaders: dict[int, Loader], goal: bytes) -> None:
        self._loaders = loaders
        self._goal = goal

    keys = property(lambda self: sum(loader.keys for loader in self._loaders.values()))
    expired = property(lambda self: sum(loader.expired for loader in self._loaders.values()))
    kept = property(lambda self: sum(loader.kept for loader in self._loaders.values()))
    refused = property(lambda self: sum(loader.refused for loader in self._loaders.values()))
    libraries = property(lambda self: min(loader.libraries for loader in self._loaders.values()))
    commands = property(lambda self: sum(loader.commands for loader in self._loaders.values()))

    def add(self, part: Part | list[Write]) -> None:
        """Send a part to the shards that it belongs to."""
        match part:
            case Keys():
                for number, keys in split_keys(part, lambda key: self._goal[slot_of(key)]):
                    self._loaders[number].add(keys)
            case Piece():
                self._loaders[self._goal[slot_of(part.key)]].add(part)
            case Library():
                for loader in self._loaders.values():
                    loader.add(part)
            case list():
                for write in part:
                    slot = slot_of_write(write.args)
                    for number in self._loaders if slot == NO_SLOT else [self._goal[slot]]:
                        self._loaders[number].add([write])
            case _:
                self._loaders[HOME].add(part)

    def flush(self) -> None:
        """Return when the shards have all that was added."""
        for loader in self._loaders.values():
            loader.flush()

    def close(self) -> None:
        """Wait for the batches in flight, and send no more."""
        for loader in self._loaders.values():
            loader.close()
