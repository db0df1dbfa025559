"""The JSON commands that set, merge and remove values of any type.

Guarantees: a command stores its results only after it has built all of them, so one that fails changes nothing.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import Raw

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.documents.access import (
    GROWS,
    ROOTS,
    WRITE,
    AmbiguousPathError,
    current_document,
    optional_path,
    path_of,
    select,
    size_after,
    store,
    value_of,
)
from kvservice.documents.limits import PARSED_BYTES_PER_VISIT, VISITS_PER_MERGED_MEMBER, Budget
from kvservice.documents.paths import Path, find
from kvservice.documents.text import document_of
from kvservice.documents.tree import Place, Tree, keys_of, kind_at, place_of
from kvservice.errors import RequestError
from kvservice.keyspace.events import MODULE
from kvservice.keyspace.pausing import each, each_of, pause
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args, SizeOf
from kvservice.state_machine.context import Context
from kvservice.structures import Document

command = CommandGroup("json")

_CLEARED: Final = {"object": Raw(b"{}"), "array": Raw(b"[]"), "number": Raw(b"0")}


@command("json.set key:0 path value [condition<NX | XX>]", "write denyoom", **GROWS)
def json_set(ctx: Context, args: Args) -> Reply:
    """Sets a JSON document, or the values at a path."""
    if len(args) == 4 and args[2] in ROOTS:
        current_document(ctx, args[1])
        ctx.expect(len(args[3]) // PARSED_BYTES_PER_VISIT)
        store(ctx, args[1], document_of(args[3]), b"json.set")
        return OK
    return _write(ctx, args, b"json.set", _condition_of(args, b"NX", b"XX"))


@command("json.merge key:0 path value [FORMAT=format]", "write denyoom", **GROWS)
def json_merge(ctx: Context, args: Args) -> Reply:
    """Merges a JSON merge patch (RFC 7396) into the values at a path."""
    _condition_of(args)
    return _write(ctx, args, b"json.merge", b"MERGE")


def _condition_of(args: Args, *allowed: bytes) -> bytes:
    """Check the options after the value, and return the condition among them, if any."""
    condition, words = b"", map(bytes.upper, each(args[4:]))
    for word in words:
        if word in allowed and not condition:
            condition = word
        elif word == b"FPHA":
            raise RequestError("FPHA is not supported: numbers keep their precision")
        elif word != b"FORMAT":
            raise RequestError("syntax error")
        elif next(words, b"") not in (b"JSON", b"STRING"):
            raise RequestError("FORMAT is not supported, except for JSON and STRING")
    return condition


def _write(ctx: Context, args: Args, event: bytes, mode: bytes) -> Reply:
    document = _written(current_document(ctx, args[1]), args[2], args[3], Budget(ctx.expect), mode)
    if document is None:
        return None
    store(ctx, args[1], document, event)
    return OK


def _written(old: Document | None, path_text: bytes, text: bytes, budget: Budget, mode: bytes = b"") -> Document | None:
    """Return a document with a value at a path, or None if there is no place for it. ``mode``: NX, XX or MERGE."""
    value, path = value_of(text, budget), path_of(path_text, budget)
    if old is None:
        if path.steps and mode != b"XX":
            raise RequestError("new objects must be created at the root")
        return None if mode == b"XX" else value
    if not path.steps and mode != b"MERGE":
        return None if mode == b"NX" else value
    tree = Tree(old.text, budget)
    matches = find(tree, path.steps)
    if path.keys is None and (mode == b"NX" or not (matches or mode == b"XX")):
        raise AmbiguousPathError
    if mode == (b"NX" if matches else b"XX"):
        return None
    places = matches or _new_member(tree, path)
    tree.reserve(value.text, len(places), path.depth_max)
    patch = place_of(value.text)
    # Inner matches come first, so that none has been removed by the time of its turn.
    for parent, key in each(places[::-1]):
        if matches and mode == b"MERGE":
            _merge(tree, (parent, key), patch)
        else:
            parent[key] = Raw(value.text)
    return tree.document() if places else None


def _new_member(tree: Tree, path: Path) -> list[Place]:
    """Return the place that a path without a match names, if its parent is an object."""
    assert path.keys
    name = path.keys[-1]
    if type(name) is int:
        raise RequestError("array index out of range")
    return [(tree.open(parent), name) for parent in find(tree, path.steps[:-1]) if kind_at(parent) == "object"]


def _merge(tree: Tree, place: Place, patch: Place) -> None:
    parent, key = place
    if kind_at(patch) != "object":
        parent[key] = patch[0][patch[1]]
        return
    if (type(parent) is dict and key not in parent) or kind_at(place) != "object":
        parent[key] = {}
    target, members = tree.open(place), tree.open(patch)
    for name in members:
        tree.budget.visit(VISITS_PER_MERGED_MEMBER)
        if kind_at((members, name)) == "null":
            target.pop(name, None)
        else:
            _merge(tree, (target, name), (members, name))


def _sizes_after_mset(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    sizes: dict[bytes, int] = {}
    for key, path_text, text in zip(args[1::3], args[2::3], args[3::3], strict=False):
        sizes[key] = size_after(sizes.get(key) or size_of(key), args[0], path_text, [text])
    return sizes


@command("json.mset triplet(key:0 path value)+", "write denyoom", **WRITE | {"sizes_after": _sizes_after_mset})
def json_mset(ctx: Context, args: Args) -> Reply:
    """Sets values in several JSON documents atomically."""
    if len(args) % 3 != 1:
        raise command.specs["json.mset"].arity_error()
    budget = Budget(ctx.expect)
    documents: dict[bytes, Document] = {}
    for at in range(1, len(args), 3):
        key, path_text, text = args[at : at + 3]
        document = _written(documents.get(key) or current_document(ctx, key), path_text, text, budget)
        if document is None:
            raise RequestError("Path does not exist, and its parent is not an object")
        documents[key] = document
    for key, document in each_of(documents.items()):
        store(ctx, key, document, b"json.mset")
    return OK


@command("json.forget key:0 [path]", "write", **WRITE)
@command("json.del key:0 [path]", "write", **WRITE)
def json_del(ctx: Context, args: Args) -> Reply:
    """Deletes a JSON document, or the values at a path."""
    document = current_document(ctx, args[1])
    if document is None:
        return 0
    tree, path, places = select(Budget(ctx.expect), document, optional_path(args))
    if not places:
        return 0
    count = 1
    if path.steps:
        # Marking first keeps the positions valid, and counts no match twice, nor one that is inside another.
        for parent, key in each(places):
            parent[key] = None
        root = tree.open(tree.root)
        count = _remove_marked(root)
        if root:
            store(ctx, args[1], tree.document(), b"json.del")
            return count
    ctx.db.delete(args[1])
    if ctx.on_event is not None:
        ctx.on_event(MODULE, b"json.del", args[1])
    return count


def _remove_marked(node: Any) -> int:
    """Remove every None from an opened container and from those inside it; return their number."""
    pause()
    count = 0
    for key in each(list(keys_of(node))):
        if node[key] is None:
            count += 1
            if type(node) is dict:
                del node[key]
        elif type(node[key]) is not Raw:
            count += _remove_marked(node[key])
    if count and type(node) is list:
        node[:] = [child for child in node if child is not None]
    return count


@command("json.clear key:0 [path]", "write", **WRITE)
def json_clear(ctx: Context, args: Args) -> Reply:
    """Empties the arrays and objects at a path, and sets the numbers to 0."""
    if len(args) > 3:
        raise command.specs["json.clear"].arity_error()
    tree, _path, places = select(Budget(ctx.expect), current_document(ctx, args[1]), optional_path(args))
    count = 0
    for place in each(places):
        kind = kind_at(place)
        if kind in _CLEARED and (tree.scalar(place) if kind == "number" else tree.open(place)):
            place[0][place[1]] = _CLEARED[kind]
            count += 1
    if count:
        store(ctx, args[1], tree.document(), b"json.clear")
    return count
