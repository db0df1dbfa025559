"""Converts streams to and from the RDB format.

Format: the nodes, each a master id and a listpack; the stream's counters; its consumer groups, each with its pending
entries and its consumers with their pending ids. Redis 5 wrote type 15, 7.0 added counters (19), and 7.2 added each
consumer's active time (21).
A node's listpack: the number of live and of deleted entries, the fields of the first entry, and 0. Then for each entry
its flags, its id relative to the master id, its fields and values, and its number of listpack elements. An entry with
the same fields as the first stores only its values.

It writes what Redis 7.0 writes, so that this and every later version can restore it. Deleted entries are omitted.

Guarantees: for any input, reading returns a stream or raises BadPayload.
Leaves to the caller: keeping a stream unchanged while it is written.
Reference: redis/src/rdb.c, rdbSaveObject and rdbLoadObject; redis/src/t_stream.c.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from kvservice.keyspace.pausing import each, paced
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
from kvservice.structures.id_map import IdMap
from kvservice.structures.stream_nodes import Kept, Node, from_first, number_bytes
from kvservice.structures.streams import (
    ID_BYTES,
    SEQUENCE_BITS,
    SEQUENCE_MAX,
    Delivery,
    Group,
    Stream,
    body_of,
    parts_of_id,
    texts_in,
)

STREAM_5, STREAM_7_0, STREAM_7_2 = 15, 19, 21
TYPES: Final = frozenset({STREAM_5, STREAM_7_0, STREAM_7_2})

DELETED, SAME_FIELDS = 1, 2
"""The flags of an entry."""
TIME_BYTES: Final = 8
UNKNOWN: Final = (1 << 64) - 1
"""A group's ``entries-read`` when it is unknown."""
COUNTER_MAX: Final = 1 << 63
PIECE: Final = 500


# -- writing -----------------------------------------------------------------------------------------------------------


def stream_pieces(stream: Stream) -> Iterator[bytes]:
    """Yield a stream's body in pieces."""
    nodes = stream.entries.nodes()
    yield bytes((STREAM_7_0,)) + encoded_length(len(nodes))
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
    for name, group in sorted(stream.groups.items()):
        yield from _group_pieces(name, group)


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


def _group_pieces(name: bytes, group: Group) -> Iterator[bytes]:
    read = encoded_length(UNKNOWN if group.read is None else group.read)
    yield encoded_string(name) + _encoded_id(group.last_id) + read + encoded_length(len(group.pending))
    for first in range(0, len(group.pending), PIECE):
        yield b"".join(
            [
                _id_bytes(entry_id) + _time_bytes(delivery.time_ms) + encoded_length(delivery.times)
                for entry_id, delivery in group.pending.items(first, PIECE)
            ]
        )
    yield encoded_length(len(group.consumers))
    for consumer, reader in sorted(group.consumers.items()):
        yield encoded_string(consumer) + _time_bytes(reader.seen_ms) + encoded_length(len(reader.pending))
        for first in range(0, len(reader.pending), PIECE):
            yield b"".join([_id_bytes(entry_id) for entry_id, _ in reader.pending.items(first, PIECE)])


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

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._at = 1

    def length(self) -> int:
        number, self._at = length_at(self._body, self._at)
        return number

    def counter(self) -> int:
        """Return a counter, which must fit into a signed 64-bit integer."""
        number = self.length()
        if number >= COUNTER_MAX:
            raise BadPayload
        return number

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


def stream_of(body: bytes) -> Stream:
    """Return the stream that a body holds. Raise BadPayload."""
    stream = Stream()
    extend_stream(stream, body, is_last=True)
    return stream


def extend_stream(stream: Stream, body: bytes, *, is_last: bool) -> None:
    """Add the nodes of a body to a stream. Only the last body has counters and groups. Raise BadPayload."""
    rdb_type, reader = byte_at(body, 0), _Reader(body)
    for _ in paced(range(reader.count())):
        first = reader.text()
        if len(first) != ID_BYTES:
            raise BadPayload
        node = _node_of(int.from_bytes(first, "big"), texts_of_listpack(reader.text()))
        if node.ids[0] <= (stream.entries.last or 0):
            raise BadPayload
        stream.load_node(node)
        stream.last_id, stream.added = node.ids[-1], len(stream.entries)
    if is_last:
        _read_state(reader, stream, rdb_type)
    reader.end()


def _read_state(reader: _Reader, stream: Stream, rdb_type: int) -> None:
    count, stream.last_id = reader.length(), reader.entry_id()
    if count != len(stream.entries) or stream.last_id < (stream.entries.last or 0):
        raise BadPayload
    stream.added = count
    if rdb_type != STREAM_5:
        reader.entry_id()  # the first id, which the nodes already have
        stream.deleted_id, stream.added = reader.entry_id(), reader.counter()
    for _ in range(reader.count()):
        _read_group(reader, stream, rdb_type)


def _node_of(first_id: int, texts: list[bytes]) -> Node:
    """Return the node whose listpack has these elements."""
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
            if not flags & DELETED:
                ids.append(last_id)
                bodies.append(body_of(entry))
    except (ValueError, IndexError):
        raise BadPayload from None
    if not ids or (len(ids), had) != (count, count + deleted) or any(one >= next_id for one, next_id in pairwise(ids)):
        raise BadPayload
    size = len(listpack_of(texts)) - number_bytes(count) - number_bytes(deleted) + 4
    return Node(ids, bodies, Kept(first_id, fields, last_id, had, size))


def _id_at(first_id: int, milliseconds: int, sequence: int) -> int:
    """Return the id at an offset from the master id."""
    first_ms, first_sequence = parts_of_id(first_id)
    return (first_ms + milliseconds & SEQUENCE_MAX) << SEQUENCE_BITS | first_sequence + sequence & SEQUENCE_MAX


def _read_group(reader: _Reader, stream: Stream, rdb_type: int) -> None:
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
        active_ms = reader.time_ms() if rdb_type == STREAM_7_2 else seen_ms
        stream.add_consumer(group, consumer, seen_ms).active_ms = active_ms
        for _ in each(range(reader.count())):
            entry_id = reader.raw_id()
            given = deliveries.pop(entry_id)
            if given is None:
                raise BadPayload
            stream.deliver(group, entry_id, Delivery(consumer, *given))
    if len(deliveries):
        raise BadPayload  # every pending entry must belong to a consumer
