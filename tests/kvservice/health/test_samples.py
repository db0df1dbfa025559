"""Traffic figures are derived from members' health reports and stored as a time series."""

import pytest
from msgspec import msgpack

from kvservice.health.report import Report, decode_report
from kvservice.health.roster import Roster
from kvservice.health.samples import SAMPLES, Samples
from kvservice.health.traffic import NO_TRAFFIC, Traffic, latency_of
from kvservice.observability.latency_buckets import bucket_of
from replication.core.membership import Configuration

QUICK, SLOW = bucket_of(1023), bucket_of(65_535)
THREE = Configuration(("n1", "n2", "n3"))


def fed(seconds):
    samples = Samples(0)
    for now_s in range(seconds):
        samples.advance(now_s, 7)
        samples.add(now_s, Traffic(reads=3, writes=1, ran={QUICK: 4}))
    return samples


def test_traffic_history_keeps_only_last_hour():
    samples = fed(4000)
    start, series = samples.series()
    assert (start, series.reads, series.memory) == (400, [3] * SAMPLES, [7] * SAMPLES)
    assert set(series.p99_ms) == {samples.usual_ms} == {1.023}


def test_traffic_history_has_gap_for_time_when_node_was_not_running():
    samples = fed(40)
    samples.advance(80, 7)
    assert samples.series()[1].writes[-6:] == [None, 1, 1, None, None, 0]


def test_traffic_history_drops_future_samples_when_clock_is_set_back():
    samples = fed(200)
    samples.advance(40, 7)
    assert samples.recent == NO_TRAFFIC
    assert samples.series()[1].writes[-4:] == [None, 1, 1, 0]


@pytest.mark.parametrize(
    ("forwarded", "latency"), [(1, (100, 1.023, 1.023)), (2, (100, 1.023, 65.535)), (100, (100, 65.535, 65.535))]
)
def test_forwarded_command_is_counted_once_with_latency_seen_by_client(forwarded, latency):
    assert latency_of(Traffic(ran={QUICK: 100}, forwarded={SLOW: forwarded})) == latency


@pytest.mark.parametrize(
    ("after_s", "started_s", "reads", "counted"),
    [(1, 1, 105, 5), (1, 1, 100, 0), (1, 1, 3, 0), (60, 555, 3, 3), (600, 1, 9999, 0)],
    ids=["more", "idle", "reset", "restarted", "long silence"],
)
def test_traffic_statistics_add_only_what_a_member_served_since_its_previous_report(after_s, started_s, reads, counted):
    roster = Roster("n1", 500, lambda _name: True)
    assert roster.received("n2", msgpack.encode(Report(started_s=1, traffic=Traffic(reads=100))), 0) == NO_TRAFFIC
    report = Report(started_s=started_s, traffic=Traffic(reads=reads))
    assert roster.received("n2", msgpack.encode(report), after_s).reads == counted


def test_first_traffic_report_of_member_is_counted_in_full_if_it_started_with_this_node():
    report = Report(started_s=499, traffic=Traffic(writes=181))
    assert Roster("n1", 500, lambda _name: True).received("n2", msgpack.encode(report), 0).writes == 181


def test_member_reachable_only_by_leader_is_shown_as_up_until_leader_loses_it():
    roster = Roster("n1", 0, lambda name: name == "n2")
    seen = []
    for now_s, lags in ((0, {"n3": 0}), (50, {"n3": 0}), (57, {})):
        roster.received("n2", msgpack.encode(Report(lags=lags)), now_s)
        third = roster.members(THREE, Report(), "n2", now_s)[2]
        seen.append((third.is_up, third.silent_s))
    assert seen == [(True, 0), (True, 0), (False, 7)]


def test_health_report_decoding_ignores_unknown_fields_and_rejects_malformed_input():
    assert decode_report(msgpack.encode({"term": 4, "added_later": 1})) == Report(term=4)
    assert decode_report(msgpack.encode({"term": "four"})) is None
    whole = msgpack.encode(Report(version="1", lags={"n2": 3}))
    assert {decode_report(whole[:length]) for length in range(len(whole))} == {None}
