"""The streams of Redis 8: what a real server cannot show, such as the log's time, feature levels and snapshots."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.streams.producers import content_id
from kvservice.keyspace.pausing import Sliced
from kvservice.keyspace.values import cost_of, key_cost
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply
from kvservice.state_machine.released_keys import keys_at_level_2
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.structures import Stream
from kvservice.structures.paging import pages_of
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.resp2 import encode_reply
from tests.kvservice.commands.streams.test_against_redis_8 import FUTURE_MS, some_call

BAD_ID = b"-ERR Invalid stream ID specified as stream command argument\r\n"
SYNTAX = b"-ERR syntax error\r\n"


@pytest.fixture
def ours() -> InProcess:
    """Three entries that ann has read."""
    server = InProcess()
    for line in ("XADD s 1 n 1", "XADD s 2 n 2", "XADD s 3 n 3", "XGROUP CREATE s g 0"):
        server.say(line)
    server.say("XREADGROUP GROUP g ann STREAMS s >")
    return server


def stream_in(server: InProcess, key: bytes = b"s") -> Stream:
    return server.databases[0].get(key)


def claimed(server: InProcess, options: str) -> list[tuple]:
    reply = server.say(f"XREADGROUP GROUP g bob {options} STREAMS s >")
    return [] if reply is NULL_ARRAY else [(entry, idle_ms, times) for entry, _, idle_ms, times in reply[1]]


def test_idempotency_id_of_xadd_expires_according_to_leader_timestamp(ours: InProcess) -> None:
    ours.say("XCFGSET s IDMP-DURATION 2")
    first = ours.say("XADD s IDMP p i * n 4")
    ours.pass_ms(1999)
    assert ours.say("XADD s IDMP p i * n 4") == first
    assert ours.say("XINFO STREAM s")[b"iids-tracked"] == 1
    ours.pass_ms(1)
    about = ours.say("XINFO STREAM s")
    assert [about[name] for name in (b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates")] == [
        0,
        0,
        1,
        1,
    ]
    assert ours.say("XADD s IDMP p i * n 4") == b"%d-0" % (START_MS + 2000)


def test_stream_keeps_bounded_number_of_idempotency_ids_with_short_lived_producers(ours: InProcess) -> None:
    for number in range(1000):
        ours.say(f"XADD s IDMP steady {number} MAXLEN 1 * n 1")
        ours.say(f"XADD s IDMP p{number} i MAXLEN 1 * n 1")
        ours.pass_ms(10_000)
    assert [len(ids) for _, ids in stream_in(ours).idempotence.producers()] == [1] * 9 + [10, 1]


def test_stream_takes_default_idmp_maxsize_from_cluster_settings(ours: InProcess) -> None:
    ours.context.thresholds.stream_idmp_maxsize = 1
    assert len({ours.say(f"XADD s IDMP p {name} * n 1") for name in "aaba"}) == 3


@pytest.mark.parametrize(
    ("texts", "expected"),
    [("f v", "6e95729ee727f0814aedffba55730079"), ("g w f v", "845d09935adce8c49c7b239550de2bcd")],
)
def test_xadd_idmpauto_derives_same_id_as_redis_8_8(texts: str, expected: str) -> None:
    assert content_id(texts.encode().split()).hex() == expected


def test_xinfo_shows_redis_8_fields_only_for_stream_that_uses_them(ours: InProcess) -> None:
    plain = ours.say("XINFO STREAM s FULL")
    assert b"idmp-duration" not in plain
    assert b"nacked-count" not in plain[b"groups"][0]
    ours.say("XNACK s g FAIL IDS 1 1")
    ours.say("XCFGSET s IDMP-DURATION 100")
    newer = ours.say("XINFO STREAM s FULL")
    assert (newer[b"idmp-duration"], newer[b"groups"][0][b"nacked-count"]) == (100, 1)


def test_xreadgroup_claim_returns_nacked_then_longest_idle_then_new_entries(ours: InProcess) -> None:
    ours.pass_ms(50)
    ours.say("XCLAIM s g eve 0 1")
    ours.say("XADD s 4 n 4")
    ours.pass_ms(50)
    ours.say("XNACK s g SILENT IDS 1 3")
    assert claimed(ours, "CLAIM 101 COUNT 1") == [(b"3-0", START_MS + 100, 0)]
    assert claimed(ours, "CLAIM 50") == [(b"2-0", 100, 1), (b"1-0", 50, 2), (b"4-0", 0, 0)]
    assert claimed(ours, "CLAIM 1") == []


def test_xreadgroup_claim_returns_pending_id_that_was_trimmed_and_added_again(ours: InProcess) -> None:
    ours.say("XTRIM s MAXLEN 0")
    assert claimed(ours, "CLAIM 0") == []
    ours.say("XSETID s 1")
    ours.say("XADD s 2 n again")
    assert claimed(ours, "CLAIM 0") == [(b"2-0", 0, 1)]


@pytest.mark.parametrize(
    ("line", "as_released"),
    [
        ("XADD s KEEPREF * n 1", BAD_ID),
        ("XADD s MAXLEN 1 DELREF * n 1", BAD_ID),
        ("XADD s IDMP p i * n 1", BAD_ID),
        ("XADD s idmpauto p * n 1", BAD_ID),
        ("XTRIM s MAXLEN 1 ACKED", SYNTAX),
        ("XREADGROUP GROUP g bob CLAIM 0 STREAMS s >", SYNTAX),
        ("XREAD STREAMS s +", BAD_ID),
    ],
)
def test_redis_8_stream_options_are_rejected_in_logs_of_level_2(ours: InProcess, line: str, as_released: bytes):
    before = stream_in(ours).digest()
    ours.context.tables.of(FeatureLevel).value = 2
    assert encode_reply(ours.say(line)) == as_released
    assert stream_in(ours).digest() == before


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_reloaded_stream_answers_random_commands_like_the_original(seed: int) -> None:
    """A loaded stream has no index for CLAIM, and a copy shares its blocks and producers."""
    rng, running, loaded = Random(seed), InProcess(), InProcess()
    for line in (f"XADD s {FUTURE_MS}-0 f 0", "XGROUP CREATE s g 0", "XGROUP CREATE s h 0"):
        running.say(line)
    for _ in range(400):
        stream = stream_in(running)
        pieces, copy, again = stream.items(), stream.copy(), Stream()
        for page in pages_of(stream, 7):
            again.extend(page)
        loaded.databases[0].set(b"s", again)
        call = some_call(rng, stream.last_id & 0xFFFF)
        if rng.random() < 0.2:
            call = b"XREADGROUP GROUP g ann COUNT 2 CLAIM %d STREAMS s >" % rng.randrange(40)
            call = call.split()
        assert running.send([call]) == loaded.send([call]), call
        assert (again.items(), again.digest(), again.cost) == (stream.items(), stream.digest(), stream.cost), call
        assert running.databases[0].bytes_used == key_cost(b"s") + cost_of(stream), call
        assert copy.items() == pieces, call
        running.pass_ms(rng.randrange(3))
        loaded.set_now(running.clock.now_ms)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "XTRIM s MAXLEN 0 DELREF", "XADD s ACKED MAXLEN 0 * n 1", "XREADGROUP GROUP g bob CLAIM 0 COUNT 1 STREAMS s >",
        "XACKDEL s g IDS {}", "XDELEX s DELREF IDS {}", "XNACK s g FAIL IDS {}",
    ],
)  # fmt: skip
def test_long_running_stream_command_pauses_periodically_to_let_other_work_run(ours: InProcess, line: str) -> None:
    count = 5000
    for number in range(4, count + 1):
        ours.run(b"XADD", b"s", number, b"n", b"1")
    ours.say("XREADGROUP GROUP g ann STREAMS s >")
    line = line.format(" ".join(map(str, [count, *range(1, count + 1)])))
    slices, replies = Sliced(lambda: True), []
    pauses = int(slices.begin(lambda: replies.append(ours.say(line))))
    while not replies:
        pauses += slices.resume()
    assert not isinstance(replies[0], ErrorReply)
    assert pauses >= 9


@pytest.mark.parametrize(
    ("line", "keys"),
    [
        ("XREADGROUP GROUP g c claim 1 STREAMS s >", []),
        ("REDAN.EXEC w 9 XREADGROUP GROUP g c CLAIM 1 STREAMS s > 2 DEL a", [b"a"]),
        ("XREADGROUP GROUP CLAIM CLAIM STREAMS Claim claim? > >", [b"Claim", b"claim?"]),
    ],
)
def test_data_checksum_in_cluster_with_older_nodes_covers_same_xreadgroup_keys_as_older_release(
    line: str, keys: list[bytes]
) -> None:
    args = line.encode().split()
    assert keys_at_level_2(TABLE.spec_for(args).keys_of, args) == keys
