"""Makes PUBSUB count each subscriber once, although every member of a shard knows all subscribers of that shard.

Cluster clients add up the replies of all nodes, or of all masters, so on the cluster port only a leader reports any.
On the plain port, shards/keyless merges the replies of all shards.

Inside a transaction or a script, PUBSUB covers one shard on every node, because that reply can be part of a log entry.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import Any, Final

from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args


def _channels(_args: Args, replies: list[Any]) -> Reply:
    return [*dict.fromkeys(chain.from_iterable(replies))]


def _counts(args: Args, replies: list[Any]) -> Reply:
    return [part for at, name in enumerate(args[2:]) for part in (name, sum(each[2 * at + 1] for each in replies))]


MERGED: Final[dict[str, Callable[[Args, list[Any]], Reply]]] = {
    "pubsub|channels": _channels,
    "pubsub|shardchannels": _channels,
    "pubsub|numsub": _counts,
    "pubsub|shardnumsub": _counts,
    "pubsub|numpat": lambda _args, replies: sum(replies),
}
"""How each subcommand's reply follows from its arguments and the replies of any number of shards."""


def reply_of_follower(name: str, args: Args) -> Reply:
    """Return a follower's reply to a command on the cluster port; None if the command runs as on the leader."""
    merge = MERGED.get(name)
    # The command itself refuses a second pattern.
    return None if merge is None or (merge is _channels and len(args) > 3) else merge(args, [])
