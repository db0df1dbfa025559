"""Reads the fields that FT.SEARCH returns or sorts by from the keys themselves, and builds its reply."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from msgspec import json

from kvservice.commands.search.options import Options
from kvservice.commands.search.query_parser import Query
from kvservice.documents.paths import parse_path
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.protocol.reply import ByProtocol, Reply, Status
from kvservice.search.arguments import number_in
from kvservice.search.definitions import NUMERIC
from kvservice.search.rows import Schema, live_field, matches_in
from kvservice.search.work import Work
from kvservice.structures import Document

RESULT_BYTES: Final = 700
FIELD_BYTES: Final = 150
"""These two are the memory of the objects of a reply, in both its forms."""
OBJECT_BYTES_MAX: Final = 100 << 20
"""Freeing more of these objects would block the node. This is about 100,000 results."""
PATHS_BYTES_MAX: Final = 64 * 1024
"""Of all returned fields together. A parsed path takes up to 300 times its length."""
_LITERALS: Final = {b"true": b"1", b"false": b"0", b"null": None}
_ID, _ATTRIBUTES, _VALUES = Status(b"id"), Status(b"extra_attributes"), Status(b"values")


def too_many_results() -> RequestError:
    """Return the error of a query whose results do not fit into the memory for one reply."""
    return RequestError("the results of this query are too large; ask for fewer with LIMIT or RETURN")


class Fields:
    """Reads some fields, given by their names in the schema or by their paths, from one key after another."""

    def __init__(self, db: Database, schema: Schema, names: dict[bytes, bytes], work: Work, *, as_arrays: bool) -> None:
        self._db, self._work, self._as_arrays = db, work, as_arrays
        self._sources: dict[bytes, Any] = {}
        self._numeric = set()
        paths_bytes = 0
        for label, name in names.items():
            if field := schema.fields.get(schema.columns.get(name, 0)):
                self._numeric.update([label] * (field.kind == NUMERIC))
            path = field.path if field else name
            if (paths_bytes := paths_bytes + len(path)) > PATHS_BYTES_MAX:
                raise RequestError(f"the fields and paths of RETURN may have at most {PATHS_BYTES_MAX} bytes in all")
            work.spend(1 + len(path))
            if not schema.definition.is_on_json:
                self._sources[label] = path
            elif field or path.startswith(b"$"):
                self._sources[label] = parse_path(path)

    def of(self, key: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each field that the key has, with its text."""
        value: Any = self._db.peek(key)
        if type(value) is Document:
            for label, texts in zip(
                self._sources, matches_in(value, [*self._sources.values()], self._work), strict=True
            ):
                if texts:
                    yield label, b"[%b]" % b",".join(texts) if self._as_arrays else _plain(texts[0])
            return
        self._work.spend(len(self._sources))
        for label, name in self._sources.items():
            if (text := live_field(value, name, self._db.is_expired)) is not None:
                is_float = label in self._numeric and not text.removeprefix(b"-").isdigit()
                yield label, repr(number_in(text)).encode().removesuffix(b".0") if is_float else text


def _plain(text: bytes) -> bytes | None:
    if text.startswith(b'"'):
        return json.decode(text, type=str).encode()
    return text if text.startswith((b"{", b"[")) else _LITERALS.get(text, text.removesuffix(b".0"))


def _whole_hash(db: Database, key: bytes) -> Iterator[tuple[bytes, bytes]]:
    value: Any = db.peek(key)
    for first in range(0, len(value), 100):
        for name, text, *deadline in value.items(first, 100):
            if not (any(deadline) and db.is_expired(deadline[0])):
                yield name, text


def reply_of(
    db: Database,
    schema: Schema,
    query: Query,
    options: Options,
    total: int,
    keys: Iterator[bytes],
    work: Work,
    bytes_max: int,
) -> Reply:
    """Return the reply for a page of keys, out of ``total`` matches."""
    is_on_json, sort_by = schema.definition.is_on_json, options.sort_by
    names = options.returned or {name: name for name in (*query.distances, sort_by, b"$" * is_on_json) if name}
    # As in Redis, the distances come first, and then the field of SORTBY.
    distances = {label: query.distances[name] for label, name in names.items() if name in query.distances}
    others = {label: names[label] for label in sorted(names, key=lambda it: it != sort_by) if label not in distances}
    fields = Fields(db, schema, others, work, as_arrays=options.dialect >= 3)

    def content_of(key: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        for label, target in distances.items():
            if (distance := target.distance(key, work)) is not None:
                yield label, b"%.12g" % distance
        yield from fields.of(key)
        if not (options.returned or is_on_json):
            yield from _whole_hash(db, key)

    flat: list[Reply] = [total]
    results: list[Reply] = []
    object_bytes = text_bytes = 0

    def count(of_objects: int, of_texts: int) -> None:
        nonlocal object_bytes, text_bytes
        object_bytes, text_bytes = object_bytes + of_objects, text_bytes + of_texts
        work.spend(2 + (of_texts >> 12))
        if object_bytes > OBJECT_BYTES_MAX or object_bytes + text_bytes > bytes_max:
            raise too_many_results()

    for key in keys:
        count(RESULT_BYTES, len(key))
        if not options.has_content:
            flat.append(key)
            results.append({_ID: key, _VALUES: []})
            continue
        content: dict[Any, Reply] = {}
        for label, text in content_of(key):
            count(FIELD_BYTES, len(label) + len(text or b""))
            content[label] = text
        flat += key, content
        results.append({_ID: key, _ATTRIBUTES: content, _VALUES: []})
    as_map: dict[str, Reply] = {
        "attributes": [],
        "format": Status(b"STRING"),
        "results": results,
        "total_results": total,
        "warning": [],
    }
    return ByProtocol(flat, {Status(name.encode()): value for name, value in as_map.items()})
