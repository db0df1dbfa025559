"""Redan replies to generated command sequences as Redis 8.8 does, or as Valkey 9.1 does for Valkey-only commands.

CI replays recordings. The nightly tests check that the servers still match them, and run more seeds.
"""

from __future__ import annotations

import os
from functools import cache

import pytest

from tests.harness.oracle import REDIS_8_8, VALKEY_9_1, Oracle, Server
from tests.kvservice.commands.newer import steps
from tests.kvservice.commands.newer.generation import TABLE_OF, Generator, families_of
from tests.kvservice.commands.newer.real_server import RealServer
from tests.kvservice.commands.newer.recording import SEEDS_TRIED, new_words, successes
from tests.kvservice.commands.newer.replay import WAYS, check
from tests.kvservice.commands.newer.steps import Conversation, line_of

FILES = [
    pytest.param(server, family, id=f"{server.name}-{family}") for server in TABLE_OF for family in families_of(server)
]
LIVE_SEEDS = 8 * int(os.environ.get("TEST_CONVERSATIONS", "1"))
RECORD = "record again: python -m tests.kvservice.commands.newer.recording"


@cache
def recorded(server: Server, family: str) -> dict[int, Conversation]:
    path = steps.path_of(server, family)
    assert path.exists(), RECORD
    return steps.read(path)


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("server", "family"), FILES)
def test_replies_match_recordings_of_redis_8_and_valkey(server: Server, family: str, way: str) -> None:
    for seed, conversation in recorded(server, family).items():
        check(way, conversation, f"seed {seed}")


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.parametrize(("server", "family"), FILES)
def test_installed_redis_8_and_valkey_still_give_recorded_replies(server: Server, family: str) -> None:
    with RealServer(server) as real:
        for seed, conversation in recorded(server, family).items():
            real.begin()
            for step in conversation:
                again = real.say(step.command) if step.command else real.pass_ms(step.duration_ms)
                assert line_of(again) == line_of(step), f"seed {seed}"


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.parametrize(("server", "family"), FILES)
def test_replies_to_new_random_command_sequences_match_live_redis_8_and_valkey(server: Server, family: str) -> None:
    ways = [*WAYS]
    with RealServer(server) as real:
        for seed in range(SEEDS_TRIED, SEEDS_TRIED + LIVE_SEEDS):
            # This makes each replay mode run with both protocols.
            check(ways[seed // 2 % len(ways)], Generator(real, family, seed).conversation(), f"seed {seed}")


def test_recorded_replies_cover_everything_added_by_redis_8_and_valkey_in_resp2_and_resp3(oracle: Oracle) -> None:
    wanted = new_words(oracle)
    assert wanted >= {("hexpire", b""), ("hexpire", b"GT"), ("set", b"IFEQ"), ("delifeq", b""), ("xadd", b"IDMP")}
    for protocol in (2, 3):
        conversations = [
            conversation
            for server in (REDIS_8_8, VALKEY_9_1)
            for family in families_of(server)
            for seed, conversation in recorded(server, family).items()
            if seed % 2 == protocol % 2
        ]
        assert sorted(wanted - successes(conversations)) == [], f"in RESP{protocol}; extend the generator and {RECORD}"


@pytest.mark.nightly
@pytest.mark.parametrize("way", WAYS)
def test_replay_of_redis_recording_detects_injected_difference(way: str) -> None:
    right = [
        "HSET h f v g w\t2\t0:new:h 0:hset:h\t2",
        "HPEXPIRE h 5 FIELDS 1 f\t[1]\t0:hexpire:h\t1",
        ". 6\t\t0:hexpired:h",
        'HKEYS h\t["g"]',
    ]
    check(way, [*map(steps.step_of, right)], "right")
    plants = [('["g"]', '["f", "g"]'), (". 6", ". 4")]
    if way != "without active expiry":
        plants += [("\t0:hexpire:h", "\t"), ("0:hexpired:h", "")]
    if way == "one by one":
        plants += [("h\t1", "h\t2")]
    for old, new in plants:
        with pytest.raises(AssertionError, match="theirs: "):
            check(way, [steps.step_of(line.replace(old, new)) for line in right], "wrong")
