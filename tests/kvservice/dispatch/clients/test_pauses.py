"""Tests of the timers of CLIENT PAUSE."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.holds import Holds
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.session import Hold, Session
from tests.kvservice.fake_node import START_MS, Peer


class Clockwork:
    """Holds with a clock and timers in a test's hands."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ms = START_MS
        self.timers: list[tuple[int, Callable[[], None]]] = []
        self.released: list[int] = []
        monkeypatch.setattr("kvservice.dispatch.clients.pauses.time_ns", lambda: self.now_ms * 1_000_000)
        self.holds = Holds(self._release, lambda act: self._call_later(0, act), float)
        self.pauses = Pauses(self.holds, lambda _session, _row: True, lambda _session: False, self._call_later)

    def _release(self, session: Session) -> None:
        self.released.append(session.id)

    def _call_later(self, seconds: float, act: Callable[[], None]) -> None:
        self.timers.append((self.now_ms + round(seconds * 1000), act))

    def pass_ms(self, duration_ms: int) -> None:
        """Let time pass, and what is due happen at its time."""
        end_ms = self.now_ms + duration_ms
        for _ in range(100):
            due = [timer for timer in self.timers if timer[0] <= end_ms]
            if not due:
                break
            timer = min(due, key=lambda timer: timer[0])
            self.timers.remove(timer)
            self.now_ms = max(self.now_ms, timer[0])
            timer[1]()
        self.now_ms = end_ms


@pytest.fixture
def clockwork(monkeypatch: pytest.MonkeyPatch) -> Clockwork:
    return Clockwork(monkeypatch)


def held(holds: Pauses) -> set[str]:
    """Return which of three typical commands are held."""
    specs = [TABLE.by_name[name] for name in (b"GET", b"SET", b"CLIENT")]
    return {spec.name for spec in specs if holds.reason_to_wait(Peer(1), spec, may_write=spec.is_write)}


def test_client_pause_expires_and_releases_clients_in_order(clockwork: Clockwork) -> None:
    clockwork.pauses.pause(START_MS + 100, writes_only=False)
    for number in (3, 1, 2):
        clockwork.holds.hold(Peer(number), Hold.PAUSE)
    clockwork.pass_ms(99)
    assert (clockwork.pauses.is_paused, clockwork.released) == (True, [])
    clockwork.pass_ms(1)
    assert (clockwork.pauses.is_paused, clockwork.released) == (False, [3, 1, 2])


def test_second_client_pause_can_extend_and_widen_but_not_shorten_first(clockwork: Clockwork) -> None:
    clockwork.pauses.pause(START_MS + 100, writes_only=True)
    assert held(clockwork.pauses) == {"set"}
    clockwork.pauses.pause(START_MS + 50, writes_only=False)
    assert held(clockwork.pauses) == {"get", "set"}
    clockwork.pauses.pause(START_MS + 200, writes_only=True)
    assert held(clockwork.pauses) == {"get", "set"}
    clockwork.pass_ms(199)
    assert clockwork.pauses.is_paused
    clockwork.pass_ms(1)
    assert not clockwork.pauses.is_paused


def test_client_pause_after_unpause_ignores_earlier_mode_and_deadline(clockwork: Clockwork) -> None:
    clockwork.pauses.pause(START_MS + 100, writes_only=False)
    clockwork.pauses.unpause()
    clockwork.pauses.pause(START_MS + 10, writes_only=True)
    assert held(clockwork.pauses) == {"set"}
    clockwork.pass_ms(10)
    assert not clockwork.pauses.is_paused


def test_timer_of_cancelled_client_pause_does_not_end_later_pause(clockwork: Clockwork) -> None:
    clockwork.pauses.pause(START_MS + 100, writes_only=True)
    clockwork.pauses.unpause()
    clockwork.pass_ms(60)
    clockwork.pauses.pause(START_MS + 160, writes_only=True)
    clockwork.pass_ms(99)
    assert clockwork.pauses.is_paused
    clockwork.pass_ms(1)
    assert not clockwork.pauses.is_paused


def test_client_pause_with_past_deadline_ends_in_next_loop_iteration(clockwork: Clockwork) -> None:
    clockwork.pauses.pause(START_MS - 5, writes_only=True)
    clockwork.pass_ms(0)
    assert not clockwork.pauses.is_paused


def test_paused_client_is_released_only_once(clockwork: Clockwork) -> None:
    clockwork.pauses.pause(START_MS + 100, writes_only=True)
    peer = Peer(7)
    clockwork.holds.hold(peer, Hold.PAUSE)
    clockwork.holds.hold(peer, Hold.PAUSE)
    clockwork.pauses.unpause()
    clockwork.pauses.unpause()
    clockwork.pass_ms(200)
    assert clockwork.released == [7]
