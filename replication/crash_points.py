"""The named places of the driver at which tests kill the process.

Order, for one entry: proposed → persisting → sending → sent → durable → promising → promised → applying → applied.
"""

from __future__ import annotations

from typing import Final

CRASH_POINTS: Final = {
    "proposed": "an entry is in the leader's memory, and nowhere else",
    "persisting": "entries or a hard state are about to be handed to the log",
    "voting": "a hard state was handed to the log, and is not known to be durable",
    "sending": "messages that promise nothing are about to go out",
    "sent": "they are queued for the peers",
    "durable": "the log has reported",
    "promising": "votes and acknowledgements are about to go out",
    "promised": "they are queued for the peers",
    "applying": "a committed entry is about to be applied",
    "applied": "it is applied, and who waited for it is answered",
    "restoring": "a received snapshot is about to take the place of the state",
    "restored": "it has",
}
REPAIR_CRASH_POINTS: Final = {
    "repair-received": "the snapshot of another node is on disk, and nothing says yet that it is to be used",
    "repair-decided": "it is durable that this snapshot replaces the node's own",
    "repair-moved": "one of the node's own snapshots was moved away",
    "repair-installed": "the other node's snapshot is among the snapshots",
    "repair-loaded": "it is in memory, with the entries behind it",
}
"""The steps of the repair of a node that has diverged (kvservice/cluster/repair)."""
MOVE_CRASH_POINTS: Final = {
    "move-asked": "the target is ready, and GIVE is about to be proposed",
    "move-given": "GIVE is applied, and nothing is sent",
    "move-sent": "parts are on their way",
    "move-received": "the target has applied a part that is not the last",
    "move-loaded": "the target has applied the last part, and not answered",
    "move-taken": "the source knows that, and FORGET is about to be proposed",
    "move-forgotten": "FORGET is applied",
}
"""The steps of a move of slots between shards (kvservice/shards/mover)."""


def no_crash(_point: str) -> None:
    """Do nothing. This is the crash point in production."""
