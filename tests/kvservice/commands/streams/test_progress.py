"""A group's ``lag`` and ``entries-read`` after random deletions and trims."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.state_machine.tables.registry import FeatureLevel
from tests.harness.inprocess import InProcess
from tests.harness.oracle import REDIS_7_0, REDIS_7_2, REDIS_8_8, Oracle, Server


def history(rng: Random) -> list[list[bytes]]:
    lines, added = ["DEL s", "XGROUP CREATE s g 0 MKSTREAM"], 0
    for _ in range(30):
        entry = f"1-{rng.randint(0, added)}"
        reads = [f"XREADGROUP GROUP g c COUNT {count} STREAMS s >" for count in (1, 1, 3)]
        changes = [f"XDEL s {entry}", f"XTRIM s MINID {entry}", f"XGROUP SETID s g {entry}"]
        line = rng.choice([f"XADD s 1-{added} f v"] * 5 + reads + changes)
        added += line.startswith("XADD")
        lines += ["XGROUP CREATECONSUMER s g c", line, "XINFO GROUPS s"]
    return [line.encode().split() for line in lines]


@pytest.mark.parametrize(
    ("level", "server"),
    [
        (2, REDIS_7_0),
        pytest.param(3, REDIS_7_2, marks=pytest.mark.tools),
        pytest.param(3, REDIS_8_8, marks=pytest.mark.tools),
    ],
)
def test_consumer_group_lag_matches_redis_7_0_until_all_nodes_are_upgraded_then_newer_redis(
    level: int, server: Server
) -> None:
    ours, rng = InProcess(), Random(1)
    ours.context.tables.of(FeatureLevel).value = level
    with Oracle(server=server) as theirs:
        for _ in range(100):
            calls = history(rng)
            assert [*zip(calls, ours.send(calls), strict=True)] == [*zip(calls, theirs.send(calls), strict=True)]
