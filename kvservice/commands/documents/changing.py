"""The JSON commands that change numbers, booleans, strings and arrays.

With a ``$`` path they reply for each match, with null for one of another type. With a legacy path they change the same
matches, but reply for the last one that has the type, and fail if there is none.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from itertools import compress
from math import isfinite
from typing import Any, Final

from msgspec import Raw

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.documents.access import (
    GROWS,
    NO_PATH,
    WRITE,
    NotANumberError,
    current_document,
    float_of,
    is_int64,
    nearest_position,
    optional_path,
    position_of,
    select,
    store,
    value_of,
    wrong_kind,
)
from kvservice.documents.limits import Budget
from kvservice.documents.text import check_size, decode, encode
from kvservice.documents.tree import kind_at, place_of
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import each
from kvservice.protocol.reply import ByProtocol, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

command = CommandGroup("json")

_NOT_FOUND: Final = {
    "array": "not an array", "string": "not a string", "boolean": "not a bool", "number": "does not contains a number",
}  # fmt: skip


class _Change:
    """One command's change to those matches of a path that have one JSON type: its ``places``."""

    def __init__(self, ctx: Context, args: Args, path_text: bytes, kind: str) -> None:
        self._ctx, self._args, self._kind = ctx, args, kind
        self.tree, self.path, matches = select(Budget(ctx.expect), current_document(ctx, args[1]), path_text)
        self._has_kind = [kind_at(place) == kind for place in each(matches)]
        self.places = list(compress(matches, self._has_kind))

    def arrays(self) -> Iterator[list[Any]]:
        """Yield the arrays. All are opened first, because a change to one moves those inside it."""
        for array in [self.tree.open(place) for place in self.places]:
            self.tree.budget.scan(len(array))
            yield array

    def store(self) -> None:
        if self.places:
            store(self._ctx, self._args[1], self.tree.document(), self._args[0].lower())

    def for_each_match(self, results: list[Reply]) -> list[Reply]:
        rest = iter(results)
        return [next(rest) if has_kind else None for has_kind in self._has_kind]

    def reply(self, results: list[Reply]) -> Reply:
        """Return the reply, given a result for each place."""
        if not self.path.is_legacy:
            return self.for_each_match(results)
        if not results:
            raise RequestError(f"{NO_PATH} or {_NOT_FOUND[self._kind]}")
        return results[-1]


@command("json.numincrby key:0 path value:double", "write denyoom", **GROWS)
def json_numincrby(ctx: Context, args: Args) -> Reply:
    """Adds to the numbers at a path."""
    return _calculate(ctx, args, operator.add)


@command("json.nummultby key:0 path value:double", "write denyoom", **GROWS)
def json_nummultby(ctx: Context, args: Args) -> Reply:
    """Multiplies the numbers at a path."""
    return _calculate(ctx, args, operator.mul)


command.refuse(
    "json.numpowby key:0 path value:double", "write", "nodes could round a power differently; use JSON.NUMMULTBY",
    keys="RW access update", since="8.0.0",
)  # fmt: skip


def _calculate(ctx: Context, args: Args, operation: Callable[[Any, Any], float]) -> Reply:
    change = _Change(ctx, args, args[2], "number")
    results: list[Reply] = []
    if change.places:
        text = value_of(args[3], change.tree.budget).text
        if kind_at(place_of(text)) != "number":
            raise NotANumberError
        operand = decode(text)
        for parent, key in change.places:
            results.append(_result(operation, change.tree.scalar((parent, key)), operand))
            parent[key] = Raw(encode(results[-1]))
    change.store()
    return ByProtocol(encode(change.reply(results)), change.for_each_match(results))


def _result(operation: Callable[[Any, Any], float], left: float, right: float) -> float:
    """Calculate as Redis does: exactly with two 64-bit integers, and otherwise with floats."""
    if is_int64(left) and is_int64(right):
        result = operation(left, right)
        if not is_int64(result):
            raise RequestError("numeric overflow")
        return result
    result = operation(float_of(left), float_of(right))
    if not isfinite(result):
        raise RequestError("result is not a number")
    return result


@command("json.toggle key:0 path", "write", **WRITE)
def json_toggle(ctx: Context, args: Args) -> Reply:
    """Negates the booleans at a path."""
    change = _Change(ctx, args, args[2], "boolean")
    results: list[Reply] = []
    for parent, key in change.places:
        value = not change.tree.scalar((parent, key))
        parent[key] = Raw(encode(value))
        results.append(encode(value) if change.path.is_legacy else int(value))
    change.store()
    return change.reply(results)


@command("json.strappend key:0 [path] value", "write denyoom", **GROWS)
def json_strappend(ctx: Context, args: Args) -> Reply:
    """Appends to the strings at a path."""
    path_text, text = args[2:4] if len(args) > 3 else (b".", args[2])
    change = _Change(ctx, args, path_text, "string")
    tree = change.tree
    lengths: list[Reply] = []
    if change.places:
        text = value_of(text, tree.budget).text
        if kind_at(place_of(text)) != "string":
            raise wrong_kind("string")
        tree.reserve(text, len(change.places), 0)
        for parent, key in change.places:
            parent[key] = Raw(tree.text((parent, key))[:-1] + text[1:])
            lengths.append(len(tree.scalar((parent, key)).encode()))
    change.store()
    return change.reply(lengths)


@command("json.arrappend key:0 path value+", "write denyoom", **GROWS)
def json_arrappend(ctx: Context, args: Args) -> Reply:
    """Appends values to the arrays at a path."""
    return _insert(ctx, args, None, args[3:])


@command("json.arrinsert key:0 path index:integer value+", "write denyoom", **GROWS)
def json_arrinsert(ctx: Context, args: Args) -> Reply:
    """Inserts values into the arrays at a path."""
    return _insert(ctx, args, position_of(args[3]), args[4:])


def _insert(ctx: Context, args: Args, position: int | None, texts: Args) -> Reply:
    change = _Change(ctx, args, args[2], "array")
    budget = change.tree.budget
    check_size(sum(map(len, texts)))
    values = [Raw(value_of(text, budget).text) for text in texts]
    change.tree.reserve(encode(values), len(change.places), change.path.depth_max)
    lengths: list[Reply] = []
    for array in change.arrays():
        at = len(array) if position is None else position
        if abs(at) > len(array):
            raise RequestError("index out of bounds")
        budget.visit(len(values))
        array[at:at] = values
        lengths.append(len(array))
    change.store()
    return change.reply(lengths)


@command("json.arrpop key:0 [place(path [index:integer])]", "write", **WRITE)
def json_arrpop(ctx: Context, args: Args) -> Reply:
    """Removes and returns an element of each array at a path, by default the last."""
    position = position_of(args[3]) if len(args) > 3 else -1
    change = _Change(ctx, args, optional_path(args), "array")
    popped = [[array.pop(nearest_position(position, len(array)))] if array else [] for array in change.arrays()]
    texts: list[Reply] = [change.tree.text((holder, 0)) if holder else None for holder in popped]
    if any(popped):
        change.store()
    return change.reply(texts)


@command("json.arrtrim key:0 path start:integer stop:integer", "write", **WRITE)
def json_arrtrim(ctx: Context, args: Args) -> Reply:
    """Trims the arrays at a path to a range of positions."""
    start, stop = position_of(args[3]), position_of(args[4])
    change = _Change(ctx, args, args[2], "array")
    lengths: list[Reply] = []
    for array in change.arrays():
        first = start if start >= 0 else nearest_position(start, len(array))
        del array[nearest_position(stop, len(array)) + 1 :]
        del array[:first]
        lengths.append(len(array))
    change.store()
    return change.reply(lengths)
