"""Each client applies a write once, in order and in its own cluster, or says that the outcome is unknown.

The nodes are real, of today and of the latest release. A proxy disturbs the calls.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from subprocess import PIPE
from threading import Event
from typing import Any, Final, NamedTuple
from uuid import uuid4

import pytest

from clients.tests.proxies import Forward, Lost, Proxy
from clients.tests.soaks import LANGUAGES, STEP, skip_without
from redan.kv.v1 import kv_pb2
from redan_client import Client, Settings
from tests.harness.cluster_processes import KEEPS_CLIENTS, REDIS_ERRORS, ClusterNode, ClusterProcesses
from tests.harness.process import TIMEOUT_S
from tests.harness.waiting import until
from tests.released.programs import TODAY, Program, released_program
from tests.released.releases import LATEST

COMMANDS: Final = 600
"""Every client divides so many into two messages."""
IN_ORDER: Final = [str(number) for number in range(1, COMMANDS + 1)]
IDS_MAX: Final = 200
WITH_FEW_IDS: Final = f"""
import runpy, sys
from kvservice.state_machine.tables import request_ids
request_ids.REQUESTS_MAX = {IDS_MAX}
del sys.argv[:3]  # the arguments that stand for this program
runpy.run_module("kvservice", run_name="__main__")
"""


class Caller:
    """The program `calls` of one language."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def begin(self, line: str) -> None:
        print(line, file=self._process.stdin, flush=True)

    def results(self) -> list[str]:
        assert self._process.stdout is not None
        return self._process.stdout.readline().split()

    def call(self, line: str) -> list[str]:
        self.begin(line)
        return self.results()


@contextmanager
def calling(language: str, address: str) -> Iterator[Caller]:
    """Start a client, and let it find its cluster."""
    skip_without(language)
    command = [str(STEP), language, "calls", address]
    environment = {**os.environ, "REDAN_ATTEMPT_TIMEOUT": "90"}  # only the proxy ends an attempt
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True, env=environment) as process:
        try:
            caller = Caller(process)
            assert caller.call(f"increment {uuid4().hex}") == ["1"]
            yield caller
        finally:
            process.kill()


def pushes(key: str) -> str:
    return "pipeline " + ";".join(f"RPUSH {key} {number}" for number in IN_ORDER)


def pushed(node: ClusterNode, key: str) -> list[str]:
    with node.client() as client:
        return [item.decode() for item in client.lrange(key, 0, -1)]


def stored(node: ClusterNode, key: str) -> bytes | None:
    with node.client() as client:
        return client.get(key)


def cluster_of(program: Program, folder: Path, count: int, *options: str) -> ClusterProcesses:
    cluster = ClusterProcesses(folder, count, *options)
    for node in cluster.nodes.values():
        program.is_run_by(node)
    return cluster


class World(NamedTuple):
    """A node behind the proxy that clients are given and the one that it advertises, and a node of another cluster."""

    node: ClusterNode
    given: Proxy
    advertised: Proxy
    other: ClusterNode


@pytest.fixture(scope="module", params=["today", LATEST])
def program(request: pytest.FixtureRequest) -> Program:
    return TODAY if request.param == "today" else released_program(request.param)


@pytest.fixture(scope="module")
def nodes(program: Program, tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    with (
        closing(Proxy()) as given,
        closing(Proxy()) as advertised,
        cluster_of(program, tmp_path_factory.mktemp("ours"), 1, "--advertise-grpc-addr", advertised.address) as ours,
        cluster_of(program, tmp_path_factory.mktemp("theirs"), 1) as theirs,
    ):
        yield World(ours["n1"], given, advertised, theirs["n1"])


@pytest.fixture
def world(nodes: World) -> World:
    for proxy in (nodes.given, nodes.advertised):
        proxy.reset()
        proxy.target = nodes.node.grpc_endpoint
    return nodes


@pytest.fixture(params=LANGUAGES)
def caller(request: pytest.FixtureRequest, world: World) -> Iterator[Caller]:
    with calling(request.param, world.given.address) as running:
        yield running


@pytest.fixture
def key() -> str:
    return uuid4().hex


def disturb(proxies: Sequence[Proxy], on_write: Callable[[Any, Forward], Any]) -> None:
    for proxy in proxies:
        proxy.writes, proxy.on_write = [], on_write


def first(disturbed: Callable[[Any, Forward], Any]) -> Callable[[Any, Forward], Any]:
    """Return what disturbs only the first request."""
    turns = iter([disturbed])
    return lambda request, forward: next(turns, lambda *_: forward())(request, forward)


def lose_response(_request: Any, forward: Forward) -> None:
    forward()
    raise Lost


def refuse_commands(request: kv_pb2.PipelineRequest, _forward: Forward) -> bytes:
    error = kv_pb2.CommandError(code=14, reason="NO_LEADER", outcome=kv_pb2.OUTCOME_NOT_APPLIED)
    values = [kv_pb2.Value(error=error)] * len(request.commands)
    return kv_pb2.PipelineResponse(batch_id=request.batch_id, values=values).SerializeToString()


def test_write_whose_response_is_lost_is_retried_with_its_age(world: World, caller: Caller, key: str) -> None:
    disturb((world.given, world.advertised), first(lose_response))
    results = caller.call(f"increment {key}")
    ages = sorted(write.request_age.ToNanoseconds() for write in (*world.given.writes, *world.advertised.writes))
    assert (results, [age > 0 for age in ages]) == (["1"], [False, True])
    assert stored(world.node, key) == b"1"


def test_pipeline_whose_response_is_lost_is_applied_once(world: World, caller: Caller, key: str) -> None:
    disturb((world.given, world.advertised), first(lose_response))
    results = caller.call(pushes(key))
    writes = (*world.given.writes, *world.advertised.writes)
    assert all(write.ordered for write in writes)
    assert results == pushed(world.node, key) == IN_ORDER
    assert any(write.HasField("request_age") for write in writes)


def test_resent_read_does_not_report_a_later_write_of_its_pipeline(world: World, caller: Caller, key: str) -> None:
    def lose_leadership(request: kv_pb2.PipelineRequest, forward: Forward) -> bytes:
        """Answer as a node does whose writes the next leader has committed: only they have an unknown outcome."""
        forward()
        lost = kv_pb2.CommandError(code=10, reason="LEADERSHIP_LOST", outcome=kv_pb2.OUTCOME_UNKNOWN)
        not_run = kv_pb2.CommandError(code=14, reason="EARLIER_COMMAND_FAILED", outcome=kv_pb2.OUTCOME_NOT_APPLIED)
        values = [kv_pb2.Value(error=error) for error in (lost, not_run, lost)]
        return kv_pb2.PipelineResponse(batch_id=request.batch_id, values=values).SerializeToString()

    disturb((world.given, world.advertised), first(lose_leadership))
    _, exists, _ = caller.call(f"pipeline INCR {key}:first;EXISTS {key};INCR {key}")
    assert (exists.isdigit(), stored(world.node, key)) == (False, b"1")


@pytest.mark.parametrize("language", LANGUAGES)
@pytest.mark.parametrize("call", ["increment {}", "pipeline INCR {}"], ids=["increment", "pipeline"])
def test_retry_of_write_whose_id_is_forgotten_has_an_unknown_outcome(
    forgetful: tuple[ClusterNode, Proxy], language: str, call: str, key: str
) -> None:
    node, proxy = forgetful

    def forget(_request: Any, forward: Forward) -> None:
        forward()
        with Client(node.grpc_endpoint, settings=Settings(TIMEOUT_S, TIMEOUT_S)) as busy:
            pipeline = busy.pipeline()
            for number in range(2 * IDS_MAX):
                pipeline.set("busy", number)
            pipeline.execute()
        raise Lost

    proxy.reset()
    with calling(language, proxy.address) as caller:
        disturb([proxy], first(forget))
        assert (caller.call(call.format(key)), stored(node, key)) == (["unknown:REQUEST_ID_EXPIRED"], b"1")


@pytest.fixture(scope="module")
def forgetful(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ClusterNode, Proxy]]:
    with closing(Proxy()) as proxy:
        cluster = ClusterProcesses(tmp_path_factory.mktemp("forgetful"), 1, "--advertise-grpc-addr", proxy.address)
        cluster["n1"].wrapper = (sys.executable, "-c", WITH_FEW_IDS)
        with cluster:
            proxy.target = cluster["n1"].grpc_endpoint
            yield cluster["n1"], proxy


def test_pipeline_is_not_resent_if_later_commands_have_run(world: World, caller: Caller, key: str) -> None:
    disturb((world.given, world.advertised), first(refuse_commands))
    results = caller.call(pushes(key))
    refused = len(world.given.writes[0].commands)
    assert set(results[:refused]) == {"unknown:OUT_OF_ORDER"}
    assert pushed(world.node, key) == IN_ORDER[refused:] != []


def test_pipelines_run_in_order_or_fail_when_the_leader_returns_between_their_messages(
    program: Program, tmp_path: Path
) -> None:
    refused: set[bytes] = set()
    has_leader = Event()

    def on_write(request: kv_pb2.PipelineRequest, forward: Forward) -> Any:
        _, key, number = request.commands[0].args
        if number != b"1":
            has_leader.wait(TIMEOUT_S)
        response = forward()
        refused.add(key)
        return response

    with ExitStack() as stack:
        proxy = stack.enter_context(closing(Proxy()))
        options = ("--advertise-grpc-addr", proxy.address, "--leader-wait-ms", "1", *KEEPS_CLIENTS)
        cluster = stack.enter_context(cluster_of(program, tmp_path, 2, *options))
        node, peer = cluster.leader(), cluster.followers()[0]
        proxy.target = node.grpc_endpoint
        callers = {language: stack.enter_context(calling(language, proxy.address)) for language in LANGUAGES}
        peer.pause()
        cluster.until(lambda: not node.status().leader, "the leader to step down")
        disturb([proxy], on_write)
        for language, caller in callers.items():
            caller.begin(pushes(language))
        until(lambda: len(refused) == len(callers), "the first messages to be refused")
        peer.resume()
        cluster.leader()
        has_leader.set()
        for language, caller in callers.items():
            results = caller.results()
            items = until(lambda language=language: pushed(node, language), "the list", ignoring=REDIS_ERRORS)
            assert results == items == IN_ORDER, language


@pytest.mark.parametrize("is_cut", [False, True], ids=["behind a proxy", "on a new connection"])
@pytest.mark.parametrize("call", ["increment {}", "pipeline INCR {}"], ids=["increment", "pipeline"])
def test_write_stays_in_its_cluster_when_an_advertised_address_changes_hands(
    world: World, caller: Caller, key: str, call: str, is_cut: bool
) -> None:
    world.given.is_refusing = True
    assert caller.call(call.format(uuid4().hex)) == ["1"]
    assert world.advertised.writes
    world.given.is_refusing = False
    if is_cut:
        world.advertised.cut()
    world.advertised.target = world.other.grpc_endpoint
    results = caller.call(call.format(key))
    assert (results, stored(world.node, key), stored(world.other, key)) == (["1"], b"1", None)
