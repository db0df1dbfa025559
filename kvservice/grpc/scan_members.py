"""Pages of the fields of a hash or the members of a set.

Guarantees: as kvservice.grpc.scan; a token names the key too.
Leaves to the caller: sending.
"""

from __future__ import annotations

from typing import Final

from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import check_database, check_key, check_value, list_of
from kvservice.grpc.edge import Edge
from kvservice.grpc.scan import PAGE_BYTES, cursor_in, page_size_of, token_at
from redan.kv.v1 import kv_pb2

FEWER: Final = 8
"""A page that became too long is read again with so many times fewer elements."""


async def read_members(
    edge: Edge, context: CallContext, command: bytes, request: kv_pb2.HashScanRequest | kv_pb2.SetScanRequest
) -> tuple[list[bytes], str]:
    """Return the texts on the page that a request asks for, and the token of the next one. Raise InvalidField."""
    key = check_key(request.key, "key", edge.config)
    match = check_value(request.match, "match", edge.config)
    database = check_database(request.database, edge.config)
    asked = b"%b:%d:%d:%b%b" % (command, database, len(key), key, match)
    cursor = cursor_in(edge, request.page_token, asked)
    count = page_size_of(request.page_size)
    while True:
        args = [command, key, b"%d" % cursor, b"COUNT", b"%d" % count]
        if match:
            args += [b"MATCH", match]
        following, texts = list_of(await edge.read(context, request, args))
        if count == 1 or sum(map(len, texts)) <= PAGE_BYTES:
            edge.check_size(texts)
            return texts, token_at(edge, asked, int(following))
        count = max(1, count // FEWER)
