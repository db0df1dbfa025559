"""The application benchmarks detect wrong results, and their tables compare the products round by round."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from bench.apps import compare, tables
from bench.apps.compare import measure_load, parse
from bench.apps.deployments import REDIS_DEFAULTS, Deployment, deployed
from bench.apps.drivers import driving
from bench.apps.loads import LIMITED_USER, LOADS, Load, reading, steps_file
from bench.lib.servers import Redis


@pytest.fixture(scope="module")
def redis() -> Iterator[Deployment]:
    for program in ("redis-server", "cc"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")
    with Redis("os", REDIS_DEFAULTS) as server:
        server.start()
        yield Deployment("redis", [server.port], [server.pid])


def measured(name: str, deployment: Deployment) -> list[tables.Series]:
    return measure_load(name, [deployment], parse(["--rounds", "2", "--seconds", "0.01"]), lambda _text: None)


@pytest.mark.parametrize("name", ["lock", "sessions", "leaderboard", "sidekiq"])
def test_benchmark_workload_gets_expected_replies_and_data_from_real_redis(name: str, redis: Deployment) -> None:
    [series] = measured(name, redis)
    assert len(series["rates"]) == len(series["cpu_us"]) == 2


@pytest.mark.nightly
@pytest.mark.parametrize(("name", "complaint"), [("limiter", "error reply: -NOSCRIPT"), ("get-16", "unexpected reply")])
def test_benchmark_workload_fails_on_wrong_reply(name: str, complaint: str, redis: Deployment) -> None:
    with redis.client() as client:
        client.call(b"FLUSHALL")
        client.call(b"SCRIPT", b"FLUSH")
    with (
        driving(LOADS[name], redis.ports("all"), waits_for_replica=False) as driver,
        pytest.raises(RuntimeError, match=complaint),
    ):
        driver.run(0.01)


@pytest.mark.nightly
@pytest.mark.parametrize("name", ["lock", "leaderboard"])
def test_benchmark_clients_sharing_a_connection_receive_their_own_replies(name: str, redis: Deployment) -> None:
    options = parse(["--rounds", "1", "--seconds", "0.01", "--shared-connection"])
    with redis.client() as client:
        before = int(client.info(b"stats")["total_connections_received"])
        measure_load(name, [redis], options, lambda _text: None)
        assert int(client.info(b"stats")["total_connections_received"]) - before < LOADS[name].clients


@pytest.mark.nightly
@pytest.mark.skipif(not shutil.which("cc"), reason="cc is not installed")
def test_benchmark_runs_on_three_nodes_with_network_and_disk_delays() -> None:
    with deployed("redan", 3, ["--election-timeout-ms", "3000"], has_delays=True) as deployment:
        [series] = measured("lock", deployment)
    assert min(series["rates"]) > 0


def test_benchmark_detects_wrong_data_after_workload(redis: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bench.apps.loads.POINTS", 8)
    with pytest.raises(RuntimeError, match="the data is wrong"):
        measured("leaderboard", redis)


def test_benchmark_adds_waitaof_only_to_write_steps() -> None:
    def waits(name: str) -> int:
        return steps_file(LOADS[name].steps, waits_for_replica=True).count(b"WAITAOF")

    assert [waits(name) for name in ("lock", "sessions", "set-16", "get-16")] == [2, 1, 1, 0]


def test_benchmark_table_shows_median_over_rounds_of_throughput_ratio_between_servers() -> None:
    rounds = {"redis": [100, 200, 400], "valkey": [45, 10, 100], "redan": [90, 20, 300]}
    common = {"load": "lock", "nodes": 3, "route": "all", "is_limited": False, "cpu_us": [7] * 3, "snapshots": 0}
    result = {"series": [common | {"product": product, "rates": rates} for product, rates in rounds.items()]}
    [row] = tables.rates(result, 3).rows
    assert row[:4] == ["Lock", "200 / 45 / 90", "0.75 (0.10 to 0.90)", "2.00 (2.00 to 3.00)"]
    assert tables.beside_peers(result, 1) == ""


@pytest.mark.nightly
def test_benchmark_compares_read_modes_with_clients_at_the_leader_and_only_for_get() -> None:
    options = ["--quick", "--load", "get-1", "set-1", "--nodes", "3", "--product", "redan"]
    result = compare.measure(parse(options), lambda _text: None)
    assert not result["failures"]
    assert [(each["load"], each["product"], each["route"], len(each["latency"])) for each in result["series"]] == [
        ("get-1", "redan", "all", 2),
        ("get-1", "redan", "leader", 2),
        ("get-1", "lease", "leader", 2),
        ("set-1", "redan", "all", 2),
    ]
    assert "`lease`, clients at the leader" in tables.read_modes(result)
    with deployed("lease", 3) as nodes, nodes.client() as client:
        assert client.info(b"raft")["raft_read_mode"] == "lease"


@pytest.mark.nightly
def test_benchmark_of_writes_with_follower_leases_makes_nodes_hold_leases() -> None:
    options = parse(
        ["--rounds", "3", "--seconds", "1", "--load", "set-alone", "--nodes", "3", "--product", "follower-lease"]
    )
    [series] = compare.measure(options, lambda _text: None)["series"]
    assert max(series["local_percent"]) > 0


@pytest.mark.nightly
def test_benchmark_measures_latency_at_20_and_50_percent_of_capacity(redis: Deployment) -> None:
    [series] = measured("limiter", redis)
    capacity = sum(series["rates"]) / 2
    assert [each["rate"] / capacity for each in series["latency"].values()] == pytest.approx([0.2, 0.5], rel=0.01)
    assert [len(each["p99"]) for each in series["latency"].values()] == [2, 2]


@pytest.mark.nightly
def test_benchmark_latency_includes_time_that_jobs_spend_queued(redis: Deployment) -> None:
    # The only client needs at least 1 ms for each job, and about 100 are due within 1 ms.
    redis.require_ok(b"CONFIG SET hz 500")
    load = Load("Slow", (reading(("BLPOP missing 0.002", "*-1")),), clients=1)
    with driving(load, redis.ports("all"), waits_for_replica=False) as driver:
        latencies = driver.latencies(0.001, 100_000, seed=1)
    assert 70 < len(latencies) < 130
    assert [place for place, ms in enumerate(latencies) if ms < place] == []


@pytest.mark.nightly
def test_benchmark_clients_of_restricted_acl_user_receive_noperm(redis: Deployment) -> None:
    redis.require_ok(LIMITED_USER)
    with (
        driving(LOADS["set-1"], redis.ports("all"), waits_for_replica=False, is_limited=True) as driver,
        pytest.raises(RuntimeError, match="NOPERM"),
    ):
        driver.run(0.01)


@pytest.mark.nightly
def test_benchmark_runs_redis_with_default_save_setting_and_counts_snapshots(redis: Deployment) -> None:
    before = redis.snapshots()
    with redis.client() as client:
        assert client.call(b"CONFIG", b"GET", b"save") == [b"save", b"3600 1 300 100 60 10000"]
        client.call(b"BGSAVE")
        redis.wait_for_snapshots()
        assert client.info(b"persistence")["rdb_bgsave_in_progress"] == "0"
    assert redis.snapshots() == before + 1
