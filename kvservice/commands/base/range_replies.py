# cython: nonecheck=True, annotation_typing=False
"""The reply of a read that returns a range of a hash, list, set or sorted set, or all of it.

Guarantees: the reply has the same elements whether it is built of objects, encoded at once (``Context.protocol``) or
produced in slices.
Leaves to the caller: a range that lies within the collection, and declaring the command with ``sliced=True``.
"""

from __future__ import annotations

from typing import Any

from kvservice.commands.base.sliced_reads import LONG_FROM, Ranged, is_long_part, range_later
from kvservice.protocol.reply import PairsReply, Reply, SetReply
from kvservice.state_machine.context import Context
from kvservice.structures.packed import Hash, Set, fill, resp_of


def range_reply(
    ctx: Context, value: Ranged, first: int, count: int, names: bool, values: bool, backwards: bool
) -> Reply:
    """Return what ``fill`` (structures/packed) gives as a reply. Hot path."""
    if count >= LONG_FROM and is_long_part(count, len(value)):
        return range_later(_kind_of(value, names and values), value, first, count, names, values, backwards)
    if ctx.protocol and (resp := resp_of(value, first, count, names, values, backwards, ctx.protocol, True)):
        return resp  # type: ignore[return-value]
    reply: Reply = fill(_kind_of(value, names and values)(), value, first, count, names, values, backwards)
    return reply


def _kind_of(value: Ranged, has_pairs: bool) -> Any:
    if has_pairs:
        return dict if type(value) is Hash else PairsReply
    return SetReply if type(value) is Set else list
