from __future__ import annotations

import re

from kvservice.dispatch.admission.rules import ANSWERED
from kvservice.errors import NoAuthentication, OutOfMemory, RedanError, RequestError, WrongType
from kvservice.node.commands.registry import TABLE
from kvservice.observability.stats import ERRORS_MAX, RATE_SAMPLES, PeerTraffic, Rate, Stats
from kvservice.protocol.table import CommandSpec
from kvservice.scripting.values import error_reply_of
from kvservice.settings.config import Config
from tests.harness.process import ROOT


def spec(name: bytes) -> CommandSpec:
    found = TABLE.find(name)
    assert found is not None
    return found


def test_command_stats_count_each_command_of_a_batch() -> None:
    stats = Stats(Config())
    stats.ran(spec(b"get"), 16, 32_000, 0)
    stats.ran(spec(b"get"), 4, 8_000, 0)
    stats.ran(spec(b"set"), 1, 5_000, 0)
    assert (stats.of(spec(b"get")).calls, stats.of(spec(b"get")).nanoseconds) == (20, 40_000)
    assert stats.commands_processed == 21


def test_command_latency_is_recorded_only_while_latency_tracking_is_on() -> None:
    config = Config()
    stats = Stats(config)
    stats.ran(spec(b"get"), 3, 0, 100)
    config.change({"latency_tracking": False})
    stats.ran(spec(b"get"), 5, 0, 100)
    assert sum(stats.of(spec(b"get")).buckets) == 3


def test_error_stats_are_counted_by_prefix_and_by_command() -> None:
    stats = Stats(Config())
    stats.failed(spec(b"get"), WrongType())
    stats.failed(spec(b"get"), RequestError("syntax error"))
    stats.rejected(spec(b"set"), OutOfMemory())
    stats.rejected(None, RequestError("unknown command"))
    stats.rejected(spec(b"set"), NoAuthentication())
    assert stats.errors == {"WRONGTYPE": 1, "ERR": 2, "OOM": 1, "NOAUTH": 1}
    assert stats.error_replies == 5
    assert (stats.of(spec(b"get")).failed, stats.of(spec(b"set")).rejected) == (2, 2)


def test_number_of_error_prefixes_in_stats_is_limited() -> None:
    stats = Stats(Config())
    for number in range(ERRORS_MAX + 50):
        kind: type[RedanError] = type(f"Error{number}", (RequestError,), {"resp_prefix": f"E{number}"})
        stats.rejected(None, kind("text"))
    assert len(stats.errors) == ERRORS_MAX
    assert stats.error_replies == ERRORS_MAX + 50


def test_instantaneous_rate_is_mean_of_recent_samples() -> None:
    rate = Rate()
    for tick in range(RATE_SAMPLES + 1):
        rate.sample(tick * 0.1, tick * 50)
    assert round(rate.per_second) == 500
    for tick in range(RATE_SAMPLES + 1, 2 * RATE_SAMPLES + 1):
        rate.sample(tick * 0.1, RATE_SAMPLES * 50)
    assert rate.per_second == 0


def test_counter_reset_does_not_produce_negative_rate() -> None:
    rate = Rate()
    rate.sample(0.0, 1_000)
    rate.sample(0.1, 10)
    assert rate.per_second == 0


def test_instantaneous_rate_is_zero_if_clock_does_not_advance() -> None:
    rate = Rate()
    rate.sample(5.0, 0)
    rate.sample(5.0, 1_000)
    assert rate.per_second == 0


def test_stats_reset_clears_counters_but_keeps_slowlog_and_peak_memory() -> None:
    stats = Stats(Config(slowlog_log_slower_than=0))
    stats.ran(spec(b"get"), 1, 1, 0)
    stats.net_input_bytes = 5
    stats.slowlog.note([b"GET", b"k"], 1, None)
    stats.sample(0.0, 1234)
    stats.reset()
    assert stats.commands == {}
    assert (stats.commands_processed, stats.net_input_bytes) == (0, 0)
    assert (len(stats.slowlog), stats.peak_memory_bytes) == (1, 1234)


def test_event_loop_and_peer_traffic_stats_give_rates_and_totals_since_last_reset() -> None:
    stats = Stats(Config())
    turns, peers = (10, 5_000_000), PeerTraffic(100, 200, 1, 4, 50)
    stats.loop_counts = lambda: turns
    stats.peer_traffic = lambda: peers
    stats.sample(0.0, 0)
    turns, peers = (110, 25_000_000), PeerTraffic(1_100, 2_200, 3, 4, 50)
    for tick in range(1, RATE_SAMPLES + 1):
        stats.sample(tick * 0.1, 0)
    assert (stats.loop_totals, stats.peers) == (turns, peers)
    assert round(stats.turns_rate.per_second) == round(100 / 0.1 / RATE_SAMPLES)
    assert round(stats.microseconds_a_turn) == 200
    assert round(stats.peer_output_rate.per_second) == round(2_000 / 0.1 / RATE_SAMPLES)
    stats.reset()
    assert (stats.loop_totals, stats.peers) == ((0, 0), PeerTraffic(0, 0, 0, 4, 50))
    assert stats.microseconds_a_turn == 0
    turns, peers = (111, 25_000_100), PeerTraffic(1_101, 2_202, 4, 2, 0)
    assert (stats.loop_totals, stats.peers) == ((1, 100), PeerTraffic(1, 2, 1, 2, 0))


def test_command_stats_omit_internal_placeholder_commands() -> None:
    stats = Stats(Config())
    stats.ran(ANSWERED, 1, 10, 0)
    stats.ran(spec(b"get"), 1, 10, 0)
    assert [spec.name for spec, _counts in stats.public_commands()] == ["get"]


def test_every_command_and_subcommand_has_a_summary() -> None:
    assert [told.name for top in TABLE.specs for told in (top, *top.subcommands.values()) if not told.summary] == []


def test_errors_with_prefix_invented_by_script_are_counted_under_other_in_error_stats():
    source = "".join(path.read_text() for path in (ROOT / "kvservice").rglob("*.py"))
    declared = set(re.findall(r'resp_prefix = "(\w+)"', source))
    stats = Stats(Config())
    for prefix in [*map(str, range(ERRORS_MAX + 1)), *declared]:
        stats.rejected(None, error_reply_of(prefix.encode()).cause)
    assert "OOM" in declared
    assert stats.public_errors() == dict.fromkeys(declared, 1) | {"OTHER": ERRORS_MAX + 1}
