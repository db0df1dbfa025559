"""Streams responses that are too large to write at once.

Guarantees: the body is sent in slices as fast as the client reads, yielding to the event loop between slices. The JSON
    of a large reply, which can be six times its size, is never in memory as a whole. Unsent data counts against the
    node's budget (node/reply_memory). If the response is evicted or cannot be encoded, the connection is closed.
Leaves to the caller: the size limit of a single reply (http/api/commands).
"""

from __future__ import annotations

from asyncio import sleep
from base64 import b64encode
from codecs import iterdecode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final, cast

import msgspec
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from kvservice.http.api.values import reply_to_json, to_json
from kvservice.http.caller import ABORT
from kvservice.node.reply_memory import ReplyMemory
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import ByProtocol, MapReply, PairsReply, Reply
from kvservice.protocol.reply_size import SLICE_BYTES, memory_of, slices_of

TEXT_SLICE_BYTES: Final = SLICE_BYTES // 3 * 3
"""A multiple of 3, so that the base64 encodings of the slices can be concatenated."""

log = Log("admin")


@dataclass
class LargeReply:
    """A placeholder in one field of a result, for a reply that is encoded while it is sent."""

    reply: Reply


def string_field(value: bytes) -> Any:
    """Return a string for a field of a result. A large one is converted while it is sent."""
    return LargeReply(value) if len(value) > SLICE_BYTES else to_json(value)


def json_response(body: msgspec.Struct, status: int, memory: ReplyMemory, address: str) -> Response:
    """Return the response that has a result or a failure as its body."""
    for name in body.__struct_fields__:
        if isinstance(large := getattr(body, name), LargeReply):
            others = msgspec.json.encode(msgspec.structs.replace(body, **{name: msgspec.UNSET}))[1:-1]
            head = b'{%b"%b":' % (others and others + b",", name.encode())
            return SlicedResponse(_result(head, large.reply), memory_of(large.reply), status, memory, address)
    encoded = msgspec.json.encode(body)
    if len(encoded) < SLICE_BYTES:
        return Response(encoded + b"\n", status, media_type="application/json")
    response = SlicedResponse(chain(_cut(encoded), [b"\n"]), len(encoded), status, memory, address)
    response.headers["content-length"] = str(len(encoded) + 1)
    return response


class SlicedResponse(Response):
    """A response whose body is generated while it is sent."""

    media_type = "application/json"

    def __init__(
        self, slices: Iterator[bytes], memory_bytes: int, status: int, memory: ReplyMemory, address: str
    ) -> None:
        self.status_code = status
        self.init_headers()
        self.address = address
        self._slices = slices
        self._memory_bytes = memory_bytes
        self._memory = memory
        self.taken_bytes = 0
        self._abort: Callable[[], None] = lambda: None
        self._is_aborted = False

    def evict(self) -> None:
        """Close the connection. The status has already been sent, so an error response is no longer possible."""
        self._slices = iter(())
        self._is_aborted = True
        self._abort()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response. The task is cancelled if the client disconnects (http/caller)."""
        self._abort = scope["state"][ABORT]
        try:
            self._memory.hold(self, self._memory_bytes)
            await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
            while (encoded := next(self._slices, None)) is not None:
                await send({"type": "http.response.body", "body": encoded, "more_body": True})
                self.taken_bytes += len(encoded)
                await sleep(0)
        except Exception as error:
            log.error(Event.REPLY_FAILED, address=self.address, error=repr(error), exc_info=error)
            self.evict()
        finally:
            self._memory.hold(self, 0)
        if self._is_aborted:
            await _disconnect(receive)
        else:
            await send({"type": "http.response.body"})


async def _disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


def _result(head: bytes, reply: Reply) -> Iterator[bytes]:
    yield head
    yield from _sliced(reply)
    yield b"}\n"


def _sliced(reply: Reply) -> Iterator[bytes]:
    """Yield the JSON of ``reply_to_json(reply)``."""
    if isinstance(reply, bytes):
        yield from _sliced_text(reply)
    elif isinstance(reply, ByProtocol):
        yield from _sliced(reply.resp3)
    elif isinstance(reply, dict):
        yield from _sliced(cast("Reply", [*map(list, reply.items())]))
    elif isinstance(reply, (MapReply, PairsReply)):
        yield from _sliced(reply.pairs())
    elif isinstance(reply, list) and reply:
        before = b"["
        for some, fits in slices_of(reply):
            if fits:
                yield before + msgspec.json.encode(reply_to_json(some))[1:-1]
            else:
                yield before
                yield from _sliced(some[0])
            before = b","
        yield b"]"
    else:
        yield msgspec.json.encode(reply_to_json(reply))


def _sliced_text(text: bytes) -> Iterator[bytes]:
    try:
        for _ in iterdecode(_cut(text), "utf-8"):
            pass
    except UnicodeDecodeError:
        yield b'{"base64":"'
        yield from map(b64encode, _cut(text))
        yield b'"}'
    else:
        yield b'"'
        for part in iterdecode(_cut(text), "utf-8"):
            yield msgspec.json.encode(part)[1:-1]
        yield b'"'


def _cut(text: bytes) -> Iterator[bytes]:
    for at in range(0, len(text), TEXT_SLICE_BYTES):
        yield text[at : at + TEXT_SLICE_BYTES]
