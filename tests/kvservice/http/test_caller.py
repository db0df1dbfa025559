"""What a connection to the admin port does with pipelined, unusual and malformed requests."""

import asyncio
import json
import re

import pytest
from prometheus_client import CollectorRegistry
from starlette.requests import Request
from starlette.responses import JSONResponse

from kvservice.http.admin import AdminPlane
from kvservice.http.caller import HEAD_BYTES_MAX, HEADERS_MAX, PIECE_BYTES
from kvservice.settings.values import HostPort

TOO_LONG = HEAD_BYTES_MAX + PIECE_BYTES
GET = b"GET /%b HTTP/1.1\r\nHost: localhost\r\n\r\n"
LAST = b"GET /last HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
CHUNKED = b"POST /a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"


class Echo:
    """Answers with what it has received. /wait never answers."""

    def __init__(self):
        self.paths = []
        self.waiting = asyncio.Queue()

    async def __call__(self, scope, receive, send):
        request = Request(scope, receive)
        body = await request.body()
        self.paths.append(scope["path"])
        if scope["path"] == "/wait":
            self.waiting.put_nowait(asyncio.current_task())
            await asyncio.Event().wait()
        await JSONResponse([scope["path"], body.decode(), sorted(request.headers)])(scope, receive, send)


@pytest.fixture
def echo():
    return Echo()


@pytest.fixture
async def plane(echo):
    plane = AdminPlane(HostPort("127.0.0.1", 0), CollectorRegistry(), None, echo)
    await plane.start()
    yield plane
    await plane.stop()


async def responses(plane, sent):
    """Return the body of each successful response and the status of each other one, until the node closes."""
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(sent)
    received = await asyncio.wait_for(reader.read(), 60)
    writer.close()
    found = re.findall(rb"HTTP/1.1 (\d+) .*?\r\n\r\n(.*?)(?=HTTP/1.1|$)", received, re.DOTALL)
    return [json.loads(body) if status == b"200" else int(status) for status, body in found]


async def test_pipelined_requests_are_answered_in_order(plane):
    answered = await responses(plane, b"".join(GET % (b"%d" % number) for number in range(500)) + LAST)
    assert [path for path, _, _ in answered] == [*(f"/{number}" for number in range(500)), "/last"]


async def test_few_requests_are_parsed_behind_one_that_waits(plane, echo):
    _, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(GET % b"wait" + GET % b"a" * 5000)
    await echo.waiting.get()
    [caller] = plane._server.server_state.connections
    assert 0 < len(caller.pipeline) < 50
    writer.transport.abort()
    caller.evict()


async def test_request_is_cancelled_when_its_client_leaves_and_the_next_never_runs(plane, echo, caplog):
    _, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(GET % b"wait" + GET % b"next")
    task = await echo.waiting.get()
    writer.close()
    await asyncio.wait_for(task, 60)
    assert echo.paths == ["/wait"]
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []


@pytest.mark.parametrize(
    "framed", [b"Content-Length: 2\r\n\r\nhi", b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n"]
)
async def test_request_that_asks_for_http2_keeps_its_body(plane, framed):
    head = b"POST /a HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
    assert [each[:2] for each in await responses(plane, head + framed + LAST)] == [["/a", "hi"], ["/last", ""]]


async def test_client_that_waits_for_100_continue_gets_it(plane):
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(
        b"POST /a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\nConnection: close\r\n\r\n"
    )
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(b"hi")
    assert b'["/a","hi"' in await reader.read()
    writer.close()


async def test_request_without_a_host_is_told_so(plane):
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(b"GET /a HTTP/1.1\r\n\r\n")
    assert re.fullmatch(rb"HTTP/1.1 400 .*Invalid Host header\n", await reader.read(), re.DOTALL)
    writer.close()


@pytest.mark.parametrize("url", [b"http://a", b"http://a?b"])
async def test_request_for_a_url_without_a_path_is_told_so(plane, url):
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % url)
    assert re.fullmatch(rb"HTTP/1.1 400 .*the URL has no path\n", await reader.read(), re.DOTALL)
    writer.close()


async def test_head_gets_a_response_without_a_body(plane):
    reader, writer = await asyncio.open_connection(*plane.address[:2])
    writer.write(b"HEAD /a HTTP/1.1\r\nHost: a\r\n\r\n")
    assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
    writer.close()


async def test_trailers_are_no_headers(plane):
    first, _ = await responses(plane, CHUNKED + b"2\r\nhi\r\n0\r\nAuthorization: late\r\n\r\n" + LAST)
    assert first == ["/a", "hi", ["host", "transfer-encoding"]]


REFUSED = {
    "no HTTP": (b"hello\r\n\r\n", 400),
    "line without a carriage return": (b"GET /a HTTP/1.1\nHost: localhost\n\n", 400),
    "CONNECT": (b"CONNECT localhost:1 HTTP/1.1\r\nHost: localhost\r\n\r\n", 400),
    "chunk line without a carriage return": (CHUNKED + b"2\nhi\r\n0\r\n\r\n", 400),
    "two lengths": (b"POST /a HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nhi", 400),
    "many headers": (b"GET /a HTTP/1.1\r\n" + b"a:b\r\n" * (HEADERS_MAX + 1) + b"\r\n", 431),
    "many unfinished headers": (b"GET /a HTTP/1.1\r\n" + b"a:b\r\n" * (HEADERS_MAX + 2), 431),
    "long URL": (b"GET /" + b"a" * TOO_LONG, 431),
    "long header": (b"GET /a HTTP/1.1\r\na:" + b"b" * TOO_LONG, 431),
    "long trailer": (CHUNKED + b"0\r\na:" + b"b" * TOO_LONG, 431),
}


@pytest.mark.parametrize(("sent", "status"), REFUSED.values(), ids=REFUSED)
async def test_malformed_or_overlong_request_is_refused(plane, echo, sent, status):
    assert await responses(plane, sent) == [status]
    assert echo.paths == []


@pytest.mark.parametrize("sent", [sent for sent, _ in REFUSED.values()], ids=REFUSED)
async def test_request_before_a_refused_one_gets_its_own_response(plane, echo, sent):
    first, *_ = await responses(plane, GET % b"first" + sent)
    assert (first[0], echo.paths) == ("/first", ["/first"])
