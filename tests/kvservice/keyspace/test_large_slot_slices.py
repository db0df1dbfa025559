"""Work on a slot with very many keys is done in slices, and still shows the keys of one moment."""

from __future__ import annotations

import gc
from collections.abc import Callable
from functools import cache, partial
from random import Random
from sys import getallocatedblocks

import pytest

from kvservice.commands.generic.many_keys import ManyKeys
from kvservice.commands.generic.scan import Listing, LongScan
from kvservice.commands.internal import clocks, cluster_reads, importing, key_ranges, slot_sizes
from kvservice.commands.internal.held_deadlines import HOLD_MS
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.key_table import BUCKET_KEYS_MAX
from kvservice.keyspace.lazy_free import free_slice
from kvservice.keyspace.pausing import Sliced, pause
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import content_of
from kvservice.protocol.reply import OK
from kvservice.search.indexes import Indexes
from kvservice.state_machine import parcels
from kvservice.state_machine.digest import LISTS, Reading
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.tables.indexes import IndexTable
from replication.feature_level import NEWEST_LEVEL
from tests.harness.colliding_keys import colliding_key
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.work import steps_of

KEYS = 9000
SLICE = 100
SLOT = slot_of(b"{t}")
CREATE = ("SET {} v", "SET {} v EX 1000", "HSET {} f v", "XADD {} * f v")
CHANGE = (
    *CREATE, "DEL {}", "APPEND {} more", "HSET {} g w", "EXPIRE {} 500", "PERSIST {}", "RENAME {} {{t}}new", "MOVE {} 1"
)  # fmt: skip


def name(number: int) -> str:
    return f"{{t}}{number}"


@pytest.fixture
def node() -> InProcess:
    node = InProcess()
    for number in range(KEYS):
        node.say(CREATE[number % len(CREATE)].format(name(number)))
    for line in ("SET other v", "SELECT 1", "SET {t}1 small", "SELECT 0"):
        node.say(line)
    return node


def content(node: InProcess) -> list[dict[bytes, object]]:
    return [{key: (content_of(value), db.expiry_of(key)) for key, value in db.items()} for db in node.databases]


def loader_of(node: InProcess) -> SnapshotLoader:
    return SnapshotLoader(node.databases, node.context.request_ids, node.context.tables)


def disturb(node: InProcess, rng: Random, step: int, event: str) -> None:
    """Change some keys, and early in the work the whole slot."""
    for _ in range(20):
        node.say(rng.choice(CHANGE).format(name(rng.randrange(KEYS + 1000))))
    if step != 5:
        return
    if event == "shrink":
        for number in range(20, KEYS):
            node.say(f"DEL {name(number)}")
    elif event == "refill":
        for line in ("DEL {}", "SET {} new"):
            for number in range(KEYS):
                node.say(line.format(name(number)))
    else:
        node.say(event)
        while free_slice(node.databases, 1000):
            pass


EVENTS = pytest.mark.parametrize("event", ["DBSIZE", "FLUSHALL", "SWAPDB 0 1", "shrink", "refill"])


@EVENTS
def test_snapshot_copies_a_large_slot_in_small_parts_and_shows_its_start(node, event):
    expected, rng, walk, loaded = content(node), Random(1), SnapshotWalk(node.databases), InProcess()
    for db in node.databases:
        db.saver = walk
    loader = loader_of(loaded)
    node.say("DEL {t}1")
    assert 0 < walk.items <= BUCKET_KEYS_MAX + 1
    for step in range(KEYS):
        disturb(node, rng, step, event)
        if loader.load(walk.next_slice(SLICE)):
            break
    assert content(loaded) == expected


@EVENTS
def test_keys_reads_a_large_slot_in_small_parts_and_shows_its_start(node, event):
    expected, rng, listing = sorted(content(node)[0]), Random(1), Listing(node.context, b"*")
    for db in node.databases:
        db.saver = listing
    node.say("DEL {t}1")
    assert len(listing.reply()) <= BUCKET_KEYS_MAX
    steps = 0
    while not listing.step(SLICE):
        disturb(node, rng, steps, event)
        steps += 1
    assert sorted(listing.reply()) == expected
    assert steps > KEYS // (SLICE + BUCKET_KEYS_MAX) // 2 or event in ("shrink", "refill")


def test_read_of_many_keys_keeps_only_the_keys_that_change(node):
    reading = node.databases[0].saver = ManyKeys(node.context, [b"EXISTS", b"{t}0", b"{t}1", b"{t}2", b"{t}new"])
    for line in ("DEL {t}0", "PEXPIREAT {t}1 1", "SET {t}new v"):
        node.say(line)
    assert sorted(reading._kept) == [b"{t}0", b"{t}1", b"{t}new"]
    assert reading.step(SLICE)
    assert reading.reply() == 3


# -- Whatever goes over a slot or over all keys. Work that its caller drives in steps pauses after each. ---------------

DUE_MS = START_MS + 1000
LATER_MS = START_MS + 2000


def until(is_done: Callable[[], object]) -> None:
    pause()
    while not is_done():
        pause()


def snapshot_and_load(node: InProcess) -> None:
    walk, loader = SnapshotWalk(node.databases), loader_of(node.target)
    node.databases[0].saver = walk
    node.run(b"DEL", node.databases[0].table.key_at(1000))
    until(lambda: loader.load(walk.next_slice(SLICE)))


def read_in_steps(start: Callable[[InProcess], Listing | LongScan], node: InProcess) -> None:
    node.kept = reading = start(node)
    until(partial(reading.step, SLICE))


def rotate_digest(node: InProcess, stamp_ms: int = START_MS) -> None:
    position = SLOT * LISTS
    while position // LISTS == SLOT:
        position = Reading(node.databases, stamp_ms, 1).rotate(position, NEWEST_LEVEL)
        pause()


def move_slot(node: InProcess) -> None:
    chunks, live = parcels.pack(node.context, [SLOT], None, is_first=False)
    parcels.remove(node.context, [SLOT], live)
    parcels.put_in(node.target.context, chunks, has_slots=True)
    assert node.databases[0].key_count == 0 < node.target.databases[0].key_count


def flush(node: InProcess) -> None:
    node.say("FLUSHALL")
    until(lambda: not free_slice(node.databases, SLICE))


def expire(node: InProcess) -> None:
    node.set_now(LATER_MS)
    until(lambda: not expire_slice(node.databases, LATER_MS, SLICE)[1])


def find_keys_of_an_index(node: InProcess) -> None:
    assert node.say("FT.CREATE index ON HASH SCHEMA f TAG") == OK
    db = node.databases[0]
    indexes = Indexes.of(db)
    indexes.updater(node.context.tables.of(IndexTable).definitions[b"index"])
    while indexes.scan.ends:
        indexes.scan_some(db)
        pause()


def internal(run: Callable[..., object], *words: bytes | int, now_ms: int = START_MS) -> Callable[..., None]:
    """Return work that runs an internal command. Its reply is kept, because freeing that is not its step."""

    def work(node: InProcess) -> None:
        node.set_now(now_ms)
        node.kept = run(node.context, [b"", *[b"%d" % word if isinstance(word, int) else word for word in words]])

    return work


def saying(line: str, now_ms: int = START_MS) -> Callable[..., None]:
    def work(node: InProcess) -> None:
        node.set_now(now_ms)
        node.kept = node.say(line)

    return work


WORK = {
    "snapshot and load": snapshot_and_load,
    "KEYS": saying("KEYS *"),
    "KEYS in steps": partial(read_in_steps, lambda node: Listing(node.context, b"*[0-9]*")),
    "SCAN": saying("SCAN 0"),
    "SCAN of expired keys": saying("SCAN 0", LATER_MS),
    "SCAN in steps": partial(read_in_steps, lambda node: LongScan(node.context, b"SCAN 0 COUNT 99999".split())),
    "RANDOMKEY of expired keys": saying("RANDOMKEY", LATER_MS),
    "GETKEYSINSLOT": internal(cluster_reads.keys_in_slot, SLOT, 99_999),
    "GETKEYSINSLOT of expired keys": internal(cluster_reads.keys_in_slot, SLOT, 1, now_ms=LATER_MS),
    "sizes of slots": internal(slot_sizes._sizes, SLOT),
    "range delete": internal(key_ranges.delete_range, b"{t}", b"", 10),
    "log's time goes back": internal(clocks._back, LATER_MS, START_MS),
    "import releases expiry times": internal(importing.release, SLOT),
    "digest": rotate_digest,
    "digest of expired keys": partial(rotate_digest, stamp_ms=LATER_MS),
    "slot move": move_slot,
    "flush": flush,
    "active expiry": expire,
    "FT.CREATE": find_keys_of_an_index,
}
READS = ("KEYS", "SCAN", "RANDOMKEY", "GETKEYSINSLOT")
NAMES = {"one tag": lambda number: b"{t}%08d" % number, "one CRC": cache(colliding_key)}


def filled(names: str, count: int, expiry_ms: int) -> InProcess:
    node = InProcess()
    node.target = InProcess()
    for key in map(NAMES[names], range(count)):
        node.databases[0].set_until(key, b"value", expiry_ms)
    return node


def slices_of(work: Callable[[], None]) -> list[int]:
    """Return the work between each two pauses: steps of Python, and objects that any code has made or freed."""
    sliced, amounts, has_paused = Sliced(lambda: True), [], [True]
    go_on = partial(sliced.begin, work)
    while has_paused.pop():
        blocks = getallocatedblocks()
        amounts.append(steps_of(lambda go_on=go_on: has_paused.append(go_on())) + abs(getallocatedblocks() - blocks))
        go_on = sliced.resume
    return amounts


@pytest.fixture
def without_collector():
    """The collector would free the garbage of other tests in some step."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("names", NAMES)
@pytest.mark.parametrize("work", WORK)
def test_no_step_grows_with_the_size_of_a_slot(work, names):
    expiry_ms = DUE_MS + HOLD_MS * work.startswith("import")
    longest = []
    for count in (6_000, 18_000):
        node, announced = filled(names, count, expiry_ms), []
        node.context.on_long = partial(announced.append, True)
        amounts = slices_of(partial(WORK[work], node))
        longest.append(max(amounts))
    assert longest[1] < 1.3 * longest[0] + 2000
    # A read can pause only if it says that it is long.
    if work.startswith(READS) and not work.endswith("in steps") and len(amounts) > 1:
        assert announced
