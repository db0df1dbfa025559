"""Stream tests that need many entries, such as approximate trimming with ~, which works on whole nodes."""

from __future__ import annotations

import random

import pytest

from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from tests.harness.inprocess import InProcess
from tests.harness.oracle import Oracle
from tests.kvservice.commands.comparison import alike

USUAL = {b"stream-node-max-entries": b"100", b"stream-node-max-bytes": b"4096"}


def texts(rng: random.Random) -> list[bytes]:
    """Return fields and values; most entries have the fields of others."""
    size = rng.choice([1, 3, 30, 60, 62, 63, 64, 70, 130, 700])
    value = rng.choice([rng.randbytes(size), b"%d" % (rng.choice([1, -1]) << rng.randrange(70))])
    return rng.choice([[b"f", value], [b"f", value], [b"name", value, value, b"1"], [b"f", b"", b"g", value]])


def conversation(rng: random.Random) -> list[list[bytes]]:
    """Return commands that make a long stream, delete from it and trim it."""
    ids: list[bytes] = []
    commands: list[list[bytes]] = []
    milliseconds = sequence = 1
    for _ in range(600):
        match rng.randrange(40):
            case 0 | 1 | 2:
                commands.append([b"XDEL", b"k", *rng.sample(ids, min(len(ids), 5)), b"0-9"])
            case 3:
                commands.append([b"XDEL", b"k", *ids[-1:], b"0-9"])
            case 4:
                trimmed = [b"MAXLEN", b"~", b"%d" % max(0, len(ids) - rng.randrange(400))]
                commands.append([b"XTRIM", b"k", *trimmed, *rng.choice([[], [], [b"LIMIT", b"150"]])])
            case 5:
                commands.append([b"XTRIM", b"k", b"MINID", b"~", rng.choice([*ids, b"5"])])
            case 6:
                commands.append([b"XTRIM", b"k", b"MINID", rng.choice([*ids[:50], b"5"])])
            case _:
                if rng.random() < 0.3:
                    milliseconds += rng.choice([1, 100, 5000, 1 << 33])
                    sequence = rng.choice([0, 1, 1 << 20])
                sequence += 1
                ids.append(b"%d-%d" % (milliseconds, sequence))
                commands.append([b"XADD", b"k", ids[-1], *texts(rng)])
        commands.append([b"XLEN", b"k"])
    return commands


@pytest.mark.slow
@pytest.mark.parametrize("limits", [(100, 4096), (10, 4096), (0, 900), (300, 0), (0, 0)])
def test_approximate_xtrim_removes_same_entries_as_redis(
    limits: tuple[int, int], ours: InProcess, oracle: Oracle
) -> None:
    changed = dict(zip(USUAL, (b"%d" % limit for limit in limits), strict=True))
    for name, value in changed.items():
        ours.context.tables.of(ClusterSettings).change([name, value])
        oracle.send([[b"CONFIG", b"SET", name, value]])
    try:
        for seed in range(10):
            commands = [[b"FLUSHALL"], *conversation(random.Random(seed)), [b"XRANGE", b"k", b"-", b"+"]]
            for command, said, expected in zip(commands, ours.send(commands), oracle.send(commands), strict=True):
                assert alike(command, said, expected), (seed, command)
    finally:
        oracle.send([[b"CONFIG", b"SET", name, value] for name, value in USUAL.items()])


def test_stream_dump_payload_is_byte_identical_to_redis(ours: InProcess, oracle: Oracle) -> None:
    for seed in range(20):
        commands = [command for command in conversation(random.Random(seed)) if command[0] == b"XADD"]
        commands = [[b"DEL", b"k"], *commands, [b"DUMP", b"k"]]
        assert ours.send(commands)[-1] == oracle.send(commands)[-1], seed


def test_ids_generated_by_xadd_follow_leader_timestamp_and_never_decrease(ours: InProcess) -> None:
    now_ms = ours.clock.now_ms
    ids = [ours.say("XADD k * f 1"), ours.say("XADD k * f 1")]
    ours.pass_ms(5)
    ids += [ours.say("XADD k * f 1"), ours.say(f"XADD k {now_ms + 100}-7 f 1"), ours.say("XADD k * f 1")]
    after = (f"{now_ms}-0", f"{now_ms}-1", f"{now_ms + 5}-0", f"{now_ms + 100}-7", f"{now_ms + 100}-8")
    assert ids == [each.encode() for each in after]


def test_each_stream_change_emits_keyspace_event(ours: InProcess) -> None:
    told: list[bytes] = []
    ours.context.on_event = lambda _kind, name, key: told.append(name + b" " + key)
    for command in (
        "XADD k 1-1 f 1", "XADD k MAXLEN 1 1-2 f 1", "XADD k MAXLEN 5 1-3 f 1", "XDEL k 9-9", "XDEL k 1-2",
        "XTRIM k MAXLEN 5", "XTRIM k MAXLEN 0", "XSETID k 5-5", "XADD none NOMKSTREAM 1-1 f 1",
    ):  # fmt: skip
        assert not isinstance(ours.say(command), ErrorReply), command
    assert told == [b"xadd k", b"xadd k", b"xtrim k", b"xadd k", b"xdel k", b"xtrim k", b"xsetid k"]


def test_xrange_returns_entries_of_every_size_unchanged(ours: InProcess) -> None:
    sizes = [0, 1, 255, 256, 65_535, 65_536]
    entries = [
        (b"%d-%d" % (number, rng), [bytes([65 + number]) * size for size in sizes[: 2 * number]])
        for number, rng in ((1, 0), (2, 10**9), (3, (1 << 64) - 1))
    ]
    entries += [(b"%d-7" % ((1 << 64) - 1 - 40_000 + pairs), [b"x", b""] * pairs) for pairs in (7, 8, 40_000)]
    for entry_id, its_texts in entries:
        assert ours.run(b"XADD", b"k", entry_id, *its_texts) == entry_id
    assert ours.say("XRANGE k - +") == [list(entry) for entry in entries]
    assert ours.say("XREVRANGE k + - COUNT 2") == [list(entry) for entry in entries[:-3:-1]]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        [""],
        ["MAXLEN ~ 250", "maxlen ~ 250", ""],
        ["MAXLEN 30", "MAXLEN = 150", "MAXLEN ~ 20", "", "", ""],
        ["MAXLEN 0", "MAXLEN ~ 0", "MAXLEN ~ 1", "MAXLEN ~", "MAXLEN -1", "MAXLEN 01", "MAXLEN ~ 5 LIMIT 1", "MINID 5"],
    ],
    ids=["untrimmed", "approximate", "exact", "odd"],
)
def test_xadd_behaves_same_with_and_without_keyspace_event_listener(options: list[str], ours: InProcess) -> None:
    other = InProcess()
    other.context.on_event = lambda _kind, _name, _key: None
    rng = random.Random(1)
    for _ in range(3000):
        entry_id = rng.choice([b"*"] * 9 + [b"%d-*" % ours.clock.now_ms])
        entry = texts(rng)[: rng.choice([4] * 20 + [0, 1])]
        command = [b"XADD", b"k", *rng.choice(options).encode().split(), entry_id, *entry]
        assert ours.send([command, [b"XLEN", b"k"]]) == other.send([command, [b"XLEN", b"k"]])
        for side in (ours, other) if rng.random() < 0.2 else ():
            side.pass_ms(1)
    left, right = (side.context.db for side in (ours, other))
    assert left.get(b"k").digest() == right.get(b"k").digest()
    assert (left.bytes_used, left.changes) == (right.bytes_used, right.changes)
