"""Decodes the query, body and Idempotency-Key of a request into the types that its route declares.

Guarantees: an invalid request is rejected with the name of the field. A body is never read beyond its limit, and is
counted before it is decoded.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from json import detect_encoding
from typing import Final
from urllib.parse import parse_qsl

import msgspec
from msgspec.inspect import IntType, ListType, Metadata, StructType, Type, UnionType, type_info
from starlette.requests import ClientDisconnect

from kvservice.dispatch.admission.entry_sizes import CARRIED_BYTES_MAX
from kvservice.documents.spelling import NOT_UTF8, problem_of
from kvservice.grpc.calls import Gate
from kvservice.grpc.decoded_memory import FIELD_BYTES
from kvservice.grpc.field_counts import count_json_values
from kvservice.grpc.status import InvalidField
from kvservice.grpc.txn import PARTS_MAX
from kvservice.http.api.errors import HttpError
from kvservice.http.api.request import Request
from kvservice.http.api.values import Binary, Strict
from kvservice.settings.config import Config
from kvservice.settings.size_limits import COMMAND_OVERHEAD_BYTES
from kvservice.state_machine.tables.request_ids import ID_BYTES_MAX

ARGUMENTS_MAX: Final = 100_000
"""Total for one request. Each argument blocks the event loop for about 1 us, which must not delay heartbeats."""
VALUES_MAX: Final = ARGUMENTS_MAX + 10 * PARTS_MAX
"""No valid body has more: besides its arguments, a transaction has conditions of a few fields each."""
IDEMPOTENCY_KEY: Final = "Idempotency-Key"
IDEMPOTENCY_KEY_FORM: Final = re.compile(f"^[ -~]{{0,{ID_BYTES_MAX}}}$")
REQUEST_AGE: Final = "Redan-Request-Age-Ms"
REQUEST_AGE_FORM: Final = re.compile("^[0-9]{1,15}$")
_ERROR_PATH: Final = re.compile(r" - at `\$([^`]+)`$")


def body_bytes_max(config: Config) -> int:
    """Return the size limit of a body, which has room for the largest value in base64."""
    return max(CARRIED_BYTES_MAX, config.value_bytes_max * 4 // 3 + COMMAND_OVERHEAD_BYTES)


def query_of(request: Request, shape: type[Strict]) -> Strict:
    """Decode the query. Latin-1 preserves each byte of a key as one character. Raises InvalidField."""
    query = request.scope["query_string"].decode("latin-1")
    pairs = parse_qsl(query, keep_blank_values=True, encoding="latin-1") if query else ()
    parameters: dict[str, str] = {}
    for name, value in pairs:
        if name in parameters:
            raise InvalidField("query", f"`{name}` is given twice")
        parameters[name] = value
    try:
        return msgspec.convert(parameters, shape, strict=False)
    except msgspec.ValidationError as error:
        raise InvalidField("query", str(error)) from None


def request_id_of(request: Request) -> str:
    """Return the Idempotency-Key, empty if there is none. Raise InvalidField."""
    request_id = request.headers.get("idempotency-key", "")
    if not IDEMPOTENCY_KEY_FORM.match(request_id):
        raise InvalidField(IDEMPOTENCY_KEY, f"must have at most {ID_BYTES_MAX} printable ASCII characters")
    return request_id


def age_ms_of(request: Request) -> int:
    """Return the time since a retry's first attempt was sent; 0 for a first attempt. Raise InvalidField."""
    if (age := request.headers.get("redan-request-age-ms")) is None:
        return 0
    if not REQUEST_AGE_FORM.fullmatch(age):
        raise InvalidField(REQUEST_AGE, "must be a whole number of milliseconds")
    return max(1, int(age))


def received(request: Request, gate: Gate, bytes_max: int) -> AbstractAsyncContextManager[bytearray]:
    """Read the body, and count it in the node's budget for pending requests. Raises HttpError, Overloaded."""
    has_body = "content-length" in request.headers or "transfer-encoding" in request.headers
    return _received(request, gate, bytes_max) if has_body else nullcontext(bytearray())


@asynccontextmanager
async def _received(request: Request, gate: Gate, bytes_max: int) -> AsyncIterator[bytearray]:
    announced_bytes = int(request.headers.get("content-length", 0))
    _check_length(announced_bytes, bytes_max)
    body, taken_bytes = bytearray(), 0
    try:
        with gate.requests.reading() as wait_for_room:
            has_more = True
            while has_more:
                message = await request.receive()
                if message["type"] != "http.request":
                    raise ClientDisconnect
                chunk, has_more = message.get("body", b""), message.get("more_body", False)
                _check_length(len(body) + len(chunk), bytes_max)
                await wait_for_room(max(announced_bytes, len(body)), len(chunk) or len(body))
                gate.requests.take(len(chunk), len(body))
                body += chunk
                taken_bytes = len(body)
            # All of the request is queued now, so it needs room for that.
            await wait_for_room(len(body), len(body))
        async with gate.requests.decoded.taken(_decoded_bytes(body)):
            yield body
    finally:
        gate.requests.give_back(taken_bytes)


def _decoded_bytes(body: bytearray) -> int:
    """Return how much a body will grow when it is decoded. Raise HttpError."""
    if (count := count_json_values(body)) > VALUES_MAX:
        raise HttpError(413, "TOO_LARGE", f"The request has {count} values; the limit is {ARGUMENTS_MAX} arguments.")
    # One character can make Python store its whole string with four bytes per character.
    is_narrow = body.isascii() and b"\\u" not in body
    # An argument exists as a JSON value and as bytes.
    return 2 * count * FIELD_BYTES + (0 if is_narrow else 3 * len(body))


def _check_length(size_bytes: int, bytes_max: int) -> None:
    if size_bytes > bytes_max:
        setting = " (value-bytes-max)" if bytes_max >= CARRIED_BYTES_MAX else ""
        raise HttpError(413, "TOO_LARGE", f"The body of this request may have at most {bytes_max} bytes{setting}.")


def body_of(body: bytearray, shape: type[Strict]) -> Strict:
    """Decode the body, and empty it to free its memory. An empty body is an empty object. Raise InvalidField."""
    if body and not (encoding := detect_encoding(body)).startswith("utf-8"):
        raise InvalidField("body", f"it is encoded in {encoding[:6].upper()}; send it as UTF-8")
    if body.startswith(BOM_UTF8):
        del body[: len(BOM_UTF8)]
    try:
        return msgspec.json.decode(body or b"{}", type=shape)
    except msgspec.ValidationError as error:
        raise InvalidField("body", _explained(str(error), shape)) from None
    except msgspec.DecodeError as error:
        if problem_of(error) == NOT_UTF8:
            raise InvalidField("body", 'it is not UTF-8; convert it, or send other bytes as {"base64": "…"}') from None
        raise InvalidField("body", str(error)) from None
    finally:
        body.clear()


def _explained(message: str, shape: type[Strict]) -> str:
    """Reword an error of msgspec about a field of bytes, which it describes as `str | object`."""
    if (at := _ERROR_PATH.search(message)) is None:
        return message
    types = list(_alternatives(type_info(shape)))
    for name in re.findall(r"\.(\w+)|\[\d+\]", at[1]):
        if name:
            fields = [field for one in types if isinstance(one, StructType) for field in one.fields]
            inner = [field.type for field in fields if field.encode_name == name]
        else:
            inner = [one.item_type for one in types if isinstance(one, ListType)]
        types = [one for declared in inner for one in _alternatives(declared)]
    if not any(isinstance(one, StructType) and one.cls is Binary for one in types):
        return message
    takes_numbers = any(isinstance(one, IntType) for one in types)
    allowed = "a string, a number" if takes_numbers else "a string"
    advice = "a document" if takes_numbers else "a number or a document"
    return f'`{at[1].removeprefix(".")}` is {allowed} or {{"base64": "…"}}; send {advice} as a string'


def _alternatives(declared: Type) -> Iterator[Type]:
    """Yield the members of a union, or else the type itself, without annotations."""
    if isinstance(declared, Metadata):
        yield from _alternatives(declared.type)
    elif isinstance(declared, UnionType):
        for member in declared.types:
            yield from _alternatives(member)
    else:
        yield declared
