"""Runs tests of node-to-node communication on the compiled transport and on grpc.aio."""

from __future__ import annotations

from typing import Final

import pytest

from tests.harness.peer_nodes import QUICK, PeerNode

NEEDS_COMPILED: Final = pytest.mark.skipif(not QUICK.is_compiled, reason="the compiled transport is not in use")
TRANSPORTS: Final = [pytest.param(True, id="compiled", marks=NEEDS_COMPILED), pytest.param(False, id="grpc.aio")]


@pytest.fixture(params=TRANSPORTS)
def each_transport(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test once with all its nodes on the compiled transport, and once on grpc.aio."""
    monkeypatch.setattr(PeerNode, "is_compiled", request.param)
