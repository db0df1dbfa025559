"""Turns a reply of FT.INFO back into the arguments of FT.CREATE.

Guarantees: an option that is unknown here is passed on, so FT.CREATE refuses it by name.
Leaves to the caller: what FT.INFO does not show, which is aliases, synonyms, PHONETIC and TEMPORARY.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, Final

from kvservice.errors import RequestError

OPTIONS: Final = {
    b"key_type": b"ON", b"default_language": b"LANGUAGE", b"default_score": b"SCORE", b"data_type": b"TYPE",
}  # fmt: skip
"""The names that differ in more than their case."""
DEFAULTS: Final = {b"language_field": b"__language", b"score_field": b"__score", b"payload_field": b"__payload"}
"""Older versions show these for every index."""
LAST_FLAGS: Final = (b"SORTABLE", b"UNF", b"NOINDEX")
"""FT.CREATE takes these after a field's other options, but FT.INFO has them in between."""
UNREADABLE: Final = "FT.INFO does not show its whole definition in a known form; create it with FT.CREATE"


def creation_words(info: Any) -> list[bytes]:
    """Return what follows the name in the FT.CREATE of an index, given its FT.INFO. Raise RequestError."""
    try:
        parts = _paired(_flattened(info))
        words = []
        for name, value in _paired(parts[b"index_definition"]).items():
            if name == b"prefixes":
                words += _counted(b"PREFIX", value)
            elif name != b"indexes_all" and value != DEFAULTS.get(name):  # INDEXALL only speeds up the query *
                words += _option(name, value)
        words += parts.get(b"index_options", [])
        if b"stopwords_list" in parts:
            words += _counted(b"STOPWORDS", parts[b"stopwords_list"])
        words += [b"SCHEMA", *chain.from_iterable(map(_field_words, parts[b"attributes"]))]
    except AttributeError, KeyError, TypeError, ValueError:
        raise RequestError(UNREADABLE) from None
    if not all(isinstance(word, bytes) for word in words):
        raise RequestError(UNREADABLE)
    return words


def _field_words(attribute: list[bytes]) -> list[bytes]:
    head, rest = _paired(attribute[:6]), sorted(attribute[6:], key=lambda word: word in LAST_FLAGS)
    words = [head[b"identifier"], b"AS", head[b"attribute"], head[b"type"]]
    if head[b"type"] == b"VECTOR":
        flags = [word for word in rest if word in (b"INDEXMISSING", *LAST_FLAGS)]
        parameters = _paired([word for word in rest if word not in flags])
        algorithm = parameters.pop(b"algorithm")
        return words + _counted(algorithm, [word for pair in parameters.items() for word in _option(*pair)]) + flags
    if rest[:2] == [b"SEPARATOR", b""]:
        del rest[:2]  # the default for documents, which FT.CREATE cannot spell
    return words + rest


def _option(name: bytes, value: bytes) -> list[bytes]:
    return [OPTIONS.get(name, name.upper()), value]


def _counted(name: bytes, words: list[bytes]) -> list[bytes]:
    return [name, b"%d" % len(words), *words]


def _paired(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _flattened(reply: Any) -> Any:
    """Return a reply as nested lists of bytes. A source answers in the shape of RESP2, and gRPC in that of RESP3."""
    if isinstance(reply, dict):
        pairs = (value if name in ("flags", b"flags") else (name, value) for name, value in reply.items())
        reply = [*chain.from_iterable(pairs)]
    if isinstance(reply, list):
        return [*map(_flattened, reply)]
    return reply if isinstance(reply, bytes) else str(reply).encode()
