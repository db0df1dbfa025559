"""gRPC Watch streams key changes as they happen, starting now or at any entry that is still in the history."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
import pytest_asyncio
from google.protobuf.duration_pb2 import Duration

from kvservice.commands.internal.key_ranges import prefix_end
from kvservice.commands.internal.shard_moves import GIVE
from kvservice.commands.internal.shard_plans import GOAL, PREPARE, REGISTER
from kvservice.grpc import change_feed, feeds
from kvservice.grpc.change_feed import CHANGES_TOGETHER, INDEX_BITS
from kvservice.grpc.changes import encoded
from kvservice.grpc.feeds import RESPONSE_BYTES
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.protocol.reply import ErrorReply
from kvservice.settings.config import MB
from kvservice.state_machine.tables.shards import pack_slots
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.kvservice.grpc.local_node import Client, Failure, LocalNode, failure_of, serving
from tests.kvservice.state_machine import shard_entries
from tests.kvservice.state_machine.snapshot_copies import loaded_from

Node = tuple[LocalNode, Client]


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    async with serving(watch_history_bytes=MB) as running:
        yield running


class Stream:
    """One who watches; begun when the first response is there."""

    def __init__(self, client: Client, **fields: Any) -> None:
        self._call = client.kv.Watch(kv_pb2.WatchRequest(**fields))
        self.next = kv_pb2.WatchPosition()

    async def response(self) -> kv_pb2.WatchResponse:
        """Return the next response."""
        response: kv_pb2.WatchResponse = await self._call.read()
        assert response is not grpc.aio.EOF
        self.next = response.next
        return response

    async def read(self) -> list[kv_pb2.KeyChange]:
        """Return the changes of the next response."""
        return list((await self.response()).changes)

    async def take(self, count: int) -> list[kv_pb2.KeyChange]:
        """Return so many changes."""
        changes: list[kv_pb2.KeyChange] = []
        while len(changes) < count:
            changes += await self.read()
        assert len(changes) == count
        return changes

    def end(self) -> None:
        """Watch no more."""
        self._call.cancel()


async def watch(client: Client, **fields: Any) -> Stream:
    stream = Stream(client, **fields)
    assert await stream.read() == []
    return stream


def told(changes: list[kv_pb2.KeyChange]) -> list[tuple[str, bytes]]:
    return [(change.event, change.key) for change in changes]


async def test_grpc_watch_reports_new_and_previous_value_of_key(node: Node) -> None:
    _, client = node
    await client.execute(b"SET", b"k", b"old")
    stream = await watch(client, key=b"k", with_previous=True)
    await client.execute(b"SET", b"k", b"17", b"EX", b"100")
    await client.execute(b"DEL", b"k")
    await client.execute(b"HSET", b"k", b"f", b"v")
    stored, deadline, removed, other = await stream.take(4)
    assert (stored.event, stored.value, stored.previous_value) == ("set", b"17", b"old")
    assert (deadline.event, deadline.value, deadline.previous_value) == ("expire", b"17", b"17")
    assert (stored.index, stored.place, deadline.place) == (deadline.index, 0, 1)
    assert removed.index > stored.index
    assert (removed.kind, removed.event, removed.type) == (kv_pb2.CHANGE_KIND_REMOVED, "del", "")
    assert (removed.previous_type, removed.previous_value) == ("string", b"17")
    assert not removed.HasField("value")
    assert (other.kind, other.event, other.type) == (kv_pb2.CHANGE_KIND_STORED, "hset", "hash")
    assert not other.HasField("value")
    assert other.previous_type == ""


async def test_grpc_watch_reports_only_requested_keys(node: Node) -> None:
    _, client = node
    streams = [
        await watch(client, key=b"b"),
        await watch(client, prefix=b"b"),
        await watch(client, range=kv_pb2.KeyRange(first=b"b", end=b"c")),
        await watch(client, range=kv_pb2.KeyRange(first=b"ba")),
        await watch(client, prefix=b""),
        await watch(client, prefix=b"", database=1),
    ]
    for key in (b"a", b"b", b"b\xff\xff", b"c"):
        await client.execute(b"SET", key, b"1")
    await client.kv.Set(kv_pb2.SetRequest(database=1, key=b"b", value=b"1"))
    heard = [told(await stream.take(count)) for stream, count in zip(streams, (1, 2, 2, 2, 4, 1), strict=True)]
    assert [[key for _, key in keys] for keys in heard] == [
        [b"b"],
        [b"b", b"b\xff\xff"],
        [b"b", b"b\xff\xff"],
        [b"b\xff\xff", b"c"],
        [b"a", b"b", b"b\xff\xff", b"c"],
        [b"b"],
    ]


async def test_grpc_watch_resumes_from_any_earlier_position(node: Node) -> None:
    _, client = node
    first = await watch(client, prefix=b"k")
    commands = [kv_pb2.Command(args=[b"SET", b"k:%d" % number, b"v"]) for number in range(5)]
    await client.kv.Txn(kv_pb2.TxnRequest(success=commands))
    await client.execute(b"SET", b"k:5", b"v")
    changes = await first.take(6)
    first.end()
    assert [change.place for change in changes] == [0, 1, 2, 3, 4, 0]
    for at, change in enumerate(changes):
        start = kv_pb2.WatchPosition(index=change.index, place=change.place + 1)
        again = await watch(client, prefix=b"k", start=start)
        await client.execute(b"SET", b"k:last", b"%d" % at)
        last = [("set", b"k:last")] * (at + 1)
        assert told(await again.take(5 - at + len(last))) == told(changes[at + 1 :]) + last
        again.end()


async def test_grpc_watch_from_compacted_position_fails_and_reports_first_available_index(node: Node) -> None:
    running, client = node
    first = await watch(client, prefix=b"")
    start = first.next
    for number in range(20):
        await client.execute(b"SET", b"k", b"%d" % number * 50_000)
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await Stream(client, prefix=b"", start=start).read()
    failure = Failure(refused.value)
    assert (failure.code, failure.reason) == (grpc.StatusCode.OUT_OF_RANGE, "COMPACTED")
    index = int(failure.info.metadata["first_index"])
    assert start.index < index <= running.machine.index
    again = await watch(client, prefix=b"", start=kv_pb2.WatchPosition(index=index))
    assert (await again.take(running.machine.index - index + 1))[0].index == index


async def test_slow_grpc_watch_client_receives_gapless_changes_and_then_compacted_error(node: Node) -> None:
    _, client = node
    stream = await watch(client, prefix=b"")
    for number in range(200):
        await client.execute(b"SET", b"k", b"%03d" % number * 30_000)
    read: list[int] = []

    async def read_all() -> None:
        while True:
            read.extend([int(change.value[:3]) for change in await stream.read()])

    assert (await failure_of(read_all())).reason == "COMPACTED"
    assert read == [*range(len(read))], "what it gets has no gap"
    assert 0 < len(read) < 200


async def test_slot_migration_ends_grpc_watches_that_could_include_keys_of_the_moved_slot(node: Node) -> None:
    running, client = node

    async def run(*words: object) -> None:
        replies: list[Any] = []
        running.replica.client.ask(0, [shard_entries.encoded(*words)], replies.extend)
        await until(lambda: bool(replies))
        assert not isinstance(replies[0], ErrorReply)

    ending = [await watch(client, key=b"a"), await watch(client, prefix=b"{a}"), await watch(client, prefix=b"")]
    staying = await watch(client, key=b"b")
    slot, table = slot_of(b"a"), running.machine.shards
    await run(PREPARE, "id0")
    await run(REGISTER, 1, "id1")
    await run(GOAL, table.plan.goal_version, bytes(each == slot for each in range(SLOTS)), 0, 1)
    await run(GIVE, 1, table.plan.goal_version, 0, pack_slots([slot]))
    assert [(await failure_of(stream.read())).reason for stream in ending] == ["COMPACTED"] * 3
    across, foreign = [await failure_of(Stream(client, **keys).read()) for keys in ({"prefix": b"b"}, {"key": b"a"})]
    assert (across.reason, foreign.reason) == ("NOT_WITH_SHARDS", "WRONG_SHARD")
    assert "a slot of shard 1" in foreign.message
    await run("SET", "b", 1)
    assert told(await staying.take(1)) == [("set", b"b")]

    # The slot comes back, without the changes that it had elsewhere.
    away = kv_pb2.WatchPosition(index=running.machine.index + 1)
    await run(*shard_entries.part(table.outbox._replace(target=0, epoch=table.outbox.epoch + 1), 0, source=1))
    assert (await failure_of(Stream(client, key=b"a", start=away).read())).reason == "COMPACTED"
    await watch(client, key=b"a")
    # This index is within the history, but in the log of shard 1.
    foreign_start = kv_pb2.WatchPosition(index=(1 << INDEX_BITS) + running.machine.index + 1)
    assert (await failure_of(Stream(client, key=b"a", start=foreign_start).read())).reason == "COMPACTED"


async def test_grpc_watch_advances_its_resume_position_even_if_no_watched_key_changes(node: Node) -> None:
    _, client = node
    stream = await watch(client, key=b"k", progress_interval=Duration(nanos=100_000_000))
    before = stream.next.index
    await client.execute(b"SET", b"other", b"1")
    while stream.next.index == before:
        assert await stream.read() == []
    await client.execute(b"SET", b"k", b"1")
    assert told(await stream.take(1)) == [("set", b"k")]


async def test_grpc_watch_reports_flushall_and_swapdb_as_single_changes(node: Node) -> None:
    _, client = node
    stream = await watch(client, key=b"k")
    await client.execute(b"FLUSHALL")
    await client.execute(b"SWAPDB", b"0", b"1")
    await client.execute(b"SWAPDB", b"2", b"3")
    flushed, swapped = await stream.take(2)
    assert (flushed.kind, flushed.key) == (kv_pb2.CHANGE_KIND_FLUSHED, b"")
    assert (swapped.kind, swapped.event) == (kv_pb2.CHANGE_KIND_SWAPPED, "swapdb")


async def test_history_of_key_changes_is_not_recorded_before_first_grpc_watch(node: Node) -> None:
    running, client = node
    await client.execute(b"SET", b"k", b"1")
    assert running.machine.context.on_event is None
    assert len(running.machine.notifications.history) == 0
    stream = await watch(client, key=b"k")
    await client.execute(b"SET", b"k", b"2")
    assert [change.value for change in await stream.take(1)] == [b"2"]


async def test_grpc_watch_error_names_invalid_request_field(node: Node) -> None:
    _, client = node
    wrong: dict[str, dict[str, Any]] = {
        "keys": {},
        "database": {"key": b"k", "database": 99},
        "range.end": {"range": kv_pb2.KeyRange(first=b"b", end=b"a")},
        "progress_interval": {"key": b"k", "progress_interval": Duration(nanos=1)},
    }
    for field, fields in wrong.items():
        failure = await failure_of(client.kv.Watch(kv_pb2.WatchRequest(**fields)).read())
        assert (failure.code, [*failure.fields]) == (grpc.StatusCode.INVALID_ARGUMENT, [field])


@pytest.mark.parametrize(
    ("prefix", "behind"), [(b"a", b"b"), (b"a\xff", b"b"), (b"", None), (b"\xff\xff", None), (b"az", b"a{")]
)
def test_upper_bound_of_key_prefix_is_smallest_key_after_all_keys_with_that_prefix(
    prefix: bytes, behind: bytes | None
) -> None:
    assert prefix_end(prefix) == behind


async def test_grpc_watches_started_during_writes_receive_each_change_once(node: Node) -> None:
    _, client = node
    first = await watch(client, prefix=b"k")
    start = first.next
    commands = [kv_pb2.Command(args=[b"SET", b"k:%d" % number, b"v"]) for number in range(100)]

    async def change() -> None:
        for _ in range(20):
            await client.kv.Txn(kv_pb2.TxnRequest(success=commands))

    async def come_and_read(number: int) -> list[tuple[int, int]]:
        while number * 40 > len(seen):
            await asyncio.sleep(0)
        stream = await watch(client, prefix=b"k", start=start, with_previous=number % 2 == 0)
        return [(change.index, change.place) for change in await stream.take(2000)]

    seen: list[tuple[int, int]] = []

    async def note() -> None:
        while len(seen) < 2000:
            seen.extend((change.index, change.place) for change in await first.read())

    _, _, *heard = await asyncio.gather(change(), note(), *(come_and_read(number) for number in range(40)))
    assert len(seen) == 2000
    assert sorted(set(seen)) == seen
    assert all(changes == seen for changes in heard)


async def test_grpc_watch_on_lagging_node_skips_changes_before_its_start_position(node: Node) -> None:
    running, client = node
    earlier = await watch(client, key=b"k")
    running.log.is_held = True
    write = asyncio.ensure_future(client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"not told")))
    await until(lambda: running.replica.status.node.proposals_pending > 0)
    beginning = asyncio.ensure_future(watch(client, key=b"k", start=kv_pb2.WatchPosition(index=earlier.next.index + 1)))
    await until(lambda: running.api.gate.running == 3)
    running.log.release()
    await write
    stream = await beginning
    await client.kv.Set(kv_pb2.SetRequest(key=b"k", value=b"told"))
    assert [change.value for change in await stream.take(1)] == [b"told"]


async def test_lagging_grpc_watch_receives_each_change_once_in_bounded_responses() -> None:
    async with serving() as (_, client):
        live = await watch(client, prefix=b"k")
        start = live.next
        # More changes of other keys than are looked at together, and more bytes than are read without a pause.
        await client.execute(b"MSET", *[b"other:%d" % (number // 2) for number in range(2 * CHANGES_TOGETHER + 2)])
        keys = [b"k:%d" % number for number in range(12)]
        await client.execute(b"MSET", *[part for key in keys for part in (key, bytes(RESPONSE_BYTES // 4))])
        late = await asyncio.gather(*(watch(client, prefix=b"k", start=start) for _ in range(3)))
        for stream in (live, *late):
            responses = [await stream.read() for _ in range(3)]
            assert [[change.key for change in changes] for changes in responses] == [keys[:4], keys[4:8], keys[8:]]
        await client.execute(b"SET", b"k:last", b"v")
        for stream in (live, *late):
            assert told(await stream.take(1)) == [("set", b"k:last")]


async def test_identical_grpc_watches_resuming_together_share_encoded_responses(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, client = node
    first = await watch(client, key=b"none")
    keys = [b"k:%d" % number for number in range(95)]
    await client.execute(b"MSET", *[part for key in keys for part in (key, b"v")])
    monkeypatch.setattr(change_feed, "CHANGES_TOGETHER", 10)
    encoding = Mock(wraps=encoded)
    monkeypatch.setattr(feeds, "encoded", encoding)
    watchers = running.machine.notifications.history.on_restart.__self__  # type: ignore[attr-defined]
    async with watchers._reading:
        streams = [await watch(client, prefix=prefix, start=first.next) for prefix in (b"k", b"k:9", b"k", b"k")]
        await until(lambda: watchers._readers == 4)
    for stream, expected in zip(streams, (keys, [keys[9], *keys[90:]], keys, keys), strict=True):
        assert [change.key for change in await stream.take(len(expected))] == expected
    made = sum(len(call.args[0]) for call in encoding.call_args_list)
    assert made == 95 + 6 + 5 + 5, "only the end of the history is encoded for each"
    await until(lambda: not watchers._shared)


async def test_resume_position_of_grpc_watch_never_moves_past_changes_not_yet_sent(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    running, client = node
    monkeypatch.setattr(change_feed, "SECONDS_PER_WATCHER", 3600.0)
    stream = await watch(client, key=b"k", progress_interval=Duration(nanos=100_000_000))
    await client.execute(b"SET", b"k", b"1")
    await stream.take(1)
    place = stream.next
    await client.execute(b"SET", b"k", b"2")
    await client.execute(b"SET", b"k", b"3")
    while (response := await stream.response()).header.index < running.machine.index:
        assert not response.changes
    assert (len(response.changes), response.next) == (0, place), "time does not bring it past what it was not given"
    again = await watch(client, key=b"k", start=place)
    assert [change.value for change in await again.read()] == [b"2", b"3"]


async def test_grpc_watch_fails_as_compacted_when_its_node_skips_entries_for_a_snapshot(node: Node) -> None:
    running, client = node
    stream = await watch(client, prefix=b"")
    fresh = loaded_from(running.machine)
    fresh.index += 1
    running.machine.replace_by(fresh)
    assert (await failure_of(stream.read())).reason == "COMPACTED"
