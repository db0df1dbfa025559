"""What the leader proposes while the log's time is far ahead of the clocks (commands/internal/clocks).

Guarantees: a note is in the log before every write that is proposed meanwhile. The time goes back only by
``set_time_back``, because a node cannot tell corrected clocks from those that have booted in the past.
Leaves to the caller: waiting for the entry of ``set_time_back``.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

from kvservice.commands.internal.clocks import AHEAD, BACK
from kvservice.errors import TimeKept
from kvservice.protocol.encoding import encode_command
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.clocks import VALID_MS
from replication.errors import ReplicationError
from replication.node import Node

MARGIN_MS: Final = 200
"""A note overstates the distance by this much, so that it need not be renewed for the jitter of a clock."""


class AheadNotes:
    """Keeps the note of one node's log up to date while that node leads."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._term = self._noted_ms = self._ahead_ms = 0
        """The last note that this node has proposed."""

    def before_write(self, stamp_ms: int) -> None:
        """Append a note if one is due. The log's time has just been read. Raises as ``Node.propose`` does."""
        node = self._node
        ahead_ms = node.log_time.ahead_ms
        is_recent = self._term == node.term and 0 <= stamp_ms - self._noted_ms < VALID_MS // 2
        if is_recent and 0 <= self._ahead_ms - ahead_ms <= 2 * MARGIN_MS:
            return
        node.append(encode_command([AHEAD, b"%d" % (ahead_ms + MARGIN_MS)]), stamp_ms)
        self._term, self._noted_ms, self._ahead_ms = node.term, stamp_ms, ahead_ms + MARGIN_MS

    def before_scripts(self) -> None:
        """Do the same for scripts, which run before their entry is proposed, and start over after a note."""
        node = self._node
        stamp_ms = node.now_ms
        if node.log_time.ahead_ms:
            with suppress(ReplicationError):
                self.before_write(stamp_ms)
                node.flush()


class SetBack(NamedTuple):
    """The log's time before and after an entry that sets it back."""

    from_ms: int
    to_ms: int


def set_time_back(machine: Machine, node: Node) -> SetBack | None:
    """On the leader, propose to set the log's time to that of the clocks; return None if it is not far ahead.

    Raises TimeKept, or as ``Node.propose`` does.
    """
    from_ms = node.now_ms
    if not node.log_time.ahead_ms:
        return None
    if (to_ms := node.log_time.agreed_ms()) is None:
        raise TimeKept("no majority of the voters agrees on the time; correct their clocks first")
    shards = machine.shards
    # The shard that takes a parcel, or has given one, advances its time to that of the other.
    if shards.outbox is not None or (shards.plan is not None and not shards.plan.is_done):
        raise TimeKept("slots are moving; wait until the plan is done, or end it with `redan ctl shard stop`")
    node.set_time_back(encode_command([BACK, b"%d" % from_ms, b"%d" % to_ms]), to_ms)
    return SetBack(from_ms, to_ms)
