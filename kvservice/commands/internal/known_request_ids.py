"""The internal read with which a resent pipeline finds out how far its first attempt has got (grpc/pipeline_order).

    REDAN.KNOWN <request id> [<key>]    answers 1 if a write with this id is remembered, and otherwise 0

The key is one of that write's. With shards, it leads to the shard that has the id.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.request_ids import as_sent

KNOWN: Final = b"REDAN.KNOWN"

command = CommandGroup()


@command.internal(KNOWN, -2, "readonly fast", slot_keys=lambda args: args[2:3])
def _known(context: Context, args: Args) -> Reply:
    request_id = bytes(args[1])
    return int(context.request_ids.knows(request_id) or context.request_ids.knows(as_sent(request_id)))
