# cython: nonecheck=True, annotation_typing=False
"""Request-id deduplication: the first reply to each write with a request id, so that a retry does not run it again.

This is replicated state, so every node has the same replies, also after a failover or loading a snapshot. The oldest
are evicted beyond ``REQUESTS_MAX``. At 1,000 such writes a second, that gives a client 100 seconds to retry; a later
retry is refused (tables/retries). Beyond ``BYTES_MAX``, the oldest long replies are dropped and their ids stay. Below
feature level 8 the ids go too. Answers that arrive from another shard keep their age, so that its old ones do not push
out the recent ones of this shard. Whatever this table forgets, a recent reply with data is still found in
tables/held_replies.

From feature level 5 on, a client's id begins with a prefix for its user, so users never share an id. During an upgrade,
one attempt of a request may have the prefix while another lacks it. Those two match if the command is the same.

Guarantees: the same calls give the same content and digest on every node. A retry gets the first reply only if it is
the same command on the same database.
Leaves to the caller: checking before a command runs, and recording after it ran (commands/internal/request_ids).
Reference: Raft thesis, section 6.3. It uses client sessions; calls here have no session, so they carry request ids.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from typing import Final, NamedTuple

import google_crc32c

from kvservice.errors import NoRoomForRetries, OutcomeUnknownError, RequestError, RequestIdExpired
from kvservice.keyspace.pausing import each_of
from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args
from kvservice.state_machine.behaviour_levels import LONG_REPLIES_GO_BEFORE_IDS, REPLIES_ARE_HELD_FOR_RETRIES
from kvservice.state_machine.tables.held_replies import HeldReplies, room_bytes
from kvservice.state_machine.tables.registry import FeatureLevel, StateTables
from kvservice.state_machine.tables.retries import MARK, RetryTable, without_age
from kvservice.state_machine.tables.voter_memory import VoterMemoryTable
from kvservice.structures.untracked import untracked

REQUESTS_MAX: Final = 100_000
BYTES_MAX: Final = 32 * 1024 * 1024
"""About 300 bytes per request, which few replies exceed."""
REPLY_BYTES_MAX: Final = 1024 * 1024
"""A longer reply, such as the old value from a SET, is not kept because it would evict thousands of others."""
SHORT_REPLY_BYTES: Final = 64
"""A reply up to this length stays as long as its id. A table full of them leaves room for six of the longest."""
MEASURED_BYTES_MAX: Final = 128 * REPLY_BYTES_MAX
"""A reply estimated above this is too long without encoding it. The estimate is high for short elements."""
REQUEST_BYTES: Final = 200
"""The overhead of a request: its id, a digest, a tuple, and a dict entry."""
ID_BYTES_MAX: Final = 64
"""A UUID has 36 as text."""
OWNER_MARK: Final = b"\xff"
OWNER_BYTES: Final = 16
"""The length of a user's prefix. No other id is longer than this and begins with the mark, which is not UTF-8."""

DIGEST_BYTES: Final = 16
HAS_READS: Final = b"r"
"""Appended to the digest of a compound command that includes reads."""
_ENCODED_OK: Final = encode_replies([OK])
_HEADS: Final = [b":%d:" % size for size in range(1024)]
"""What precedes a short argument in a digest. Copying such an argument costs less than an update of the hash."""
_crc32c: Final[Callable[[bytes], int]] = google_crc32c.value
_new_hash: Final = blake2b(digest_size=DIGEST_BYTES).copy
_new_tuple: Final = getattr(tuple, "__new__")  # noqa: B009 - Cython would check the class on each call


class RequestIdReused(RequestError):  # noqa: N818 - named like the other errors
    """The request id came with another command."""

    reason = "REQUEST_ID_REUSED"
    default_text = "the request id was used before, for another command; each write needs one of its own"


class ReplyNotKept(OutcomeUnknownError):  # noqa: N818 - named like the other errors
    """The first attempt was executed, but its reply was too long to be kept, or to be kept until now."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLY_NOT_KEPT"
    default_text = "the command was executed when it came first, and its reply has not been kept"


class Answer(NamedTuple):
    """The recorded reply to one request."""

    request_id: bytes
    arguments: bytes
    """Digest of database and command, and HAS_READS if nodes may differ in the reply."""
    reply: bytes
    """Encoded; empty if it was too long."""
    slot: int = NO_SLOT
    """With shards, the slot of the command's keys. The answer moves with it."""
    stamp_ms: int = 0
    """When the request was answered; 0 below feature level 3."""

    @property
    def record(self) -> tuple[bytes | int, ...]:
        """The fields for a snapshot. Without a slot and a time they are those that earlier versions read."""
        return self if self.stamp_ms or self.slot != NO_SLOT else self[:3]

    @property
    def cost(self) -> int:
        """The size in bytes that counts against the limit."""
        return REQUEST_BYTES + len(self.reply)

    @property
    def digest(self) -> int:
        """A checksum of all fields."""
        arguments = self.arguments
        reply = b"" if len(arguments) > DIGEST_BYTES and arguments.endswith(HAS_READS) else self.reply
        return self.slot - NO_SLOT + _crc32c(self.request_id + arguments + reply) + self.stamp_ms


class RequestIdTable:
    """Answers by request id, in the order of arrival. Their time, and then that order, decides which is oldest."""

    def __init__(self, stamp_ms: Callable[[], int] = lambda: 0, tables: StateTables | None = None) -> None:
        self._stamp_ms = stamp_ms
        """Returns the time for a new answer."""
        self._level = FeatureLevel() if tables is None else tables.feature_level
        self._retries = RetryTable() if tables is None else tables.of(RetryTable)
        self._held = HeldReplies() if tables is None else tables.of(HeldReplies)
        self._voters = VoterMemoryTable() if tables is None else tables.of(VoterMemoryTable)
        self._long: OrderedDict[bytes, None] = OrderedDict()
        """The ids of the answers with a long reply."""
        self._answers: OrderedDict[bytes, Answer] = OrderedDict()
        """A plain dict would search for its first item among all those that were removed before it."""
        self._newest_ms = self._late_count = 0
        self._late: dict[bytes, int] = {}
        """The ids of the answers that arrived after a newer one, each with a rising number."""
        self._late_heap: list[tuple[int, int, bytes]] = []
        """Their times, numbers and ids, and those of some that have been removed since."""
        self._by_slot: dict[int, dict[bytes, None]] = {}
        """The ids of the answers that have a slot."""
        self._owners: dict[bytes, int] = {}
        """The number of answers for each user's prefix, and under b"" of those without one."""
        self.bytes_used = 0
        self.digest = 0
        """Sum of the digests of all answers."""

    def take(self, other: RequestIdTable) -> None:
        """Replace the content with that of another table."""
        self._answers, self.bytes_used, self.digest = other._answers, other.bytes_used, other.digest
        self._by_slot, self._newest_ms, self._owners = other._by_slot, other._newest_ms, other._owners
        self._late, self._late_heap, self._late_count = other._late, other._late_heap, other._late_count
        self._long = other._long

    def set_back(self, to_ms: int) -> None:
        """Count later answers as given at ``to_ms``, or they would outlast all new ones."""
        earlier = RequestIdTable()
        for answer in each_of(self.answers()):
            earlier.load(answer._replace(stamp_ms=min(answer.stamp_ms, to_ms)))
        self.take(earlier)

    def __len__(self) -> int:
        return len(self._answers)

    @property
    def is_full(self) -> bool:
        """Whether the next answer may evict one. That stays so once it has happened, unless slots leave."""
        return len(self._answers) >= REQUESTS_MAX or self.bytes_used + REQUEST_BYTES + REPLY_BYTES_MAX > BYTES_MAX

    def knows(self, request_id: bytes) -> bool:
        """Return whether a request is remembered."""
        return request_id in self._answers or request_id in self._held.by_id

    def find(self, request_id: bytes, arguments: bytes) -> Answer | None:
        """Return the answer with this id, or else the one to the same request from the other side of an upgrade."""
        answers = self._answers
        answer = answers.get(request_id)
        if (answer is None or not answer.reply) and (held := self._held.by_id.get(request_id)) is not None:
            return Answer(request_id, held.arguments, held.reply, held.slot)
        if answer is not None:
            return answer
        if owner_of(request_id):
            answer = answers.get(request_id[OWNER_BYTES:])
            return answer if answer is not None and answer.arguments == arguments else None
        for owner in self._owners:
            other = answers.get(owner + request_id) if owner else None
            if other is not None and other.arguments == arguments and (answer is None or other < answer):
                answer = other
        return answer

    def first_reply(self, logged_id: bytes, arguments: bytes) -> tuple[Reply] | None:
        """Return the first reply to a request, or None if it is to run.

        Raise RequestIdReused, ReplyNotKept, RequestIdExpired, or the error that the first attempt got.
        """
        is_retry = logged_id.startswith(MARK)
        request_id = without_age(logged_id) if is_retry else logged_id
        answer = self.find(request_id, arguments)
        if answer is None:
            if request_id in self._retries.slots:
                raise ReplyNotKept
            if is_retry and self._retries.may_have_forgotten(logged_id, self._stamp_ms()):
                raise RequestIdExpired
            return None
        if answer.arguments != arguments:
            raise RequestIdReused
        if not answer.reply:
            raise ReplyNotKept
        [reply] = decode_replies(answer.reply)
        if isinstance(reply, ErrorReply):
            raise reply.cause
        return (reply,)

    def remember(self, logged_id: bytes, arguments: bytes, reply: Reply, slot: int = NO_SLOT) -> None:
        """Record the reply to a new request."""
        self.remember_encoded(logged_id, arguments, encode_kept_reply(reply), slot)

    @property
    def holds_replies(self) -> bool:
        """Whether replies with data are held (tables/held_replies)."""
        return self._level.value >= REPLIES_ARE_HELD_FOR_RETRIES

    @property
    def held_bytes_max(self) -> int:
        """The length of the longest reply that can be held."""
        return min(room_bytes(self._voters), MEASURED_BYTES_MAX)

    def check_room(self, stamp_ms: int) -> None:
        """Raise NoRoomForRetries if an entry with this timestamp can hold no further reply."""
        if not self._held.has_room(self._voters, stamp_ms):
            raise NoRoomForRetries

    def hold(self, logged_id: bytes, arguments: bytes, reply: bytes, slot: int = NO_SLOT) -> None:
        """Record the encoded reply to a new request, and hold it."""
        self.remember_encoded(logged_id, arguments, reply if len(reply) <= REPLY_BYTES_MAX else b"", slot)
        self._held.add(without_age(logged_id), arguments, reply, slot, self._stamp_ms())

    def remember_encoded(self, logged_id: bytes, arguments: bytes, reply: bytes, slot: int = NO_SLOT) -> None:
        """Like ``remember``, for a result of ``encode_kept_reply``."""
        request_id = logged_id
        if logged_id.startswith(MARK):
            request_id = without_age(logged_id)
            self._retries.note_retried(request_id, slot)
        # The constructor of a NamedTuple is Python code, and the garbage collector would visit a whole table of them.
        self.load(untracked(_new_tuple(Answer, (request_id, arguments, reply, slot, self._stamp_ms()))))

    def load(self, answer: Answer) -> None:
        """Append an answer, and evict the oldest ones beyond the limits."""
        request_id, count = answer.request_id, len(self._answers)
        self._answers[request_id] = answer
        assert len(self._answers) > count, "a request is answered once"
        owner = owner_of(request_id)
        self._owners[owner] = self._owners.get(owner, 0) + 1
        self.bytes_used += answer.cost
        self.digest += answer.digest
        if answer.slot != NO_SLOT:
            self._by_slot.setdefault(answer.slot, {})[request_id] = None
        if len(answer.reply) > SHORT_REPLY_BYTES:
            self._long[request_id] = None
        if answer.stamp_ms >= self._newest_ms:
            self._newest_ms = answer.stamp_ms
        else:
            self._late[request_id] = self._late_count = self._late_count + 1
            heappush(self._late_heap, (answer.stamp_ms, self._late_count, request_id))
        self._make_room()

    def _make_room(self) -> None:
        while len(self._answers) > REQUESTS_MAX or self.bytes_used > BYTES_MAX:
            if self._level.value < LONG_REPLIES_GO_BEFORE_IDS:
                self._remove(self._oldest())
            elif self._long and len(self._answers) <= REQUESTS_MAX:
                self._drop_reply(self._long.popitem(last=False)[0])
            elif (stamp_ms := self._remove(self._oldest()).stamp_ms) > self._retries.forgotten_ms:
                self._retries.note_forgotten(stamp_ms)

    def _drop_reply(self, request_id: bytes) -> None:
        answer = self._answers[request_id]
        self._answers[request_id] = bare = answer._replace(reply=b"")
        self.bytes_used += bare.cost - answer.cost
        self.digest += bare.digest - answer.digest

    def _oldest(self) -> bytes:
        """Return the id of the oldest answer. Only a late one can be older than the first."""
        first, heap = next(iter(self._answers)), self._late_heap
        while heap and self._late.get(heap[0][2]) != heap[0][1]:
            heappop(heap)
        return heap[0][2] if heap and heap[0][0] < self._answers[first].stamp_ms else first

    def _remove(self, request_id: bytes) -> Answer:
        answer = self._answers.pop(request_id)
        owner = owner_of(request_id)
        self._owners[owner] = count = self._owners[owner] - 1
        if not count:
            del self._owners[owner]
        self.bytes_used -= answer.cost
        self.digest -= answer.digest
        self._late.pop(request_id, None)
        if len(answer.reply) > SHORT_REPLY_BYTES:
            del self._long[request_id]
        if answer.slot != NO_SLOT:
            del self._by_slot[answer.slot][request_id]
        return answer

    def answers_of(self, slots: Iterable[int]) -> list[Answer]:
        """Return the answers of some slots."""
        return [self._answers[request_id] for slot in slots for request_id in self._by_slot.get(slot, ())]

    def remove_slots(self, slots: Iterable[int]) -> None:
        """Remove the answers of some slots."""
        for answer in self.answers_of(slots):
            self._remove(answer.request_id)
        if len(self._late_heap) > 2 * len(self._late):
            self._late_heap = [each for each in self._late_heap if self._late.get(each[2]) == each[1]]
            heapify(self._late_heap)

    def answers(self) -> list[Answer]:
        """Return all answers, in the order of their arrival; they never change."""
        return list(self._answers.values())


def may_be_pending(reply: Reply) -> bool:
    """Return whether a reply leaves open if its command will run. The table's own errors are final."""
    if not (isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError)):
        return False
    return reply.cause.reason not in (ReplyNotKept.reason, RequestIdExpired.reason)


def prefix_for(user: bytes) -> bytes:
    """Return what the request ids of a user begin with."""
    return OWNER_MARK + blake2b(user, digest_size=OWNER_BYTES - len(OWNER_MARK)).digest()


def owner_of(request_id: bytes) -> bytes:
    """Return the user's prefix of an id; empty if it has none."""
    return request_id[:OWNER_BYTES] if len(request_id) > OWNER_BYTES and request_id.startswith(OWNER_MARK) else b""


def as_sent(request_id: bytes) -> bytes:
    """Return an id without the user's prefix."""
    return request_id[len(owner_of(request_id)) :]


def is_same_id(first: bytes, second: bytes) -> bool:
    """Return whether two ids are equal, or differ only in that one has no user's prefix."""
    return first in (second, as_sent(second)) or as_sent(first) == second


def encode_kept_reply(reply: Reply) -> bytes:
    """Encode a reply for the table; return b"" if it is too long."""
    if reply is OK:
        return _ENCODED_OK
    if size_of(reply) > MEASURED_BYTES_MAX:
        return b""
    encoded = encode_replies([reply])
    return encoded if len(encoded) <= REPLY_BYTES_MAX else b""


def digest_of(db: int, command: Args) -> bytes:
    """Return the digest of a command on a database."""
    digest, parts = _new_hash(), [b"%d" % db if db else b"0"]
    for argument in command:
        size = len(argument)
        if size < len(_HEADS):
            parts.append(_HEADS[size])
            parts.append(argument)
        else:
            digest.update(b"".join(parts) + b":%d:" % size)
            digest.update(argument)
            parts = []
    digest.update(b"".join(parts))
    return digest.digest()
