"""The compiled gRPC server is tested with the h2spec HTTP/2 conformance suite and with fuzzed input."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.grpc.front_server import FrontServer
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.http2_frames import (
    CONTINUATION,
    PREFACE,
    SETTINGS,
    Http2Client,
    call,
    frame,
    message,
    request_headers,
)
from tests.kvservice.grpc.local_node import Client, LocalNode, serving

pytestmark = pytest.mark.skipif(not HAS_HTTP2, reason="the front of gRPC is not built")

H2SPEC: Final = Path(__file__).resolve().parents[3] / "build" / "http2-tools" / "h2spec"
JUSTIFIED: Final = {
    # A request without a message has no response with one, but a status.
    "Sends a WINDOW_UPDATE frame on half-closed (remote) stream",
    "Sends a PRIORITY frame on half-closed (remote) stream",
    # Streams that are over are not remembered: that would take 230 kB for each connection. Their frames are ignored.
    "closed: Sends a DATA frame after sending RST_STREAM frame",
    "closed: Sends a HEADERS frame after sending RST_STREAM frame",
    "closed: Sends a DATA frame",
    "closed: Sends a HEADERS frame",
    # Where the answer was quicker, these are over too.
    "half closed (remote): Sends a DATA frame",
    "half closed (remote): Sends a HEADERS frame",
    'Sends a DATA frame on the stream that is not in "open" or "half-closed (local)" state',
    # libnghttp2 also ignores a stream whose id is lower than an earlier one.
    "Sends stream identifier that is numerically smaller than previous",
    # New releases of it know no priorities, which RFC 9113 gave up, and end the connection for this window.
    "Sends a PRIORITY frame with 0x0 stream identifier",
    "Sends PRIORITY frame that depend on itself",
    "Sends multiple WINDOW_UPDATE frames increasing the flow control window to above 2^31-1 on a stream",
    # They are answered before there are too many.
    "Sends HEADERS frames that causes their advertised concurrent stream limit to be exceeded",
}
"""Names of the cases of h2spec that may fail."""


@pytest.mark.tools
@pytest.mark.skipif(not H2SPEC.exists(), reason="h2spec is not there; `make http2-tools` builds it where Go is")
async def test_compiled_grpc_server_passes_h2spec_except_for_known_cases(tmp_path: Path) -> None:
    report = tmp_path / "report.xml"
    async with serving() as (running, _):
        port = str(running.api.address.port)
        options = ("--host", "127.0.0.1", "--port", port, "--path", "/redan.kv.v1.KVService/Get", "--timeout", "1")
        process = await asyncio.create_subprocess_exec(
            *(str(H2SPEC), *options, "--junit-report", str(report)), stdout=asyncio.subprocess.DEVNULL
        )
        async with asyncio.timeout(300):
            await process.wait()
    cases = ElementTree.parse(report).findall(".//testcase")
    failed = {
        case.get("classname", "")
        for case in cases
        if case.find("failure") is not None or case.find("error") is not None
    }
    assert len(cases) > 140
    assert failed - JUSTIFIED == set()


REQUESTS: Final = st.one_of(
    st.binary(max_size=40),
    st.builds(
        lambda key, value: kv_pb2.SetRequest(key=key, value=value).SerializeToString(),
        st.binary(max_size=9),
        st.binary(),
    ),
    st.builds(
        lambda key: kv_pb2.PipelineRequest(commands=[{"args": [b"GET", key]}]).SerializeToString(),
        st.binary(max_size=9),
    ),
)
METHODS: Final = st.sampled_from(["Get", "Set", "Pipeline", "Watch", "MultiGet", "Nothing"])
STREAMS: Final = st.sampled_from([0, 1, 1, 1, 3, 3, 5, 2, 2**31 - 1])
HEADERS_SENT: Final = st.lists(
    st.tuples(
        st.sampled_from(
            [b"grpc-timeout", b"grpc-encoding", b"authorization", b"content-type", b":path", b"x-bin", b"te", b"", b"A"]
        ),
        st.one_of(
            st.sampled_from([b"1m", b"1n", b"99999999H", b"gzip", b"br", b"Bearer x", b"text/html"]),
            st.binary(max_size=30),
        ),
    ),
    max_size=3,
)
"""Names and values that mean something here, and others."""


@st.composite
def frames(draw: st.DrawFn) -> bytes:
    """Generate a valid call, an almost valid call, or an arbitrary frame."""
    kind = draw(st.integers(0, 5))
    stream = draw(STREAMS)
    if kind < 2:
        return call(stream, draw(METHODS), draw(REQUESTS), *draw(HEADERS_SENT))
    if kind == 2:
        return frame(
            1, draw(st.sampled_from([0, 1, 4, 5])), stream, request_headers(draw(METHODS), *draw(HEADERS_SENT))
        )
    if kind == 3:
        text = message(draw(REQUESTS), draw(st.booleans()))
        return frame(0, draw(st.sampled_from([0, 1])), stream, text[: draw(st.integers(0, len(text)))])
    if kind == 4:
        return frame(
            draw(st.integers(0, CONTINUATION + 1)), draw(st.integers(0, 255)), stream, draw(st.binary(max_size=20))
        )
    return draw(st.binary(max_size=60))


@pytest.fixture
def running() -> Iterator[tuple[asyncio.Runner, LocalNode]]:
    """Run a node on a loop of its own, one for all examples."""
    with asyncio.Runner() as runner:

        async def start() -> LocalNode:
            node = LocalNode()
            await node.start()
            return node

        node = runner.run(start())
        yield runner, node
        runner.run(node.api.stop())


async def send_and_look(node: LocalNode, sent: bytes, cuts: list[int]) -> None:
    """Send bytes in chunks and disconnect. Check that another client is served and that nothing leaks."""
    [server] = node.api._servers
    assert isinstance(server, FrontServer)
    front = server.front
    async with Http2Client.connected(node.api.address.port, greeting=b"") as client:
        start = 0
        for end in [*sorted(cuts), len(sent)]:
            client.send(sent[start:end])
            start = max(start, end)
            await asyncio.sleep(0)
        async with node.channel() as channel:
            other = Client(channel)
            for _ in range(2):
                assert (await other.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"v"))).applied
    await until(lambda: front.connections == 0 and not server._tasks and node.api.gate.running == 0)
    assert (front.held_bytes, node.api.gate.requests.size_bytes) == (0, 0)


@pytest.mark.slow
def test_fuzzed_http2_input_does_not_affect_other_clients_or_leak_resources(
    running: tuple[asyncio.Runner, LocalNode],
) -> None:
    runner, node = running

    @settings(deadline=None)
    @given(st.booleans(), st.lists(frames(), max_size=12), st.lists(st.integers(0, 400), max_size=4))
    def look(is_greeted: bool, parts: list[bytes], cuts: list[int]) -> None:
        greeting = PREFACE + frame(SETTINGS) if is_greeted else b""
        runner.run(send_and_look(node, greeting + b"".join(parts), cuts))

    look()
