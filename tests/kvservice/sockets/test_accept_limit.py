"""How many queued connections a listener accepts in each turn of the event loop."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvservice.sockets import accept_limit
from kvservice.sockets.listening import accept_clients

TURNS_MAX = 100


class Port:
    """A listener on a node whose turns each take ``turn_ms`` of processor time."""

    def __init__(self, stack: ExitStack, monkeypatch: pytest.MonkeyPatch, turn_ms: float, path: Path | None = None):
        self.turn = 0
        self._stack = stack
        self._accepted: Counter[int] = Counter()
        self.listener = stack.enter_context(socket.socket(socket.AF_UNIX if path else socket.AF_INET))
        self.listener.bind(str(path) if path else ("127.0.0.1", 0))
        self.listener.listen(400)
        self.listener.setblocking(False)
        monkeypatch.setattr(accept_limit, "thread_time", lambda: self.turn * turn_ms / 1000)
        accept_clients(self.listener, self._serve, pytest.fail)
        stack.callback(asyncio.get_running_loop().remove_reader, self.listener)

    def _serve(self, connected: socket.socket, _address: object) -> None:
        connected.close()
        self._accepted[self.turn] += 1

    async def accepts_per_turn(self, clients: int) -> list[int]:
        """Queue clients all at once, and return how many each turn has accepted."""
        self._accepted.clear()
        for _ in range(clients):
            self._stack.enter_context(socket.socket(self.listener.family)).connect(self.listener.getsockname())
        for _ in range(TURNS_MAX):
            self.turn += 1
            await asyncio.sleep(0)
        return list(self._accepted.values())


@pytest.mark.parametrize(
    ("turn_ms", "clients", "expected"),
    [(0.1, 35, [10, 10, 10, 5]), (20.1, 95, [10, 40, 40, 5]), (500, 150, [10, 100, 40])],
    ids=["idle", "busy", "stalled"],
)
async def test_listener_accepts_few_clients_per_turn_and_more_after_a_long_turn(
    monkeypatch: pytest.MonkeyPatch, turn_ms: float, clients: int, expected: list[int]
) -> None:
    with ExitStack() as stack:
        assert await Port(stack, monkeypatch, turn_ms).accepts_per_turn(clients) == expected


async def test_time_between_two_bursts_of_clients_does_not_count_as_a_long_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with ExitStack() as stack:
        port = Port(stack, monkeypatch, turn_ms=1)
        for clients in (15, 20, 15):
            assert await port.accepts_per_turn(clients) == [10, clients - 10]


async def test_listener_accepts_the_most_clients_while_its_queue_is_half_full(monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        assert await Port(stack, monkeypatch, turn_ms=0.1).accepts_per_turn(320) == [100, 100, *[10] * 12]


async def test_unix_socket_accepts_the_most_clients_in_every_turn(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    with ExitStack() as stack:
        assert await Port(stack, monkeypatch, turn_ms=0.1, path=Path("socket")).accepts_per_turn(120) == [100, 20]
