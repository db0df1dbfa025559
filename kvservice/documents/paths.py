"""Parses the paths of Redis's JSON commands, and finds their matches.

A path that begins with ``$`` has any number of matches. Any other is a *legacy* path, such as ``.a`` or ``a[0]``: it
selects in the same way, but commands reply with one match. The dialect is Redis's, and not RFC 9535.

Guarantees: the matches and their order depend on neither the version of Python nor that of Unicode. All work is counted
in the tree's budget.
Leaves to the caller: matches that repeat or contain each other.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable, Sequence
from functools import cache, lru_cache
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import Raw

from kvservice.documents.limits import DEPTH_MAX, MATCHES_MAX, PATH_BYTES_MAX, PATH_NESTING_MAX, Budget
from kvservice.documents.text import PIECE_BYTES, document_of, encode
from kvservice.documents.tree import CONTAINERS, Place, Tree, keys_of, kind_at, open_object, place_of
from kvservice.errors import RequestError

CACHED_PATHS_MAX: Final = 512
CACHED_BYTES_MAX: Final = 128
"""Together they keep the cache of parsed paths within a few megabytes."""

type Test = Callable[[Tree, Place], bool]
type Operand = Callable[[Tree, Place], list[Place]]
type Selector = list[str] | list[int] | slice | Test | None
"""Names, positions, a range of positions, a filter, or None for every child."""

_NAME: Final = r"[A-Za-z0-9_`~+#%$^/:-]+"
_INTEGER: Final = r"-?(?:0|[1-9][0-9]{0,18})"
_QUOTED: Final = r""""(?:[^"\\]|\\["\\])*"|'(?:[^'\\]|\\['\\])*'"""
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_OPENING_BRACE: Final = ord("{")


class Step(NamedTuple):
    """Selects children of a value, and after ``..`` those of everything inside it too."""

    selector: Selector
    descends: bool


class Path(NamedTuple):
    """A parsed path. That of the root has no steps."""

    steps: Sequence[Step]
    is_legacy: bool
    keys: tuple[str | int, ...] | None
    """The one name or position of each step. None if the path can have several matches."""
    is_plain: bool
    """Whether it is just a chain of names, such as ``$.a.b``."""

    @property
    def depth_max(self) -> int:
        """The most containers that can be around a match."""
        return DEPTH_MAX if any(step.descends for step in self.steps) else len(self.steps)


def is_legacy(text: bytes) -> bool:
    """Return whether the text of a path is of the legacy kind."""
    return text[:2] not in (b"$", b"$.", b"$[")


def parse_path(text: bytes) -> Path:
    """Return the path that a text spells. Raise RequestError."""
    return _parse_cached(text) if len(text) <= CACHED_BYTES_MAX else _parse(text)


def _parse(text: bytes) -> Path:
    if len(text) > PATH_BYTES_MAX:
        raise RequestError(f"a JSON path cannot be longer than {PATH_BYTES_MAX} bytes")
    try:
        spelled = text.decode()
    except UnicodeDecodeError:
        raise RequestError("invalid JSON path: the text is not UTF-8") from None
    if is_legacy(text):
        spelled = "$" if spelled == "." else "$." + spelled.removeprefix(".")
    steps = _Parser(spelled).path()
    keys = tuple(each[0] for each, descends in steps if isinstance(each, list) and len(each) == 1 and not descends)
    if len(keys) < len(steps):
        return Path(steps, is_legacy(text), None, is_plain=False)
    return Path(steps, is_legacy(text), keys, is_plain=all(type(key) is str for key in keys))


_parse_cached: Final = lru_cache(CACHED_PATHS_MAX)(_parse)


def find(tree: Tree, steps: Sequence[Step], start: Place | None = None) -> list[Place]:
    """Return the matches of steps from ``start``, or from the root. Raise RequestError at a limit."""
    places = [start or tree.root]
    for selector, descends in steps:
        parents, places = places, []
        for parent in parents:
            for node in tree.containers(parent) if descends else (tree.open(parent),):
                found = [(node, key) for key in islice(_selected(tree, node, selector), MATCHES_MAX + 1)]
                tree.budget.visit(len(selector if isinstance(selector, list) else found))
                places += found
                if len(places) > MATCHES_MAX:
                    raise RequestError(f"a JSON path cannot match more than {MATCHES_MAX} values")
        if not places:
            break
    return places


def _selected(tree: Tree, node: Any, selector: Selector) -> Iterable[str | int]:
    if selector is None:
        return keys_of(node)
    if callable(selector):
        return (key for key in keys_of(node) if selector(tree, (node, key)))
    size = len(node) if type(node) is list else 0
    if isinstance(selector, slice):
        return range(size)[selector]
    if type(node) is dict:
        return [name for name in selector if name in node]
    return [at % size for at in selector if type(at) is int and -size <= at < size]


def texts_at(text: bytes, paths: Sequence[Path], budget: Budget | None = None) -> list[list[bytes]]:
    """Return the compact text of each path's matches in a document. Raise RequestError at a limit. Hot path."""
    tree = Tree(text, budget or Budget())
    is_short = len(text) <= PIECE_BYTES
    texts: list[list[bytes]] = []
    for steps, _is_legacy, names, is_plain in paths:
        if not (is_plain and is_short):
            texts.append([tree.text(place) for place in find(tree, steps)])
            continue
        # Several times faster than ``find``, and too little work to need counting.
        parent, key = tree.root
        for name in names or ():
            node = parent[key]
            if type(node) is Raw and memoryview(node)[0] == _OPENING_BRACE:
                node = parent[key] = open_object(node)
            if type(node) is not dict or name not in node:
                texts.append([])
                break
            parent, key = node, name
        else:
            texts.append([encode(parent[key])])
    return texts


def _compare(tree: Tree, lefts: list[Place], sign: str, rights: list[Place]) -> bool:
    """Return whether any pair of values satisfies a comparison; for ``!=``, whether no pair is equal."""
    tree.budget.visit()
    pairs = ((left, right) for left in lefts for right in rights)
    if sign in _ORDERS:
        return any(_are_ordered(tree, left, sign, right) for left, right in pairs)
    return any(tree.are_equal(left, right) for left, right in pairs) == (sign == "==")


def _are_ordered(tree: Tree, left: Place, sign: str, right: Place) -> bool:
    tree.budget.visit()
    kind = kind_at(left)
    if kind != kind_at(right) or kind in CONTAINERS:
        return False
    return "=" in sign if kind == "null" else bool(_ORDERS[sign](tree.scalar(left), tree.scalar(right)))


def _exists(tree: Tree, places: list[Place]) -> bool:
    tree.budget.visit()
    return bool(places)


def _unquoted(quoted: str) -> str:
    return re.sub(r"\\(.)", r"\1", quoted[1:-1])


@cache
def _token(pattern: str) -> re.Pattern[str]:
    return re.compile(f"({pattern}) *")


class _Parser:
    """Reads a path that begins with ``$``, by recursive descent."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 1
        self._nesting = 0

    def path(self) -> list[Step]:
        steps = self._steps()
        if self._at < len(self._text):
            raise self._error()
        return steps

    def _take(self, pattern: str) -> str:
        """Consume and return the next token if it matches; otherwise return an empty string."""
        found = _token(pattern).match(self._text, self._at)
        if found is None:
            return ""
        self._at = found.end()
        return found[1]

    def _need(self, pattern: str) -> str:
        if token := self._take(pattern):
            return token
        raise self._error()

    def _error(self) -> RequestError:
        if self._take("=~"):
            return RequestError("regular expressions (=~) are not supported in JSON paths")
        if self._take(r"[a-z_]*\(|[-+*/%] "):
            return RequestError("invalid JSON path: functions and arithmetic are not supported")
        return RequestError(f"invalid JSON path: syntax error at position {self._at}")

    def _list[Part](self, part: Callable[[], Part], separator: str) -> list[Part]:
        parts = [part()]
        while self._take(separator):
            parts.append(part())
        return parts

    def _steps(self) -> list[Step]:
        steps: list[Step] = []
        while True:
            dots = self._take(r"\.\.?")
            if self._take(r"\["):
                selector = self._in_brackets()
                self._need(r"\]")
            elif dots:
                selector = None if self._take(r"\*") else [self._need(_NAME)]
            else:
                return steps
            steps.append(Step(selector, descends=dots == ".."))

    def _in_brackets(self) -> Selector:
        if self._take(r"\*"):
            return None
        if self._take(r"\?"):
            return self._filter()
        if bounds := self._take(rf"(?:{_INTEGER} *)?: *(?:{_INTEGER} *)?(?:: *(?:[1-9][0-9]{{0,18}})?)?"):
            return slice(*[int(bound) if bound.strip() else None for bound in bounds.split(":")])
        if positions := self._take(rf"{_INTEGER}(?: *, *{_INTEGER})*"):
            return [int(position) for position in positions.split(",")]
        return [_unquoted(name) for name in self._list(lambda: self._need(_QUOTED), ",")]

    def _filter(self) -> Test:
        self._nesting += 1
        if self._nesting > PATH_NESTING_MAX:
            raise RequestError(f"a JSON path cannot nest more than {PATH_NESTING_MAX} filters and parentheses")
        groups = self._list(lambda: self._list(self._test, "&&"), r"\|\|")
        self._nesting -= 1
        if len(groups) == len(groups[0]) == 1:
            return groups[0][0]
        return lambda tree, place: any(all(test(tree, place) for test in group) for group in groups)

    def _test(self) -> Test:
        if self._take(r"\("):
            test = self._filter()
            self._need(r"\)")
            return test
        left, sign = self._operand(), self._take("[=!<>]=|[<>]")
        if not sign:
            return lambda tree, place: _exists(tree, left(tree, place))
        right = self._operand()
        return lambda tree, place: _compare(tree, left(tree, place), sign, right(tree, place))

    def _operand(self) -> Operand:
        if start := self._take("[@$]"):
            steps = self._steps()
            return lambda tree, place: find(tree, steps, place if start == "@" else None)
        if quoted := self._take(_QUOTED):
            text = encode(_unquoted(quoted))
        else:
            text = document_of(self._need(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?|true|false|null").encode()).text
        literal = [place_of(text)]
        return lambda _tree, _place: literal
