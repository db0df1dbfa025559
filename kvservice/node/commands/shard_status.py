"""The internal command by which a follower asks its leader why slots do not move (shards/reports)."""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec, CommandTable, Plane

WAITING: Final = b"REDAN.SHARD.WAITING"

command = CommandGroup("cluster", plane=Plane.SERVER)


def _waiting(call: ServerCall, _args: Args) -> Reply:
    return call.node.shard_map.waiting.encode()


@command.derived
def _specs(_table: CommandTable) -> list[CommandSpec]:
    return [CommandSpec(WAITING.decode().lower(), _waiting, 1, plane=Plane.SERVER, asked_of_leader=True)]
