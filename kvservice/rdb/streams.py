"""Converts streams to and from the RDB format.

Format: the nodes, each a master id and a listpack; the stream's counters; its consumer groups, each with its pending
entries and its consumers with their pending ids. Redis 5 wrote type 15, 7.0 added counters (19), and 7.2 added each
consumer's active time (21). Redis 8.6 appended the idempotent ids (26): duration, size, the producers with their ids,
and two counters. Redis 8.8 added the ids of the released entries behind each group (27).
A node's listpack: the number of live and of deleted entries, the fields of the first entry, and 0. Then for each entry
its flags, its id relative to the master id, its fields and values, and its number of listpack elements. An entry with
the same fields as the first stores only its values.

It writes type 19, which every later Redis and Valkey can restore, unless the stream has something that only type 27
holds. Deleted entries are omitted.

Guarantees: for any input, reading returns a stream or raises BadPayload. From feature level 3 on, it accepts what Redis
loads although it is inconsistent: wrong counts of entries, nodes without entries, and counters that have overflowed.
Leaves to the caller: keeping a stream unchanged while it is written.
Reference: redis/src/rdb.c, rdbSaveObject and rdbLoadObject; redis/src/t_stream.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from kvservice.keyspace.pausing import each, paced
from kvservice.rdb.compiled import stream_node
from kvservice.rdb.listpack import listpack_of, texts_of_listpack
from kvservice.rdb.strings import (
    BadPayload,
    byte_at,
    bytes_at,
    encoded_length,
    encoded_string,
    length_at,
    string_at,
)
from kvservice.state_machine.behaviour_levels import RDB_STREAMS_ARE_READ_AS_IN_REDIS
from kvservice.structures.entries import body_of
from kvservice.structures.id_map import IdMap
from kvservice.structures.idempotence import DURATION_S, DURATIONS_S, IDS_MAX, SIZES, Idempotence
from kvservice.structures.stream_nodes import Kept, Node, from_first, number_bytes
from kvservice.structures.streams import (
    ID_BYTES,
    SEQUENCE_BITS,
    SEQUENCE_MAX,
    Consumer,
    Delivery,
    Group,
    Stream,
    parts_of_id,
    texts_in,
)

STREAM_5, STREAM_7_0, STREAM_7_2, STREAM_8_6, STREAM_8_8 = 15, 19, 21, 26, 27
TYPES: Final = frozenset({STREAM_5, STREAM_7_0, STREAM_7_2, STREAM_8_6, STREAM_8_8})
"""Each type has what the lower ones have."""

DELETED, SAME_FIELDS = 1, 2
"""The flags of an entry."""
TIME_BYTES: Final = 8
UNKNOWN: Final = (1 << 64) - 1
"""A group's ``entries-read`` when it is unknown."""
COUNTER_MAX: Final = 1 << 63
PIECE: Final = 500


# -- writing -----------------------------------------------------------------------------------------------------------


def needs_redis_8(stream: Stream) -> bool:
    """Return whether a stream has released entries or idempotent ids, which only type 27 holds."""
    return stream.idempotence is not None or any(group.released for group in stream.groups.shared.values())


def stream_pieces(stream: Stream, *, portable: bool = False) -> Iterator[bytes]:
    """Yield a stream's body in pieces.

    A portable body always has type 19. It lacks the idempotent ids, and released entries belong to a consumer with an
    empty name. They have been idle since 1970, so any claim takes them.
    """
    rdb_type = STREAM_8_8 if needs_redis_8(stream) and not portable else STREAM_7_0
    nodes = stream.entries.nodes()
    yield bytes((rdb_type,)) + encoded_length(len(nodes))
    for node in nodes:
        yield encoded_string(_id_bytes(node.first_id)) + encoded_string(_listpack(node))
    ids = (stream.last_id, stream.entries.first or 0, stream.deleted_id)
    yield b"".join(
        (
            encoded_length(len(stream.entries)),
            *map(_encoded_id, ids),
            encoded_length(stream.added),
            encoded_length(len(stream.groups)),
        )
    )
    for name, group in sorted(stream.groups.shared.items()):
        yield from _group_pieces(name, group, rdb_type)
    if rdb_type == STREAM_8_8:
        idempotence = stream.idempotence
        yield from _idempotence_pieces(Idempotence(DURATION_S, IDS_MAX) if idempotence is None else idempotence)


def _listpack(node: Node) -> bytes:
    """Return the listpack of the entries that a node has."""
    fields = node.fields
    texts = [b"%d" % len(node.ids), b"0", b"%d" % len(fields), *fields, b"0"]
    for entry_id, body in zip(node.ids, node.values, strict=True):
        milliseconds, sequence = from_first(node.first_id, entry_id)
        entry = texts_in(body)
        is_same = entry[::2] == fields
        texts += (b"%d" % (SAME_FIELDS if is_same else 0), b"%d" % milliseconds, b"%d" % sequence)
        if is_same:
            texts += entry[1::2]
            texts.append(b"%d" % (len(fields) + 3))
        else:
            texts.append(b"%d" % (len(entry) // 2))
            texts += entry
            texts.append(b"%d" % (len(entry) + 4))
    return listpack_of(texts)


def _group_pieces(name: bytes, group: Group, rdb_type: int) -> Iterator[bytes]:
    read = encoded_length(UNKNOWN if group.read is None else group.read)
    yield encoded_string(name) + _encoded_id(group.last_id) + read + encoded_length(len(group.pending))
    for first in range(0, len(group.pending), PIECE):
        yield b"".join(
            [
                _id_bytes(entry_id) + _time_bytes(delivery.time_ms) + encoded_length(delivery.times)
                for entry_id, delivery in group.pending.items(first, PIECE)
            ]
        )
    consumers = dict(group.consumers.shared)
    if group.released and rdb_type != STREAM_8_8:
        nobody = consumers[b""].copy() if b"" in consumers else Consumer(0)
        consumers = consumers | {b"": nobody}
        for first in range(0, len(group.released), PIECE):
            for _, entry_id in group.released.items(first, PIECE):
                nobody.pending.put(entry_id, None)
            yield b""
    yield encoded_length(len(consumers))
    for consumer, reader in sorted(consumers.items()):
        active = _time_bytes(reader.active_ms) if rdb_type == STREAM_8_8 else b""
        yield encoded_string(consumer) + _time_bytes(reader.seen_ms) + active + encoded_length(len(reader.pending))
        for first in range(0, len(reader.pending), PIECE):
            yield b"".join([_id_bytes(entry_id) for entry_id, _ in reader.pending.items(first, PIECE)])
    if rdb_type == STREAM_8_8:
        yield encoded_length(len(group.released))
        for first in range(0, len(group.released), PIECE):
            yield b"".join([_id_bytes(entry_id) for _, entry_id in group.released.items(first, PIECE)])


def _idempotence_pieces(idempotence: Idempotence) -> Iterator[bytes]:
    yield b"".join(map(encoded_length, (idempotence.duration_s, idempotence.ids_max, len(idempotence))))
    for name, ids in idempotence.producers():
        yield encoded_string(name) + encoded_length(len(ids))
        pairs = [*ids.items()]
        for first in range(0, len(pairs), PIECE):
            yield b"".join([encoded_string(text) + _encoded_id(entry) for text, entry in pairs[first : first + PIECE]])
    yield encoded_length(idempotence.added) + encoded_length(idempotence.duplicates)


def _time_bytes(time_ms: int) -> bytes:
    return time_ms.to_bytes(TIME_BYTES, "little", signed=True)


def _id_bytes(entry_id: int) -> bytes:
    return entry_id.to_bytes(ID_BYTES, "big")


def _encoded_id(entry_id: int) -> bytes:
    milliseconds, sequence = parts_of_id(entry_id)
    return encoded_length(milliseconds) + encoded_length(sequence)


# -- reading -----------------------------------------------------------------------------------------------------------


class _Reader:
    """Reads a body from left to right."""

    def __init__(self, body: bytes, level: int) -> None:
        self.rdb_type = byte_at(body, 0)
        self.is_strict = level < RDB_STREAMS_ARE_READ_AS_IN_REDIS
        """Whether to refuse what the releases before that level refused."""
        self._body = body
        self._at = 1

    def length(self) -> int:
        number, self._at = length_at(self._body, self._at)
        return number

    def counter(self) -> int:
        """Return a counter, limited to a signed 64-bit integer."""
        number = self.length()
        if number >= COUNTER_MAX and self.is_strict:
            raise BadPayload
        return min(number, COUNTER_MAX - 1)

    def count(self) -> int:
        """Return the number of things that follow, each of which takes a byte at least."""
        count = self.length()
        if count > len(self._body) - self._at:
            raise BadPayload
        return count

    def text(self) -> bytes:
        text, self._at = string_at(self._body, self._at)
        return text

    def entry_id(self) -> int:
        """Return an id that is written as two lengths."""
        return self.length() << SEQUENCE_BITS | self.length()

    def raw_id(self) -> int:
        return int.from_bytes(self._bytes(ID_BYTES), "big")

    def time_ms(self) -> int:
        return int.from_bytes(self._bytes(TIME_BYTES), "little", signed=True)

    def end(self) -> None:
        """Raise BadPayload if there is more."""
        if self._at != len(self._body):
            raise BadPayload

    def _bytes(self, size: int) -> bytes:
        found = bytes_at(self._body, self._at, size)
        self._at += size
        return found


def stream_of(body: bytes, level: int) -> Stream:
    """Return the stream that a body holds. Raise BadPayload."""
    stream = Stream()
    extend_stream(stream, body, is_last=True, level=level)
    return stream


def extend_stream(stream: Stream, body: bytes, *, is_last: bool, level: int) -> None:
    """Add the nodes of a body to a stream. Only the last body has counters and groups. Raise BadPayload."""
    reader = _Reader(body, level)
    if reader.rdb_type > STREAM_7_2 and reader.is_strict:
        raise BadPayload
    for _ in paced(range(reader.count())):
        first = reader.text()
        if len(first) != ID_BYTES:
            raise BadPayload
        node = node_of(int.from_bytes(first, "big"), reader.text(), is_strict=reader.is_strict)
        if not node.ids:
            continue  # XTRIM MINID leaves such a node if the node's last entry was deleted before.
        if node.ids[0] <= (stream.entries.last or 0):
            raise BadPayload
        stream.load_node(node)
        stream.last_id, stream.added = node.ids[-1], len(stream.entries)
    if is_last:
        _read_state(reader, stream)
    reader.end()


def _read_state(reader: _Reader, stream: Stream) -> None:
    count, last_id = reader.length(), reader.entry_id()
    stream.last_id, stream.added = max(last_id, stream.entries.last or 0), len(stream.entries)
    if reader.is_strict and (count, last_id) != (stream.added, stream.last_id):
        raise BadPayload
    if reader.rdb_type >= STREAM_7_0:
        reader.entry_id()  # the first id, which the nodes already have
        stream.deleted_id, stream.added = reader.entry_id(), reader.counter()
    for _ in each(range(reader.count())):
        _read_group(reader, stream)
    if reader.rdb_type >= STREAM_8_6:
        _read_idempotence(reader, stream)


def _read_idempotence(reader: _Reader, stream: Stream) -> None:
    idempotence = Idempotence(reader.length(), reader.length())
    if idempotence.duration_s not in DURATIONS_S or idempotence.ids_max not in SIZES:
        raise BadPayload
    for _ in paced(range(reader.count())):
        name = reader.text()
        idempotence.load(name, {reader.text(): reader.entry_id() for _ in each(range(reader.count()))})
    idempotence.added, idempotence.duplicates = reader.counter(), reader.counter()
    # Redis writes this part for every stream, also one that has never used it.
    if len(idempotence) or idempotence.head != (DURATION_S, IDS_MAX, 0, 0):
        stream.idempotence = idempotence


def node_of(first_id: int, listpack: bytes, *, is_strict: bool) -> Node:
    """Return the node that a listpack holds. Raise BadPayload."""
    parts = stream_node(first_id, listpack)
    if parts is None:
        return any_node(first_id, listpack, is_strict=is_strict)
    ids, bodies, fields, last_id, deleted, listpack_bytes = parts
    size = _kept_size(listpack_bytes, len(ids), deleted)
    return Node(ids, bodies, Kept(first_id, fields, last_id, len(ids) + deleted, size))


def any_node(first_id: int, listpack: bytes, *, is_strict: bool) -> Node:
    """Like ``node_of``. It also reads the unusual and damaged nodes that the compiled code leaves out."""
    texts = texts_of_listpack(listpack)
    try:
        count, deleted, field_count = map(int, texts[:3])
        if field_count < 1:
            raise BadPayload
        fields, at = texts[3 : 3 + field_count], 4 + field_count
        ids: list[int] = []
        bodies: list[bytes] = []
        last_id, had = 0, 0
        while at < len(texts):
            flags, milliseconds, sequence = map(int, texts[at : at + 3])
            at += 3
            if flags & SAME_FIELDS:
                values = texts[at : at + field_count]
                entry = [text for pair in zip(fields, values, strict=True) for text in pair]
                at, elements = at + field_count, field_count + 3
            else:
                size = 2 * int(texts[at])
                entry = texts[at + 1 : at + 1 + size]
                at, elements = at + 1 + size, size + 4
            if int(texts[at]) != elements or not entry or len(entry) % 2:
                raise BadPayload
            at += 1
            last_id = _id_at(first_id, milliseconds, sequence)
            had += 1
            if had > 2 * len(texts):
                # A negative number of fields leads backwards. There are only so many positions, the negative ones
                # included, so one has come up twice and the loop would never end.
                raise BadPayload
            if not flags & DELETED:
                ids.append(last_id)
                bodies.append(body_of(entry))
    except ValueError, IndexError:
        raise BadPayload from None
    if is_strict and (not ids or (len(ids), had) != (count, count + deleted)):
        raise BadPayload
    if any(one >= next_id for one, next_id in pairwise(ids)):
        raise BadPayload
    size = _kept_size(len(listpack_of(texts)), count, deleted)
    return Node(ids, bodies, Kept(first_id, fields, last_id, had, size))


def _kept_size(listpack_bytes: int, count: int, deleted: int) -> int:
    """Return ``Kept.size``, in which each of the two counts takes two bytes."""
    return listpack_bytes - number_bytes(count) - number_bytes(deleted) + 4


def _id_at(first_id: int, milliseconds: int, sequence: int) -> int:
    """Return the id at an offset from the master id."""
    first_ms, first_sequence = parts_of_id(first_id)
    return (first_ms + milliseconds & SEQUENCE_MAX) << SEQUENCE_BITS | first_sequence + sequence & SEQUENCE_MAX


def _read_group(reader: _Reader, stream: Stream) -> None:
    rdb_type = reader.rdb_type
    name, last_id = reader.text(), reader.entry_id()
    read = stream.count_up_to(last_id) if rdb_type == STREAM_5 else reader.length()
    group = Group(last_id, None if read is None or read >= COUNTER_MAX else read)
    if name in stream.groups:
        raise BadPayload
    stream.add_group(name, group)
    deliveries: IdMap[tuple[int, int]] = IdMap()
    for _ in each(range(reader.count())):
        if not deliveries.put(reader.raw_id(), (reader.time_ms(), reader.counter())):
            raise BadPayload
    for _ in range(reader.count()):
        consumer = reader.text()
        if consumer in group.consumers:
            raise BadPayload
        seen_ms = reader.time_ms()
        active_ms = reader.time_ms() if rdb_type >= STREAM_7_2 else seen_ms
        stream.add_consumer(group, consumer, seen_ms).active_ms = active_ms
        for _ in each(range(reader.count())):
            entry_id = reader.raw_id()
            given = deliveries.pop(entry_id)
            if given is None:
                raise BadPayload
            stream.deliver(group, entry_id, Delivery(consumer, *given))
    if rdb_type >= STREAM_8_8:
        for _ in each(range(reader.count())):
            entry_id = reader.raw_id()
            given = deliveries.pop(entry_id)
            if given is None:
                raise BadPayload
            stream.release(group, entry_id, given[1])
    if len(deliveries):
        raise BadPayload  # every other pending entry must belong to a consumer
