"""How a command family writes its rows down: group and ACL categories follow from the family and the flags.

Guarantees: ``categories`` holds what COMMAND INFO and ACL CAT show, without the ``@``: the family's own category and
those that the flags imply (read, write, fast, slow).
Reference: Redis ACL categories.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from kvservice.commands.base.growth import copying
from kvservice.protocol.table import (
    MANY_ARGUMENTS,
    Args,
    CommandSpec,
    GroupHandler,
    GrowthCheck,
    Handler,
    KeyFinder,
    KeySpec,
    Walk,
    flags,
)
from replication.feature_level import OLDEST_LEVEL

IMPLIED_CATEGORIES: Final = {
    "write": ("write",),
    "readonly": ("read",),
    "fast": ("fast",),
    "blocking": ("blocking",),
    "pubsub": ("pubsub",),
    "admin": ("admin", "dangerous"),
}

OF_KEYS: Final = "O(N) where N is the number of keys named"
OF_VALUE: Final = "O(N) where N is the size of the value"
"""Costs that several rows have."""


def keys_counted_at(position: int) -> KeyFinder:
    """Return what finds the keys of a command that tells at ``position`` how many follow; none if it does not."""

    def keys_of(args: Args) -> Sequence[bytes]:
        count = args[position] if len(args) > position else b""
        if not count.isdigit() or len(count) > 7 or int(count) > len(args) - position - 1:
            return ()
        return args[position + 1 : position + 1 + int(count)]

    return keys_of


def making_collection(spec: CommandSpec, target_at: int = 0) -> CommandSpec:
    """Return the row of a write that may go through all elements of its keys, as SUNIONSTORE does.

    ``target_at`` is the position, among its keys, of the one where it stores the result.
    """
    return copying(replace(spec, makes_collection=True), target_at)


class Family:
    """A group of commands that share their documentation group and ACL category."""

    def __init__(self, group: str, category: str, level: int = OLDEST_LEVEL) -> None:
        self.group = group
        self.category = category
        self.level = level

    def spec(
        self,
        name: str,
        run: Handler,
        arity: int,
        words: str,
        keys: KeySpec,
        since: str,
        summary: str,
        complexity: str = "O(1)",
        run_group: GroupHandler | None = None,
        quick: bool | None = None,
        check_growth: GrowthCheck | None = None,
        level: int | None = None,
        begin_many: Callable[[Any, Args], Walk | None] | None = None,
        find_keys: KeyFinder | None = None,
    ) -> CommandSpec:
        """Return the row of one command of this family; ``words`` are its flags.

        ``begin_many`` begins it where it names very many keys.
        """
        its_flags = flags(words)
        categories = {self.category}
        for flag, implied in IMPLIED_CATEGORIES.items():
            if flag in its_flags:
                categories.update(implied)
        if "fast" not in its_flags:
            categories.add("slow")
        return CommandSpec(
            name,
            run,
            arity,
            its_flags,
            keys,
            self.group,
            since,
            summary,
            complexity,
            frozenset(categories),
            find_keys=find_keys,
            run_group=run_group,
            quick=quick if complexity == "O(1)" else bool(quick),
            check_growth=check_growth,
            level=self.level if level is None else level,
            begin=begin_many,
            begins_from=MANY_ARGUMENTS,
        )
