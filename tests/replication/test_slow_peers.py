"""A peer whose handshake exceeds the usual timeout is still reached, and the delay is logged."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from replication.peer_link import LinkBroken
from replication.peer_servicer import PeerServicer
from replication.peers import PeerEvent
from tests.harness.async_waiting import until
from tests.harness.peer_nodes import QUICK, PeerNode

HASTY = QUICK._replace(greeting_seconds=0.1)
SLOW_SECONDS = 0.3
ATTEMPTS = 8
SECRETS = ["", "a secret of sixteen characters"]


def slow_down(monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    """Let every node wait before a step of its answers, as one does whose event loop is seldom run."""
    original = getattr(PeerServicer, step)

    async def late(*arguments):
        await asyncio.sleep(SLOW_SECONDS)
        return await original(*arguments)

    monkeypatch.setattr(PeerServicer, step, late)


@pytest.mark.parametrize("secret", SECRETS, ids=["no secret", "secret"])
async def test_follower_retries_connecting_to_slow_leader_and_reports_timeout_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, secret: str
) -> None:
    slow_down(monkeypatch, "_forward")
    async with (
        PeerNode("n1", tmp_path / "1", options=HASTY, secret=secret) as follower,
        PeerNode("n2", tmp_path / "2", secret=secret) as leader,
    ):
        follower.knows(leader)
        await follower.has_opened(leader)
        follower.listener.events.clear()
        stream = None
        for _ in range(ATTEMPTS):
            with suppress(LinkBroken):
                stream = stream or await follower.peers.open_forward("n2")
        assert stream is not None
        await stream.close()
        assert follower.listener.events == [
            (PeerEvent.UNREACHABLE, "n2", "n2 takes no commands: no greeting within the time"),
            (PeerEvent.CONNECTED, "n2", leader.address),
        ]


@pytest.mark.parametrize(("secret", "step"), list(zip(SECRETS, ["_exchange", "_challenge"], strict=True)))
async def test_peer_link_opens_despite_handshake_slower_than_initial_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, secret: str, step: str
) -> None:
    slow_down(monkeypatch, step)
    async with (
        PeerNode("n1", tmp_path / "1", options=HASTY, secret=secret) as n1,
        PeerNode("n2", tmp_path / "2", secret=secret) as n2,
    ):
        n1.knows(n2)
        link = n1.peers.links["n2"]
        await until(lambda: link.is_open or len(n1.listener.lost) > 3 * ATTEMPTS)
        assert link.is_open
