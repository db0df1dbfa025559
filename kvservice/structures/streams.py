"""Streams: entries ordered by id, and their consumer groups.

An id is one integer: milliseconds · 2^64 + sequence. The fields and values of an entry are one MessagePack array.

As for every collection, ``items`` serializes the stream into pieces and ``extend`` reads them back. The first byte of a
piece says what it holds. The first piece describes the stream itself, so ``len`` is never 0 and the key of a stream
without entries is not deleted.

Guarantees: a copy shares its blocks, groups and consumers until they change, and is independent of the original.
Leaves to the caller: passing ascending ids to ``add``, and the semantics of commands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

import google_crc32c
import msgspec

from kvservice.structures.entries import add_entry, stream_cost
from kvservice.structures.id_map import ALL, DigestedIdMap, IdMap
from kvservice.structures.idempotence import DURATION_S, IDS_MAX, Idempotence
from kvservice.structures.name_map import NameMap
from kvservice.structures.node_compression import ID_BYTES as ID_BYTES
from kvservice.structures.stream_nodes import SEQUENCE_BITS as SEQUENCE_BITS
from kvservice.structures.stream_nodes import SEQUENCE_MAX as SEQUENCE_MAX
from kvservice.structures.stream_nodes import (
    Entries,
    Kept,
    Node,
)
from kvservice.structures.untracked import untracked

ID_BITS: Final = 128
ID_MAX: Final = (1 << ID_BITS) - 1

EMPTY_BYTES: Final = 900
"""What an empty stream costs."""
GROUP_BYTES: Final = 900
CONSUMER_BYTES: Final = 500
DELIVERY_BYTES: Final = 260
"""The cost of a pending entry, which is listed in both its group and its consumer."""

_encode: Final = msgspec.msgpack.Encoder().encode
texts_in: Final = msgspec.msgpack.Decoder(list[bytes]).decode
"""Unpacks the fields and values of an entry, which ``body_of`` has packed."""
_kept_node: Final = msgspec.msgpack.Decoder(tuple[bytes, tuple[list[bytes], bytes, bytes, int, int]]).decode
_STREAM, _NODE, _ENTRY, _GROUP, _CONSUMER, _DELIVERY = b"S", b"N", b"E", b"G", b"C", b"D"
_RELEASED, _IDEMPOTENCE, _PRODUCER = b"R", b"I", b"P"
"""These pieces exist from feature level 3 on."""
_RELEASED_FIRST: Final = -1 << 256
"""Below every key that a delivery time and an id can form in ``Group.by_time``."""


class Delivery(msgspec.Struct, frozen=True, gc=False):
    """A pending entry: delivered, but not acknowledged. Its repr enters the digest, so its names must not change."""

    consumer: bytes
    time_ms: int
    """Time of the last delivery."""
    times: int
    """The delivery count."""


class Released(msgspec.Struct, frozen=True, gc=False):
    """A pending entry that XNACK took from its consumer. Its repr enters the digest, so its names must not change."""

    turn: int
    """Orders the released entries of a group, which are claimed in the order of their release."""
    times: int

    @property
    def consumer(self) -> bytes:
        """The owner that replies show."""
        return b""

    @property
    def time_ms(self) -> int:
        """The delivery time that replies show, by which the entry has been idle since 1970."""
        return 0


type PendingEntry = Delivery | Released


def place_in_time(entry_id: int, pending: PendingEntry) -> int:
    """Return the key of a pending entry in ``Group.by_time``."""
    return _RELEASED_FIRST + pending.turn if isinstance(pending, Released) else pending.time_ms << ID_BITS | entry_id


class Consumer:
    """A consumer of a group."""

    __slots__ = ("active_ms", "pending", "seen_ms")

    def __init__(self, seen_ms: int, active_ms: int = -1) -> None:
        untracked(self)
        self.seen_ms = seen_ms
        """Time of its last attempt to read or claim."""
        self.active_ms = active_ms
        """Time of its last successful read or claim; -1 if there was none."""
        self.pending: IdMap[None] = IdMap()

    def copy(self) -> Consumer:
        """Return an independent copy."""
        new = Consumer(self.seen_ms, self.active_ms)
        new.pending = self.pending.copy()
        return new


class Group:
    """A consumer group."""

    __slots__ = ("by_time", "consumers", "last_id", "pending", "read", "released")

    def __init__(self, last_id: int, read: int | None) -> None:
        untracked(self)
        self.last_id = last_id
        """The id of the last delivered entry."""
        self.read = read
        """How many entries were read, as Redis counts them for the lag; None if that is not known."""
        self.pending: DigestedIdMap[PendingEntry] = DigestedIdMap()
        self.released: IdMap[int] = IdMap()
        """The ids of the released entries, by turn."""
        self.by_time: IdMap[int] | None = None
        """An index of the pending ids in the order in which XREADGROUP CLAIM takes them. It may lack deleted entries.
        Only CLAIM builds it, and no snapshot has it, so one node may have it and another not."""
        self.consumers: NameMap[Consumer] = NameMap()

    def copy(self) -> Group:
        """Return an independent copy."""
        new = Group(self.last_id, self.read)
        new.pending, new.released = self.pending.copy(), self.released.copy()
        new.by_time = None if self.by_time is None else self.by_time.copy()
        new.consumers = self.consumers.copy()
        return new

    @property
    def cost(self) -> int:
        """Estimated memory in bytes, without the names."""
        return GROUP_BYTES + CONSUMER_BYTES * len(self.consumers) + DELIVERY_BYTES * len(self.pending)

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped group; return whether more is left."""
        # The lists of the consumers go first and at once. That frees no id, because ``pending`` has them too.
        self.consumers = NameMap()
        has_index = self.by_time is not None and self.by_time.free(blocks)
        return has_index or self.released.free(blocks) or self.pending.free(blocks)

    def index(self, entry_id: int, pending: PendingEntry) -> None:
        """Add a pending entry to ``by_time``, if that exists."""
        if self.by_time is not None:
            self.by_time.put(place_in_time(entry_id, pending), entry_id)

    def disown(self, entry_id: int, pending: PendingEntry) -> None:
        """Remove a pending entry from everything but ``pending``."""
        if isinstance(pending, Released):
            self.released.pop(pending.turn)
        else:
            self.consumers[pending.consumer].pending.pop(entry_id)
        if self.by_time is not None:
            self.by_time.pop(place_in_time(entry_id, pending))


class Stream(msgspec.Struct, gc=False, eq=False):
    """One stream."""

    entries: Entries = msgspec.field(default_factory=Entries)
    """The packed fields and values of each entry; ``texts_of`` unpacks them."""
    last_id: int = 0
    """The highest id ever added."""
    deleted_id: int = 0
    """The highest id that was deleted."""
    added: int = 0
    """How many entries were ever added."""
    groups: NameMap[Group] = msgspec.field(default_factory=NameMap)
    idempotence: Idempotence | None = None
    """None until the stream is configured for idempotent XADD, or gets one."""
    heap: int = EMPTY_BYTES
    """The cost without ``entries`` and ``idempotence``."""
    encoding: int = 0
    _dropped_groups: list[Group] | None = None
    """The groups that ``free`` has yet to free."""

    def __len__(self) -> int:
        """Return how many pieces ``items`` has; ``len(stream.entries)`` is what XLEN answers."""
        length = 1 + self.entries.n
        for group in self.groups.shared.values():
            length += 1 + len(group.consumers) + len(group.pending)
        return length if self.idempotence is None else length + 1 + len(self.idempotence)

    def __bool__(self) -> bool:
        return True

    if TYPE_CHECKING:

        @property
        def cost(self) -> int:
            """Estimated memory in bytes, updated on every change."""

    else:
        cost = property(stream_cost)

    def __sizeof__(self) -> int:
        return self.cost

    # -- entries ------------------------------------------------------------------------------------------------------

    add = add_entry

    def remove(self, entry_id: int) -> bool:
        """Delete an entry; return whether it existed."""
        if self.entries.pop(entry_id) is None:
            return False
        if entry_id > self.deleted_id:
            self.deleted_id = entry_id
        return True

    def drop(self, entry_id: int) -> bool:
        """Remove an entry as trimming does, which leaves ``deleted_id`` as it is; return whether it existed."""
        return self.entries.pop(entry_id) is not None

    def load_node(self, node: Node) -> None:
        """Append a node with its entries."""
        self.entries.begin(node, node.ids[0])

    def drop_first(self, count: int) -> None:
        """Remove the oldest entries, as trimming does."""
        self.entries.drop_first(count)

    def between(self, first: int, last: int, count: int = ALL) -> list[tuple[int, list[bytes]]]:
        """Return up to ``count`` entries from one id to another, both included, oldest first."""
        return [(entry_id, texts_in(body)) for entry_id, body in self.entries.between(first, last, count)]

    def between_reversed(self, last: int, first: int, count: int = ALL) -> list[tuple[int, list[bytes]]]:
        """Return up to ``count`` entries from one id down to another, both included, newest first."""
        return [(entry_id, texts_in(body)) for entry_id, body in self.entries.between_reversed(last, first, count)]

    def texts_of(self, entry_id: int) -> list[bytes] | None:
        """Return the texts of an entry, or None."""
        body = self.entries.get(entry_id)
        return None if body is None else texts_in(body)

    def count_up_to(self, entry_id: int) -> int | None:
        """Return how many entries were ever added up to an id, or None if deletions make that unknown."""
        first = self.entries.first
        if entry_id == self.last_id or (first is None and entry_id < self.last_id):
            return self.added
        if first is None or entry_id > first or self.deleted_id >= first:
            return None
        return self.added - len(self.entries) + (entry_id == first)

    # -- groups -------------------------------------------------------------------------------------------------------

    def add_group(self, name: bytes, group: Group) -> None:
        """Add a group that has no consumers yet."""
        self.groups[name] = group
        self.heap += GROUP_BYTES + len(name)

    def remove_group(self, name: bytes) -> Group:
        """Remove a group with its consumers, and return it."""
        group = self.groups.pop(name)
        self.heap -= group.cost + len(name) + sum(map(len, group.consumers.shared))
        return group

    def add_consumer(self, group: Group, name: bytes, seen_ms: int) -> Consumer:
        """Add a consumer to a group."""
        consumer = group.consumers[name] = Consumer(seen_ms)
        self.heap += CONSUMER_BYTES + len(name)
        return consumer

    def drop_pending(self, group: Group, consumer: Consumer, count: int) -> None:
        """Remove the first ``count`` of a consumer's pending entries, of which there is at least one."""
        ids = [entry_id for entry_id, _ in consumer.pending.between(0, ID_MAX, count)]
        consumer.pending.drop_first(len(ids))
        group.pending.pop_all(ids)
        group.by_time = None  # The next CLAIM builds it again, and can pause for that.
        self.heap -= DELIVERY_BYTES * len(ids)

    def remove_consumer(self, group: Group, name: bytes) -> None:
        """Remove a consumer that has no pending entries."""
        consumer = group.consumers.pop(name)
        assert not consumer.pending, "its entries would stay pending in the group"
        self.heap -= CONSUMER_BYTES + len(name)

    def deliver(self, group: Group, entry_id: int, delivery: Delivery) -> None:
        """Make an entry pending for a consumer, taking it from any previous owner."""
        before = group.pending.get(entry_id)
        if before is None:
            self.heap += DELIVERY_BYTES
        else:
            group.disown(entry_id, before)
        group.pending.put(entry_id, delivery)
        group.consumers[delivery.consumer].pending.put(entry_id, None)
        group.index(entry_id, delivery)

    def release(self, group: Group, entry_id: int, times: int) -> None:
        """Make an entry pending without an owner, behind the group's other released entries."""
        self._put_released(group, entry_id, Released((group.released.last or 0) + 1, times))

    def _put_released(self, group: Group, entry_id: int, released: Released) -> None:
        before = group.pending.get(entry_id)
        if before is None:
            self.heap += DELIVERY_BYTES
        else:
            group.disown(entry_id, before)
        group.pending.put(entry_id, released)
        group.released.put(released.turn, entry_id)
        group.index(entry_id, released)

    def deliver_all(self, group: Group, ids: list[int], delivery: Delivery) -> None:
        """Make ascending entries pending for a consumer, which counts as its activity. Hot path."""
        consumer = group.consumers[delivery.consumer]
        consumer.active_ms = delivery.time_ms
        if (group.pending.last or 0) >= ids[0] or group.by_time is not None:
            for entry_id in ids:
                self.deliver(group, entry_id, delivery)
            return
        group.pending.put_above(ids, delivery)
        consumer.pending.put_above(ids, None)
        self.heap += DELIVERY_BYTES * len(ids)

    def deliver_again(self, group: Group, ids: list[int], after: Callable[[PendingEntry], Delivery]) -> None:
        """Update ascending pending entries that keep their consumer."""
        if group.by_time is None:
            group.pending.change_all(ids, after)
            return
        for entry_id, last in zip(ids, group.pending.values_of(ids), strict=True):
            assert last is not None, "what a consumer has pending is pending in its group"
            self.deliver(group, entry_id, after(last))

    def confirm(self, group: Group, entry_id: int) -> bool:
        """Acknowledge an entry; return whether it was pending."""
        delivery = group.pending.pop(entry_id)
        if delivery is None:
            return False
        group.disown(entry_id, delivery)
        self.heap -= DELIVERY_BYTES
        return True

    # -- the methods of all collections -------------------------------------------------------------------------------

    def copy(self) -> Stream:
        """Return an independent copy."""
        entries, groups = self.entries.copy(), self.groups.copy()
        idempotence = None if self.idempotence is None else self.idempotence.copy()
        return Stream(entries, self.last_id, self.deleted_id, self.added, groups, idempotence, self.heap, self.encoding)

    def items(self) -> list[bytes]:
        """Return all pieces. They have no positions, because finding one would have to sort the names each time."""
        return [*self.pieces()]

    def pieces(self) -> Iterator[bytes]:
        """Yield all pieces. The stream must not change meanwhile."""
        yield _STREAM + _encode([_id_bytes(self.last_id), _id_bytes(self.deleted_id), self.added])
        for node in self.entries.nodes():
            yield from _node_pieces(node)
        groups = self.groups.shared
        for name in sorted(groups):
            yield from _group_pieces(name, groups[name])
        if self.idempotence is not None:
            yield _IDEMPOTENCE + _encode(self.idempotence.head)
            for name, ids in self.idempotence.producers():
                yield _PRODUCER + _encode([name, [(each, _id_bytes(entry_id)) for each, entry_id in ids.items()]])

    def extend(self, items: list[bytes]) -> None:
        """Add pieces that ``items`` returned, in order."""
        for item in items:
            kind, rest = item[:1], item[1:]
            if kind == _ENTRY:
                self.entries.append(int.from_bytes(rest[:ID_BYTES], "big"), rest[ID_BYTES:])
            elif kind == _NODE:
                entry_id, body, kept = _node_of(rest)
                self.load_node(Node([entry_id], [body], kept))
            elif kind == _STREAM:
                last, deleted, self.added = msgspec.msgpack.decode(rest)
                self.last_id, self.deleted_id = int.from_bytes(last, "big"), int.from_bytes(deleted, "big")
            elif kind == _GROUP:
                name, last, read = msgspec.msgpack.decode(rest)
                self.add_group(name, Group(int.from_bytes(last, "big"), read))
            elif kind == _CONSUMER:
                name, consumer, seen_ms, active_ms = msgspec.msgpack.decode(rest)
                self._consumer_of(name, consumer, seen_ms).active_ms = active_ms
            elif kind == _DELIVERY:
                name, *delivery = msgspec.msgpack.decode(rest[ID_BYTES:])
                self._consumer_of(name, delivery[0], 0)
                self.deliver(self.groups[name], int.from_bytes(rest[:ID_BYTES], "big"), Delivery(*delivery))
            else:
                self._load_newer(kind, rest)

    def _load_newer(self, kind: bytes, rest: bytes) -> None:
        """Add a piece of feature level 3."""
        if kind == _RELEASED:
            name, *released = msgspec.msgpack.decode(rest[ID_BYTES:])
            self._put_released(self._group_of(name), int.from_bytes(rest[:ID_BYTES], "big"), Released(*released))
        elif kind == _IDEMPOTENCE:
            self.idempotence = Idempotence(*msgspec.msgpack.decode(rest))
        elif kind == _PRODUCER:
            name, ids = msgspec.msgpack.decode(rest)
            if self.idempotence is None:
                self.idempotence = Idempotence(DURATION_S, IDS_MAX)
            self.idempotence.load(name, {each: int.from_bytes(entry_id, "big") for each, entry_id in ids})
        else:
            raise ValueError(f"unknown part of a stream: {kind!r}")

    def _group_of(self, name: bytes) -> Group:
        """Return a group, creating it if a piece is loaded without the earlier ones."""
        if name not in self.groups:
            self.add_group(name, Group(0, None))
        return self.groups[name]

    def _consumer_of(self, group_name: bytes, name: bytes, seen_ms: int) -> Consumer:
        """Return a consumer, creating it if a piece is loaded without the earlier ones."""
        group = self._group_of(group_name)
        return group.consumers.get(name) or self.add_consumer(group, name, seen_ms)

    def digest(self) -> int:
        """Return a checksum of the content. Each block caches its own until it changes."""
        total = int(google_crc32c.value(repr((self.last_id, self.deleted_id, self.added)).encode()))
        total += self.entries.digest()
        for name, group in self.groups.shared.items():
            consumers = [(each, by.seen_ms, by.active_ms) for each, by in sorted(group.consumers.shared.items())]
            total += int(google_crc32c.value(repr((name, group.last_id, group.read, consumers)).encode()))
            total += group.pending.digest() * (google_crc32c.value(name) | 1)
        if self.idempotence is not None:
            total += self.idempotence.digest()
        return total & ALL

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped stream; return whether more is left."""
        if self.groups:
            # Small groups go at once, so that later calls need not look at them again.
            large = [name for name, group in self.groups.shared.items() if group.pending.n > blocks]
            self._dropped_groups = [self.groups[name] for name in large]
            self.groups = NameMap()
        while self._dropped_groups:
            if self._dropped_groups[-1].free(blocks):
                return True
            self._dropped_groups.pop()
        if self.idempotence is not None and self.idempotence.free(blocks):
            return True
        return self.entries.free(blocks)


def parts_of_id(entry_id: int) -> tuple[int, int]:
    """Return the milliseconds and the sequence of an id."""
    return entry_id >> SEQUENCE_BITS, entry_id & SEQUENCE_MAX


def entries_among(pieces: list[bytes]) -> list[tuple[int, list[bytes]]]:
    """Return the entries among pieces that ``items`` returned."""
    found: list[tuple[int, list[bytes]]] = []
    for piece in pieces:
        if piece[:1] == _ENTRY:
            found.append((int.from_bytes(piece[1 : 1 + ID_BYTES], "big"), texts_in(piece[1 + ID_BYTES :])))
        elif piece[:1] == _NODE:
            entry_id, body, _ = _node_of(piece[1:])
            found.append((entry_id, texts_in(body)))
    return found


def _group_pieces(name: bytes, group: Group) -> Iterator[bytes]:
    yield _GROUP + _encode([name, _id_bytes(group.last_id), group.read])
    consumers = group.consumers.shared
    for each in sorted(consumers):
        yield _CONSUMER + _encode([name, each, consumers[each].seen_ms, consumers[each].active_ms])
    for entry_id, pending in group.pending:
        kind = _RELEASED if isinstance(pending, Released) else _DELIVERY
        yield kind + _id_bytes(entry_id) + _encode([name, *msgspec.structs.astuple(pending)])


def _node_pieces(node: Node) -> Iterator[bytes]:
    ids, bodies = node.ids, node.values
    kept = (node.fields, _id_bytes(node.first_id), _id_bytes(node.last_id), node.had, node.size)
    yield _NODE + _id_bytes(ids[0]) + _encode([bodies[0], kept])
    for entry_id, body in zip(ids[1:], bodies[1:], strict=True):
        yield _ENTRY + _id_bytes(entry_id) + body


def _node_of(piece: bytes) -> tuple[int, bytes, Kept]:
    """Return the id and body of a node's first entry, and the node's metadata."""
    body, (fields, first, last, had, size) = _kept_node(piece[ID_BYTES:])
    kept = Kept(int.from_bytes(first, "big"), fields, int.from_bytes(last, "big"), had, size)
    return int.from_bytes(piece[:ID_BYTES], "big"), body, kept


def _id_bytes(number: int) -> bytes:
    return number.to_bytes(ID_BYTES, "big")
