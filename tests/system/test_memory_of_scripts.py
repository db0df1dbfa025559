"""A script cannot make an entry of the log that needs far more memory than ``maxmemory``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import redis

from tests.harness.process import NodeProcess

MAXMEMORY = 32 << 20
VALUE_BYTES = 4_000_000


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("node"), "--fsync", "os", "--maxmemory", str(MAXMEMORY)) as running:
        yield running


@pytest.fixture
def client(node: NodeProcess) -> Iterator[redis.Redis]:
    with node.client() as client:
        client.flushall()
        yield client


@pytest.mark.parametrize(
    "command", ["'SETRANGE', at, ARGV[1], 'x'", "'SETBIT', at, 8 * ARGV[1], 1", "'COPY', 'first', at"]
)
def test_script_that_would_far_exceed_maxmemory_fails_with_oom_and_writes_nothing(
    client: redis.Redis, command: str
) -> None:
    loop = f"redis.call('SETRANGE', 'first', ARGV[1], 'x') for at = 1, ARGV[2] do redis.pcall({command}) end"
    with pytest.raises(redis.exceptions.OutOfMemoryError):
        client.eval(loop, 0, VALUE_BYTES, 50)
    assert client.dbsize() == 0
    client.eval(loop, 0, VALUE_BYTES, 3)
    assert client.dbsize() == 4


@pytest.mark.parametrize("is_inside", [True, False], ids=["in scripts", "beside scripts"])
def test_writes_pipelined_with_scripts_fail_with_oom_once_maxmemory_is_reached(
    client: redis.Redis, is_inside: bool
) -> None:
    with client.pipeline(transaction=False) as pipeline:
        for at in range(50):
            pipeline.eval("return 1", 0)
            if is_inside:
                pipeline.eval("return redis.call('SETRANGE', KEYS[1], ARGV[1], 'x')", 1, at, VALUE_BYTES)
            else:
                pipeline.setrange(str(at), VALUE_BYTES, "x")
        replies = pipeline.execute(raise_on_error=False)[1::2]
    stored = client.dbsize()
    assert 4 <= stored <= MAXMEMORY // VALUE_BYTES + 2
    assert replies[:stored] == [VALUE_BYTES + 1] * stored
    assert {type(reply) for reply in replies[stored:]} == {redis.exceptions.OutOfMemoryError}
