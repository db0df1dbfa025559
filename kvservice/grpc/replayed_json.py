"""Finds the JSON writes of an import that succeed here, but may have had another effect in Redis.

Redis takes a position before the start of an array for the first one, deletes a position as often as a path names it,
and finds all paths of a JSON.MSET before it writes. Redan does none of that, so the import lists such keys.

Guarantees: this only inspects commands and replies, and decides nothing about a log entry.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Final

from kvservice.documents.paths import Path, parse_path
from kvservice.errors import RequestError
from kvservice.protocol.reply import ByProtocol, Reply
from kvservice.protocol.table import Args

BEFORE_START: Final = "the document may differ: Redis takes a position before the start of an array for the first"
REPEATED: Final = "the document may differ: Redis deletes a position again if the path repeats it"
DEPENDENT: Final = "the document may differ: Redis finds all paths before it writes, and Redan applies them in order"

_FROM_END: Final = re.compile(rb"[\[,] *-(?:[2-9]|[1-9][0-9]+) *[\],]")
"""A position of -2 or less. -1 is before the start only in an empty array, where Redis finds nothing either."""
_NO_MATCH: Final[tuple[Reply, ...]] = (None, 0, [], b"[]")

Keys = tuple[str | int, ...]


def may_differ(args: Args) -> bool:
    """Return whether ``differences`` would find anything for some reply to a command."""
    return bool(differences(args, None))


def differences(args: Args, reply: Reply) -> dict[bytes, str]:
    """Return the keys that a successful command may have changed otherwise than in Redis, each with the reason."""
    name = args[0].upper()
    if not name.startswith(b"JSON.") or len(args) < 3:
        return {}
    key, path_text = args[1:3]
    try:
        if name == b"JSON.MSET":
            return _of_mset(args)
        if name in (b"JSON.DEL", b"JSON.FORGET") and _may_repeat(parse_path(path_text)):
            return {key: REPEATED}
        if isinstance(reply, ByProtocol):
            reply = reply.resp2
        if _may_precede_start(path_text, has_matched=reply not in _NO_MATCH):
            return {key: BEFORE_START}
    except RequestError:
        # The command fails at this path too, unless its key is missing.
        pass
    return {}


def _may_precede_start(path_text: bytes, *, has_matched: bool) -> bool:
    if not _FROM_END.search(path_text):
        return False
    # If a path has found the only match that it can have, all its positions were within their arrays.
    return not has_matched or parse_path(path_text).keys is None


def _may_repeat(path: Path) -> bool:
    """Return whether a path can match the same element of an array twice."""
    for selector, _descends in path.steps:
        if isinstance(selector, list):
            directions = {_is_from_end(key) for key in selector}
            if len(set(selector)) < len(selector) or len(directions) > 1:
                return True
    return len([step for step in path.steps if step.descends]) > 1


def _of_mset(args: Args) -> dict[bytes, str]:
    found: dict[bytes, str] = {}
    written: defaultdict[bytes, set[Keys]] = defaultdict(set)
    for key, path_text in zip(args[1::3], args[2::3], strict=False):
        path = parse_path(path_text)
        if not path.steps:
            # Both replace the whole document, whatever the earlier parts did.
            found.pop(key, None)
        elif _may_precede_start(path_text, has_matched=True):
            found[key] = BEFORE_START
        elif _may_depend_on(path, written[key]):
            found[key] = DEPENDENT
        written[key].add(_fixed_start(path))
    return found


def _may_depend_on(path: Path, written: set[Keys]) -> bool:
    """Return whether writes at or below some places can change what a path matches."""
    start = _fixed_start(path)
    if len(start) < len(path.steps):
        return bool(written)
    return any(start[:length] in written for length in range(len(start) + 1))


def _fixed_start(path: Path) -> Keys:
    """Return the names and positions with which a path begins, as far as they mean one place in every document."""
    keys: list[str | int] = []
    for selector, descends in path.steps:
        if descends or not isinstance(selector, list) or len(selector) > 1 or _is_from_end(selector[0]):
            break
        keys.append(selector[0])
    return tuple(keys)


def _is_from_end(key: str | int) -> bool:
    return isinstance(key, int) and key < 0
