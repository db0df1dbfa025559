"""REDAN.LOCK.WAIT <name> <lease>: the node command by which a gRPC call waits for a lock. It is never logged.

Guarantees: the reply is the token, once the lease holds the lock, or 0 if the wait was given up before.
Leaves to the caller: giving up at its timeout (``Pending.give_up``).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import Pending
from kvservice.protocol.table import Args, CheckedAs, Plane
from kvservice.state_machine.slot_check import at_home

WAIT: Final = b"REDAN.LOCK.WAIT"

command = CommandGroup(plane=Plane.SERVER)


@command.internal(WAIT, 3, "blocking", checked_as=CheckedAs("set"), slot_keys=at_home)
def wait_for_lock(call: ServerCall, args: Args) -> Pending:
    """Take a lock, now or when it is the caller's turn."""
    return call.service.wait_for_lock(call.session, args[1], args[2])
