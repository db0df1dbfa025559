"""The loads of applications notice wrong results, and their tables compare Redan with the faster peer."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from bench.apps import tables
from bench.apps.compare import measure_load, parse
from bench.apps.deployments import Deployment, deployed
from bench.apps.drivers import driving
from bench.apps.loads import LOADS, steps_file
from bench.lib.servers import Redis


@pytest.fixture(scope="module")
def redis() -> Iterator[Deployment]:
    for program in ("redis-server", "cc"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")
    with Redis("os") as server:
        server.start()
        yield Deployment("redis", [server.port], [server.pid])


def measured(name: str, deployment: Deployment) -> list[tables.Series]:
    return measure_load(name, [deployment], parse(["--rounds", "2", "--seconds", "0.01"]), lambda _text: None)


@pytest.mark.parametrize("name", ["limiter", "lock", "sessions", "leaderboard", "sidekiq"])
def test_a_load_gets_the_replies_and_leaves_the_data_that_it_expects(name: str, redis: Deployment) -> None:
    [series] = measured(name, redis)
    assert len(series["rates"]) == len(series["cpu_us"]) == 2


@pytest.mark.parametrize(("name", "complaint"), [("limiter", "error reply: -NOSCRIPT"), ("get-16", "unexpected reply")])
def test_a_wrong_reply_ends_a_load(name: str, complaint: str, redis: Deployment) -> None:
    with redis.client() as client:
        client.call(b"FLUSHALL")
        client.call(b"SCRIPT", b"FLUSH")
    with (
        driving(LOADS[name], redis.ports("all"), waits_for_replica=False) as driver,
        pytest.raises(RuntimeError, match=complaint),
    ):
        driver.run(0.01)


@pytest.mark.parametrize("name", ["lock", "leaderboard"])
def test_clients_that_share_a_connection_get_their_own_replies(name: str, redis: Deployment) -> None:
    options = parse(["--rounds", "1", "--seconds", "0.01", "--shared-connection"])
    with redis.client() as client:
        before = int(client.info(b"stats")["total_connections_received"])
        measure_load(name, [redis], options, lambda _text: None)
        assert int(client.info(b"stats")["total_connections_received"]) - before < 10


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cc"), reason="cc is not installed")
def test_three_distant_nodes_with_slow_disks_serve_a_load() -> None:
    with deployed("redan", 3, ["--election-timeout-ms", "3000"], has_delays=True) as deployment:
        [series] = measured("lock", deployment)
    assert min(series["rates"]) > 0


def test_wrong_data_after_a_load_is_noticed(redis: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bench.apps.loads.POINTS", 8)
    with pytest.raises(RuntimeError, match="the data is wrong"):
        measured("leaderboard", redis)


def test_only_steps_that_write_wait_for_a_replica() -> None:
    def waits(name: str) -> int:
        return steps_file(LOADS[name].steps, waits_for_replica=True).count(b"WAITAOF")

    assert [waits(name) for name in ("lock", "sessions", "set-16", "get-16")] == [2, 1, 1, 0]


def test_only_a_complete_run_replaces_the_result_that_documents_show() -> None:
    assert parse(["--rounds", "7"]).is_complete
    for arguments in ("--quick", "--load lock", "--product redan", "--nodes 3", "--route leader", "--delays"):
        assert not parse(arguments.split()).is_complete


def test_the_ratio_and_the_processor_time_are_those_of_the_faster_peer() -> None:
    rounds = {"redis": ([100, 900, 100], 5), "valkey": ([200, 100, 400], 7), "redan": ([100, 100, 100], 9)}
    series = [
        {"load": "lock", "product": product, "nodes": 3, "route": "all", "rates": rates, "cpu_us": [cpu_us] * 3}
        for product, (rates, cpu_us) in rounds.items()
    ]
    [row] = tables.beside_peers({"series": series}, 3).splitlines()[2:]
    cells = [cell.strip() for cell in row.split("|")[1:-1]]
    assert cells == ["Lock", "100", "200", "100", "0.50", "0.25 to 1.00", "7", "9"]
    assert tables.beside_peers({"series": series}, 1) == ""
