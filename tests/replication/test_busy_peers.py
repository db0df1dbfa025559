"""A paused or dead peer is not reported as busy. tests/system/test_busy_nodes covers peers that really are busy."""

from __future__ import annotations

import os
from collections.abc import Coroutine
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest

from replication import busy_peers
from replication.peer_channel import Dialer, PeerOptions
from tests.harness.peer_nodes import WAIT_SECONDS
from tests.harness.process import NodeProcess


async def test_paused_or_killed_peer_is_not_reported_as_busy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(busy_peers, "PROBE_SECONDS", 0.5)
    probes: list[Coroutine[None, None, None]] = []
    busy: list[str] = []
    peers = busy_peers.BusyPeers(probes.append)
    with NodeProcess(tmp_path) as node:
        channel = await Dialer(PeerOptions()).channel("{}:{}".format(*node.addresses["peer"]))
        try:
            call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(busy_peers.NO_METHOD)
            assert await call(b"", timeout=WAIT_SECONDS).code() is grpc.StatusCode.UNIMPLEMENTED
            link = Mock(peer="n1", is_open=True, channel=channel)
            node.pause()
            os.waitid(os.P_PID, node.pid, os.WSTOPPED)  # noqa: ASYNC222 - nothing else runs on this loop
            peers.probe(link, busy.append)
            peers.probe(link, busy.append)
            assert len(probes) == 1
            await probes.pop()
            node.kill()
            peers.probe(link, busy.append)
            await probes.pop()
        finally:
            await channel.close()
    assert busy == []
