# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The fast paths of a consumer's loop: XREADGROUP of the new entries of one stream, and XACK.

Everything else goes to the functions in reading_groups.py and pending.py: other arguments, new consumers, reads
long enough to need pauses, groups with an index for CLAIM, XACK in a group with released entries, and every error.

Guarantees: the same replies, streams and accounting as those functions.
"""

from bisect import bisect_left, bisect_right

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from kvservice.structures.entries cimport Id, replies_after, number_of
from libc.stdint cimport uint64_t
from libc.string cimport memchr

from kvservice.commands.base.collections import found, opened
from kvservice.errors import WrongType
from kvservice.keyspace.pausing import PIECE
from kvservice.protocol.reply import NULL_ARRAY, MapReply
from kvservice.structures import Stream
from kvservice.structures.id_map import ALL, FULL
from kvservice.structures.streams import DELIVERY_BYTES, Delivery
from kvservice.commands.streams.progress import note_read

cdef enum:
    # 19 digits are always below 2^64. A count or timeout of 9 digits needs no range check.
    ID_DIGITS_MAX = 19
    OPTION_DIGITS_MAX = 9
    # The Python function limits a longer reply (commands/base/write_replies).
    COPIED_BYTES_MAX = 4 * 1024 * 1024

cdef object _xreadgroup, _xack
cdef Py_ssize_t _delivery_bytes = DELIVERY_BYTES, _full = FULL, _all = ALL, _piece = PIECE
cdef tuple _NO_HINT = (0, 0)


def take_xreadgroup(general):
    """Register the function for all other cases of XREADGROUP."""
    global _xreadgroup
    _xreadgroup = general


def take_xack(general):
    """Register the function for all other cases of XACK."""
    global _xack
    _xack = general


# -- words


cdef bint _is_word(bytes text, const char *word, Py_ssize_t size) noexcept:
    """Return whether a text equals a lowercase word, ignoring case."""
    cdef const char *letters = PyBytes_AS_STRING(text)
    cdef Py_ssize_t at
    if PyBytes_GET_SIZE(text) != size:
        return False
    for at in range(size):
        if letters[at] | 32 != word[at]:
            return False
    return True


cdef bint _read_digits(const char *text, Py_ssize_t size, Py_ssize_t size_max, uint64_t *number) noexcept:
    """Parse a short decimal number without leading zeros; return whether the text is one."""
    cdef Py_ssize_t at
    if not 0 < size <= size_max or (size > 1 and text[0] == c"0"):
        return False
    number[0] = 0
    for at in range(size):
        if not c"0" <= text[at] <= c"9":
            return False
        number[0] = 10 * number[0] + <uint64_t>(text[at] - c"0")
    return True


cdef bint _read_option(bytes text, uint64_t *number) noexcept:
    return _read_digits(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), OPTION_DIGITS_MAX, number)


cdef object _id_in(bytes text):
    """Parse an id in the canonical form ``ms-seq``; return None for any other text."""
    cdef const char *first = PyBytes_AS_STRING(text)
    cdef const char *end = first + PyBytes_GET_SIZE(text)
    cdef const char *dash = <const char *>memchr(first, c"-", end - first)
    cdef Id entry
    if (
        dash == NULL
        or not _read_digits(first, dash - first, ID_DIGITS_MAX, &entry.milliseconds)
        or not _read_digits(dash + 1, end - dash - 1, ID_DIGITS_MAX, &entry.sequence)
    ):
        return None
    return number_of(entry)


# -- what is pending (structures/id_map)


cdef inline bint _is_plain(object pending, object block) except -1:
    """Return whether a block can be changed without copying it, and has no digest to update."""
    return block.owner is pending._owner and block.digest is None


cdef int _put_above(object pending, list ids, object value) except -1:
    """Do what ``IdMap.put_above`` does."""
    cdef list values
    cdef object blocks = pending._blocks, block = blocks[len(blocks) - 1] if len(blocks) else None
    if block is None or not _is_plain(pending, block) or len(<list>block.ids) + len(ids) > _full:
        pending.put_above(ids, value)
        return 0
    (<list>block.ids).extend(ids)
    values = block.values
    for _ in range(len(ids)):
        values.append(value)
    pending.n += len(ids)
    pending._hint = _NO_HINT
    return 0


cdef object _pop(object pending, object number):
    """Do what ``IdMap.pop`` does."""
    cdef object blocks = pending._blocks, firsts = pending._firsts
    cdef list ids
    cdef Py_ssize_t at = bisect_right(firsts, number) - 1, place
    if at < 0:
        return None
    block = blocks[at]
    if not _is_plain(pending, block):
        return pending.pop(number)
    ids = block.ids
    place = bisect_left(ids, number)
    if place == len(ids) or ids[place] != number:
        return None
    del ids[place]
    value = (<list>block.values).pop(place)
    if ids:
        firsts[at] = ids[0]
    else:
        del blocks[at], firsts[at]
    pending.n -= 1
    pending._hint = _NO_HINT
    return value


# -- the commands


cdef inline object _named(object names, object name):
    """Do what ``NameMap.__getitem__`` does."""
    own = names._own
    item = None if own is None else (<dict>own).get(name)
    return names[name] if item is None else item


cdef object _group_at(object ctx, object key, object name):
    """Return a group of the stream at a key for reading, or None."""
    try:
        stream = found(ctx, key, Stream)
    except WrongType:
        return None
    return None if stream is None else stream.groups._items.get(name)


def xreadgroup(ctx, args):
    """Answer, for some streams, what is new to a group, or what a consumer has not confirmed behind an id."""
    cdef Py_ssize_t at = 4, streams_at = len(args) - 3
    cdef uint64_t count = 0, block_ms
    cdef bint keeps_pending = True
    cdef list ids = [], answer
    if streams_at < at or not _is_word(args[1], "group", 5):
        return _xreadgroup(ctx, args)
    while at < streams_at:
        if _is_word(args[at], "noack", 5):
            keeps_pending = False
            at += 1
        elif _is_word(args[at], "count", 5) and _read_option(args[at + 1], &count):
            at += 2
        elif _is_word(args[at], "block", 5) and _read_option(args[at + 1], &block_ms):
            at += 2
        else:
            break
    if at != streams_at or not _is_word(args[at], "streams", 7) or args[at + 2] != b">":
        return _xreadgroup(ctx, args)
    key, name = args[at + 1], args[3]
    group = _group_at(ctx, key, args[2])
    if group is None or name not in <dict>group.consumers._items or group.by_time is not None:
        return _xreadgroup(ctx, args)
    # Opening lets a running snapshot save the stream first.
    stream = opened(ctx, key, Stream)
    group = _named(stream.groups, args[2])
    consumer = _named(group.consumers, name)
    consumer.seen_ms = now_ms = ctx.clock.now_ms
    count = min(<Py_ssize_t>count if count else _all, _piece + 1)
    answer = replies_after(stream.entries, group.last_id, count, ids, COPIED_BYTES_MAX)
    if answer is None or len(ids) > _piece:
        return _xreadgroup(ctx, args)
    ctx.hits += 1
    if not ids:
        return NULL_ARRAY
    read = group.read
    last_id = group.last_id
    # No entry after the group's last one was deleted or trimmed.
    if read is not None and stream.deleted_id < last_id and stream.entries._firsts[0] <= last_id:
        group.read = read + len(ids)
        group.last_id = ids[len(ids) - 1]
    else:
        note_read(stream, group, ids, ctx.tables.level)
    cost = stream.heap
    if keeps_pending:
        _deliver_all(stream, group, consumer, ids, Delivery(name, now_ms, 1))
        consumer.active_ms = now_ms
    ctx.db.resized(cost, stream.heap, 1)
    return MapReply((key, answer))


cdef int _deliver_all(object stream, object group, object consumer, list ids, object delivery) except -1:
    """Do what ``Stream.deliver_all`` does."""
    cdef object blocks = group.pending._blocks
    cdef list last
    if len(blocks):
        last = blocks[len(blocks) - 1].ids
        if last[len(last) - 1] >= ids[0]:
            stream.deliver_all(group, ids, delivery)
            return 0
    _put_above(group.pending, ids, delivery)
    _put_above(consumer.pending, ids, None)
    stream.heap += _delivery_bytes * len(ids)
    return 0


def xack(ctx, args):
    """Confirm entries; answer how many were pending."""
    cdef Py_ssize_t at, confirmed = 0
    cdef list ids = []
    if len(args) > _piece:
        return _xack(ctx, args)
    for at in range(3, len(args)):
        entry_id = _id_in(args[at])
        if entry_id is None:
            return _xack(ctx, args)
        ids.append(entry_id)
    group = _group_at(ctx, args[1], args[2])
    if group is None or group.by_time is not None or group.released.n:
        return _xack(ctx, args)
    stream = opened(ctx, args[1], Stream)
    group = _named(stream.groups, args[2])
    ctx.hits += 1
    for entry_id in ids:
        delivery = _pop(group.pending, entry_id)
        if delivery is not None:
            _pop(_named(group.consumers, delivery.consumer).pending, entry_id)
            confirmed += 1
    if confirmed:
        cost = stream.heap
        stream.heap = cost - _delivery_bytes * confirmed
        ctx.db.resized(cost, stream.heap, confirmed)
    return confirmed
