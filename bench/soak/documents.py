"""The indexed documents of a soak, and the checks of their queries.

Each change gives a document a tag, a number and a word that were never used before, so an index that keeps old terms
grows. An error reply raises RuntimeError, because a failover or a restart can cause it.
"""

from __future__ import annotations

import json
from typing import Any, Final

from bench.lib.resp_client import RespClient, encode

DOCUMENTS: Final = 10_000
ORDERS_PER_CUSTOMER: Final = 10
LOADING_TRIES_MAX: Final = 15
"""Each try waits for some seconds in the node while that builds its index."""
CREATE: Final = (
    b"FT.CREATE orders ON JSON PREFIX 1 order: SCHEMA $.customer AS customer TAG "
    b"$.code AS code TAG $.version AS version NUMERIC $.note AS note TEXT"
)


class WrongResultError(Exception):
    """A query has succeeded, but its result contradicts the acknowledged writes."""


def fill(client: RespClient) -> None:
    """Create the index and the documents."""
    _call(client, *CREATE.split())
    client.run_many(DOCUMENTS, lambda number: encode(b"JSON.SET", _key(number), b"$", _document(number)))


def change_and_query(client: RespClient, step: int, _elements: int) -> None:
    """Change a document, and check that queries find it by its new values and no longer by its old ones."""
    number, version = step % DOCUMENTS, DOCUMENTS + step
    key, old_version = _key(number), _stored_version(client, number)
    _call(client, b"JSON.MERGE" if step % 2 else b"JSON.SET", key, b"$", _document(version))
    _expect(client, b" ".join(_conditions(version)), [key])
    _expect(client, b" | ".join(_conditions(old_version)), [])
    customer = number // ORDERS_PER_CUSTOMER
    orders = range(customer * ORDERS_PER_CUSTOMER, (customer + 1) * ORDERS_PER_CUSTOMER)
    _expect(client, b"@customer:{c%d}" % customer, list(map(_key, orders)))


def check_all(client: RespClient) -> None:
    """Check that a node's index finds every document by its stored values. Nothing may write meanwhile."""
    for number in range(DOCUMENTS):
        _expect(client, b" ".join(_conditions(_stored_version(client, number))), [_key(number)])


def _key(number: int) -> bytes:
    return b"order:%06d" % number


def _document(version: int) -> bytes:
    customer = version % DOCUMENTS // ORDERS_PER_CUSTOMER
    fields = {"customer": f"c{customer}", "code": f"v{version}", "version": version, "note": f"parts w{version}"}
    return json.dumps(fields).encode()


def _conditions(version: int) -> list[bytes]:
    return [b"(@code:{v%d})" % version, b"(@version:[%d %d])" % (version, version), b"(@note:w%d)" % version]


def _stored_version(client: RespClient, number: int) -> int:
    if (text := _call(client, b"JSON.GET", _key(number))) is None:
        raise WrongResultError(f"the document {_key(number).decode()} is lost")
    return int(json.loads(text)["version"])


def _expect(client: RespClient, query: bytes, keys: list[bytes]) -> None:
    found = _call(client, b"FT.SEARCH", b"orders", query, b"NOCONTENT", b"DIALECT", b"2")
    if found != [len(keys), *keys]:
        raise WrongResultError(f"the query {query.decode()} gave {found}, and should have found {keys}")


def _call(client: RespClient, *words: bytes) -> Any:
    for _ in range(LOADING_TRIES_MAX):
        if not isinstance(reply := client.call(*words), Exception):
            return reply
        if not str(reply).startswith("LOADING"):
            break
    raise RuntimeError(str(reply))
