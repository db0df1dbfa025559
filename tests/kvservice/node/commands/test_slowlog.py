from __future__ import annotations

import pytest

from kvservice.observability.shown_commands import redacted
from kvservice.observability.slowlog import ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, trimmed
from kvservice.protocol.reply import Pending
from kvservice.settings.config import Config
from tests.harness.server_plane import Caller, FakeThisNode

MINUTE_US = 60_000_000


def watching(**settings: int) -> Caller:
    """Return a caller of a node that logs what took a minute: no command that a test runs."""
    return Caller(FakeThisNode(Config(**{"slowlog_log_slower_than": MINUTE_US, **settings})))  # type: ignore[arg-type]


def note(caller: Caller, *args: bytes, microseconds: int = MINUTE_US) -> None:
    caller.node.stats.slowlog.note(list(args), microseconds, caller.session)


def test_slowlog_entry_has_command_duration_and_client() -> None:
    caller = watching()
    caller.session.name = b"worker"
    note(caller, b"GET", b"k", microseconds=MINUTE_US + 345)
    [entry] = caller.array("SLOWLOG GET")
    assert isinstance(entry, list)
    number, unix_s, microseconds, args, address, name = entry
    assert (number, microseconds, args) == (0, MINUTE_US + 345, [b"GET", b"k"])
    assert (address, name) == (b"127.0.0.1:50000", b"worker")
    assert isinstance(unix_s, int)
    assert unix_s > 1_700_000_000


@pytest.mark.parametrize(("threshold_us", "kept"), [(10_000, [10_000]), (0, [10_000, 9_999]), (-1, [])])
def test_slowlog_records_only_commands_at_or_above_threshold(threshold_us: int, kept: list[int]) -> None:
    caller = watching(slowlog_log_slower_than=threshold_us)
    note(caller, b"GET", b"k", microseconds=9_999)
    note(caller, b"GET", b"k", microseconds=10_000)
    assert [entry.microseconds for entry in caller.node.stats.slowlog.newest(-1)] == kept


def test_slowlog_records_server_commands() -> None:
    caller = Caller(FakeThisNode(Config(slowlog_log_slower_than=0)))
    for line in ("CLIENT ID", "INFO server", "OBJECT HELP", "MEMORY USAGE", "CONFIG SET timeout x", "WAIT 0 0"):
        caller.say(line)
    kept = [b" ".join(entry.args).decode() for entry in caller.node.stats.slowlog.newest(-1)]
    assert kept == ["WAIT 0 0", "CONFIG SET timeout x", "OBJECT HELP", "INFO server", "CLIENT ID"]


def test_slowlog_duration_includes_time_that_command_waits_before_replying(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ns = [0]
    monkeypatch.setattr("kvservice.node.commands.timing.perf_counter_ns", lambda: now_ns[0])
    settings = {"slowlog_log_slower_than": 0, "latency_monitor_threshold": 1, "enable_debug_command": "yes"}
    caller = Caller(FakeThisNode(Config(**settings)))  # type: ignore[arg-type]
    assert isinstance(caller.say("DEBUG SLEEP 0.05"), Pending)
    assert caller.node.stats.slowlog.newest(-1) == []
    now_ns[0] = 50_000_000
    caller.service.run_timers()
    [entry] = caller.node.stats.slowlog.newest(-1)
    assert (entry.args, entry.microseconds) == ([b"DEBUG", b"SLEEP", b"0.05"], 50_000)
    assert caller.node.stats.latency.events["command"].max_ms == 50


def test_slowlog_skips_commands_issued_by_the_node_itself() -> None:
    caller = Caller(FakeThisNode(Config(slowlog_log_slower_than=0)))
    caller.session.address = ""
    note(caller, b"REDAN.INSPECT", b"k")
    assert caller.node.stats.slowlog.newest(-1) == []


def test_slowlog_returns_newest_entries_first_and_drops_oldest() -> None:
    caller = watching(slowlog_max_len=20)
    for number in range(30):
        note(caller, b"GET", b"%d" % number)
    assert caller.say("SLOWLOG LEN") == 20
    numbers = [entry[0] for entry in caller.array("SLOWLOG GET") if isinstance(entry, list)]
    assert numbers == list(range(29, 19, -1))
    assert len(caller.array("SLOWLOG GET -1")) == 20
    assert caller.array("SLOWLOG GET 0") == []


def test_lowered_slowlog_max_len_takes_effect_with_next_entry() -> None:
    caller = watching()
    for _ in range(10):
        note(caller, b"PING")
    caller.say("CONFIG SET slowlog-max-len 3")
    note(caller, b"PING")
    assert caller.say("SLOWLOG LEN") == 3


def test_slowlog_reset_clears_entries_but_ids_keep_increasing() -> None:
    caller = watching()
    note(caller, b"PING")
    assert caller.text("SLOWLOG RESET") == "OK"
    note(caller, b"PING")
    assert [entry.number for entry in caller.node.stats.slowlog.newest(-1)] == [1]


def test_slowlog_truncates_long_arguments_and_long_argument_lists() -> None:
    long = b"x" * (ARGUMENT_BYTES_MAX + 7)
    cut = trimmed([b"MSET", long, *[b"a"] * 60])
    assert len(cut) == ARGUMENTS_MAX
    assert cut[1] == b"x" * ARGUMENT_BYTES_MAX + b"... (7 more bytes)"
    assert cut[-1] == b"... (31 more arguments)"
    assert trimmed([b"a"] * ARGUMENTS_MAX) == [b"a"] * ARGUMENTS_MAX


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("AUTH secret", "AUTH (redacted)"),
        ("auth user secret", "auth (redacted) (redacted)"),
        ("acl setuser ann >secret", "acl setuser (redacted) (redacted)"),
        ("HELLO 3 AUTH user secret SETNAME a", "HELLO 3 AUTH (redacted) (redacted) SETNAME a"),
        ("HELLO 3 SETNAME auth AUTH user secret", "HELLO 3 SETNAME auth AUTH (redacted) (redacted)"),
        ("HELLO 3 AUTH a b AUTH c d", "HELLO 3 AUTH (redacted) (redacted) AUTH (redacted) (redacted)"),
        ("HELLO 3 auth user", "HELLO 3 auth (redacted)"),
        ("CONFIG SET maxmemory 1 RequirePass secret", "CONFIG SET maxmemory 1 RequirePass (redacted)"),
        ("CONFIG GET requirepass", "CONFIG GET requirepass"),
        ("SET AUTH secret", "SET AUTH secret"),
    ],
)
def test_slowlog_redacts_passwords(command: str, shown: str) -> None:
    assert b" ".join(redacted(command.encode().split())) == shown.encode()
