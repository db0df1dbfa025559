"""Paging for the HashScan and SetScan calls.

Guarantees: the same as grpc/scan. A page token is also bound to the key.
Leaves to the caller: sending the pages.
"""

from __future__ import annotations

from typing import Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import check_database, check_key, check_value, list_of
from kvservice.grpc.scan import PAGE_BYTES, cursor_in, page_size_of, token_at
from kvservice.grpc.session import Steps
from kvservice.grpc.steps import Caller
from redan.kv.v1 import kv_pb2

FEWER: Final = 8
"""A page that is too large is read again with its COUNT divided by this."""


def read_members(
    backend: Backend, caller: Caller, command: bytes, request: kv_pb2.HashScanRequest | kv_pb2.SetScanRequest
) -> Steps[tuple[list[bytes], str]]:
    """Return the strings on the requested page, and the next page token. Raise InvalidField."""
    key = check_key(request.key, "key", backend.config)
    match = check_value(request.match, "match", backend.config)
    database = check_database(request.database, backend.machine)
    asked = b"%b:%d:%d:%b%b" % (command, database, len(key), key, match)
    cursor = cursor_in(backend, request.page_token, asked)
    count = page_size_of(request.page_size)
    while True:
        args = [command, key, b"%d" % cursor, b"COUNT", b"%d" % count]
        if match:
            args += [b"MATCH", match]
        following, texts = list_of((yield caller.read(request, args)))
        if count == 1 or sum(map(len, texts)) <= PAGE_BYTES:
            return texts, token_at(backend, asked, int(following))
        count = max(1, count // FEWER)
