"""The JSON commands that read.

With a ``$`` path they reply for each match, with null for one of another type. With a legacy path they reply for the
first match. What a missing key, a missing match or another type gives differs from command to command, as in Redis.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.documents.access import (
    NO_PATH,
    READ,
    ROOTS,
    NotADocumentError,
    float_of,
    is_int64,
    nearest_position,
    optional_path,
    path_of,
    position_of,
    read_document,
    select,
    value_of,
    wrong_kind,
)
from kvservice.commands.documents.long_reads import later, now_or_later
from kvservice.commands.generic.many_keys import ManyKeys
from kvservice.documents.limits import VISITS_PER_ELEMENT, VISITS_PER_NAME, Budget
from kvservice.documents.paths import Path, find, is_legacy
from kvservice.documents.text import encode, laid_out
from kvservice.documents.tree import CONTAINERS, Place, Tree, keys_of, kind_at, place_of
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import each
from kvservice.keyspace.values import Value
from kvservice.protocol.reply import ByProtocol, Reply, Status
from kvservice.protocol.table import MANY_ARGUMENTS, Args, KeySpec
from kvservice.state_machine.context import Context
from kvservice.structures import Document

command = CommandGroup("json")

_MARKS: Final = {"object": Status(b"{"), "array": Status(b"[")}
_BOOLEANS: Final = (Status(b"false"), Status(b"true"))


@command("json.get key:0 [INDENT=indent] [NEWLINE=newline] [SPACE=space] [path+]", "readonly", **READ)
def json_get(ctx: Context, args: Args) -> Reply:
    """Returns a JSON document, or the values at paths, as text."""
    document = read_document(ctx, args[1])
    if document is not None and (len(args) == 2 or (len(args) == 3 and args[2] in ROOTS)):
        if len(args) == 2 or args[2] == b".":
            return document.text
        return b"[%b]" % document.text
    return now_or_later(ctx, document, _size_of(document), partial(_get, document, args))


def _size_of(document: Document | None) -> int:
    return 0 if document is None else len(document.text)


def _get(document: Document | None, args: Args, budget: Budget) -> Reply:
    paths, layout = _options_of_get(args, budget)
    if document is None:
        return None
    tree, are_legacy = Tree(document.text, budget), all(map(is_legacy, each(paths)))
    parts: list[bytes] = []
    for path_text in dict.fromkeys(paths):
        text = _text_at(tree, path_of(path_text, budget), only_first=are_legacy)
        if text is None:
            raise RequestError(NO_PATH)
        parts += (b"," if parts else b"{", encode(path_text.decode()), b":", text)
    text = parts[-1] if len(paths) == 1 else b"".join([*parts, b"}"])
    return laid_out(text, budget, **layout) if any(layout.values()) else text


def _options_of_get(args: Args, budget: Budget) -> tuple[list[bytes], dict[str, bytes]]:
    """Return the paths, and the arguments of ``laid_out``."""
    budget.visit(len(args) * VISITS_PER_ELEMENT)
    paths, layout, rest = [], {}, iter(each(args[2:]))
    for text in rest:
        word = text.upper()
        if word in (b"INDENT", b"NEWLINE", b"SPACE"):
            if (value := next(rest, None)) is None:
                raise command.specs["json.get"].arity_error()
            layout[word.decode().lower()] = value
        elif word == b"FORMAT":
            raise RequestError("FORMAT is not supported: JSON.GET always returns text")
        elif word != b"NOESCAPE":
            paths.append(text)
    return paths or [b"."], layout


def _text_at(tree: Tree, path: Path, *, only_first: bool) -> bytes | None:
    places = find(tree, path.steps)
    if only_first:
        return tree.text(places[0]) if places else None
    return b"[%b]" % b",".join([tree.text(place) for place in places])


class _ManyDocuments(ManyKeys):
    """A JSON.MGET of so many keys that even looking them up takes several steps."""

    def __init__(self, ctx: Context, args: Args) -> None:
        super().__init__(ctx, args[:-1])
        self._command = args
        self._documents: list[Document | None] = []
        self._size_bytes = 0

    def take(self, found: list[Value | None]) -> None:
        documents = [value if type(value) is Document else None for value in found]
        self._documents += documents
        self._size_bytes += sum(map(_size_of, documents))
        # The used keys are read as arguments of this command, whose last one is no key.
        self.used = [*self.used, self._command[-1]]

    def reply(self) -> Reply:
        return later(
            self._ctx, self._documents, self._size_bytes, partial(_get_of_each, self._documents, self._command)
        )


@command("json.mget key:0+ path", "readonly", **READ | {"begin": _ManyDocuments, "begins_from": MANY_ARGUMENTS})
def json_mget(ctx: Context, args: Args) -> Reply:
    """Returns the values at one path in several JSON documents."""
    ctx.expect(len(args))
    documents = [_document_or_none(ctx, key) for key in each(args[1:-1])]
    return now_or_later(ctx, documents, sum(map(_size_of, each(documents))), partial(_get_of_each, documents, args))


def _get_of_each(documents: list[Document | None], args: Args, budget: Budget) -> Reply:
    path = path_of(args[-1], budget)
    budget.visit(len(args))
    return [
        None if document is None else _text_at(Tree(document.text, budget), path, only_first=path.is_legacy)
        for document in each(documents)
    ]


def _document_or_none(ctx: Context, key: bytes) -> Document | None:
    try:
        return read_document(ctx, key)
    except NotADocumentError:
        return None


def _describe(
    ctx: Context, document: Document | None, path_text: bytes, describe: Callable[[Tree, Place], Reply],
    kind: str = "", mismatch: str = "", *, needs_match: bool = True,
) -> Reply:  # fmt: skip
    """Reply with ``_description``, now or later."""

    def answer(budget: Budget) -> Reply:
        return _description(budget, document, path_text, describe, kind, mismatch, needs_match=needs_match)

    return now_or_later(ctx, document, _size_of(document), answer)


def _description(
    budget: Budget, document: Document | None, path_text: bytes, describe: Callable[[Tree, Place], Reply],
    kind: str = "", mismatch: str = "", *, needs_match: bool = True,
) -> Reply:  # fmt: skip
    """Return ``describe`` of the matches, or only of those of one ``kind``.

    For a legacy path, ``mismatch`` replaces the usual error for another kind, and ``needs_match`` is whether no match
    is an error.
    """
    if document is None and is_legacy(path_text):
        return None
    tree, path, places = select(budget, document, path_text)
    if not path.is_legacy:
        return [describe(tree, place) if kind in ("", kind_at(place)) else None for place in each(places)]
    if not places:
        if needs_match:
            raise RequestError(NO_PATH)
        return None
    if kind not in ("", kind_at(places[0])):
        raise RequestError(f"{NO_PATH} or {mismatch}") if mismatch else wrong_kind(kind)
    return describe(tree, places[0])


@command("json.type key:0 [path]", "readonly", **READ)
def json_type(ctx: Context, args: Args) -> Reply:
    """Returns the JSON types of the values at a path."""
    document = read_document(ctx, args[1])
    if document is None:
        return ByProtocol(None, [None])

    def answer(budget: Budget) -> Reply:
        types = _description(budget, document, optional_path(args), _type_name, needs_match=False)
        return ByProtocol(types, [types])

    return now_or_later(ctx, document, _size_of(document), answer)


def _type_name(tree: Tree, place: Place) -> Reply:
    kind = kind_at(place)
    return b"integer" if kind == "number" and type(tree.scalar(place)) is int else kind.encode()


@command("json.strlen key:0 [path]", "readonly", **READ)
def json_strlen(ctx: Context, args: Args) -> Reply:
    """Returns the lengths in bytes of the strings at a path."""
    document = read_document(ctx, args[1])
    return _describe(ctx, document, optional_path(args), lambda tree, at: len(tree.scalar(at).encode()), "string")


@command("json.arrlen key:0 [path]", "readonly", **READ)
def json_arrlen(ctx: Context, args: Args) -> Reply:
    """Returns the lengths of the arrays at a path."""
    return _describe(ctx, read_document(ctx, args[1]), optional_path(args), _length, "array", "not an array")


@command("json.objlen key:0 [path]", "readonly", **READ)
def json_objlen(ctx: Context, args: Args) -> Reply:
    """Returns the numbers of members of the objects at a path."""
    document, path_text = read_document(ctx, args[1]), optional_path(args)
    if document is None and not is_legacy(path_text):
        raise RequestError(f"{NO_PATH} or not an object")
    return _describe(ctx, document, path_text, _length, "object", needs_match=False)


def _length(tree: Tree, place: Place) -> Reply:
    return len(tree.open(place))


@command("json.objkeys key:0 [path]", "readonly", **READ)
def json_objkeys(ctx: Context, args: Args) -> Reply:
    """Returns the names in the objects at a path."""
    document = read_document(ctx, args[1])
    return _describe(ctx, document, optional_path(args), _names, "object", "not an object", needs_match=False)


def _names(tree: Tree, place: Place) -> Reply:
    members = tree.open(place)
    tree.budget.visit(len(members) * VISITS_PER_NAME)
    return [_bulk_string(tree, name) for name in members]


def _bulk_string(tree: Tree, string: str) -> bytes:
    text = string.encode()
    tree.budget.build(len(text))
    return text


@command("json.arrindex key:0 path value [range(start:integer [stop:integer])]", "readonly", **READ)
def json_arrindex(ctx: Context, args: Args) -> Reply:
    """Returns the first position of a value in each array at a path, or -1."""
    if len(args) > 6:
        raise command.specs["json.arrindex"].arity_error()
    start, stop = (position_of(args[at]) if len(args) > at else 0 for at in (4, 5))
    document = read_document(ctx, args[1])
    return now_or_later(ctx, document, _size_of(document), partial(_positions, document, args, start, stop))


def _positions(document: Document | None, args: Args, start: int, stop: int, budget: Budget) -> Reply:
    wanted = place_of(value_of(args[3], budget).text)
    if document is None:
        raise RequestError(NO_PATH)

    def first_position(tree: Tree, place: Place) -> Reply:
        array = tree.open(place)
        positions = range(len(array))[nearest_position(start, len(array)) : stop or None]
        return next((at for at in positions if tree.are_equal((array, at), wanted, is_strict=True)), -1)

    return _description(budget.another(), document, args[2], first_position, "array")


@command("json.resp key:0 [path]", "readonly", **READ)
def json_resp(ctx: Context, args: Args) -> Reply:
    """Returns the values at a path as nested replies."""
    document = read_document(ctx, args[1])
    return None if document is None else _describe(ctx, document, optional_path(args), _as_reply)


def _as_reply(tree: Tree, place: Place) -> Reply:
    tree.budget.visit(VISITS_PER_ELEMENT)
    kind = kind_at(place)
    if kind in CONTAINERS:
        node = tree.open(place)
        reply: list[Reply] = [_MARKS[kind]]
        for key in keys_of(node):
            if kind == "object":
                reply.append(_bulk_string(tree, key))
            reply.append(_as_reply(tree, (node, key)))
        return reply
    value = tree.scalar(place)
    if kind == "number":
        return int(value) if is_int64(value) else float_of(value)
    if kind == "string":
        return _bulk_string(tree, value)
    return None if value is None else _BOOLEANS[bool(value)]


@command(
    "json.debug subcommand<memory(MEMORY key:0 [path]) | HELP>", "readonly",
    **READ | {"find_keys": lambda args: args[2:3], "positions": KeySpec(2, 2)},
)  # fmt: skip
def json_debug(ctx: Context, args: Args) -> Reply:
    """With MEMORY, returns the sizes in bytes of the values at a path."""
    if args[1].upper() == b"HELP":
        return [b"MEMORY <key> [path] - reports memory usage", b"HELP                - this message"]
    if args[1].upper() != b"MEMORY":
        raise RequestError("unknown subcommand - try `JSON.DEBUG HELP`")
    if len(args) < 3:
        raise command.specs["json.debug"].arity_error()
    document, path_text = read_document(ctx, args[2]), optional_path(args, 3)
    if document is None:
        return 0 if is_legacy(path_text) else []
    return _describe(ctx, document, path_text, lambda tree, place: len(tree.text(place)))
