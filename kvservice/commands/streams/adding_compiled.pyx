# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The fast path of XADD: the id is ``*``, the only option is MAXLEN, the stream exists, and its last node has room.

Everything else goes to the command's function in entries.py, as do the cases that collections_compiled declines.

Guarantees: the same replies, streams and accounting as that function.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from kvservice.commands.base.collections_compiled cimport changeable, thresholds_of
from kvservice.protocol.integers cimport spells_integer
from kvservice.keyspace.database_compiled cimport changed_in_place
from kvservice.structures.entries cimport Id, id_of, measured, number_of, packed, shown
from libc.stdint cimport uint64_t

from kvservice.structures import Stream
from kvservice.structures.stream_nodes import ENTRY_BYTES

cdef object _xadd
cdef Py_ssize_t _entry_bytes = ENTRY_BYTES
cdef uint64_t _sequence_max = <uint64_t>-1


def take_xadd(xadd):
    """Register the function that handles all other cases."""
    global _xadd
    _xadd = xadd


cdef inline bint _is_mark(bytes word, char mark) noexcept:
    return PyBytes_GET_SIZE(word) == 1 and PyBytes_AS_STRING(word)[0] == mark


cdef Py_ssize_t _id_position(object args, long long* length_max, bint* is_approximate) except -1:
    """Parse ``[MAXLEN [=|~] length] *``; return the position of the id, or 0 for all else. No MAXLEN gives -1."""
    cdef Py_ssize_t at = 3
    cdef bytes word = args[2]
    length_max[0], is_approximate[0] = -1, False
    if _is_mark(word, c"*"):
        return 2
    if len(args) < 7 or PyBytes_GET_SIZE(word) != 6 or (word != b"MAXLEN" and word.upper() != b"MAXLEN"):
        return 0
    is_approximate[0] = _is_mark(args[at], c"~")
    at += is_approximate[0] or _is_mark(args[at], c"=")
    word = args[at]
    if not spells_integer(PyBytes_AS_STRING(word), PyBytes_GET_SIZE(word), length_max) or length_max[0] < 0:
        return 0
    return at + 1 if _is_mark(args[at + 1], c"*") else 0


def xadd(ctx, args):
    """Add an entry to a stream, and trim it if that is asked for; answer the entry's id."""
    cdef object db = ctx.db, stream, entries, blocks, node, entry_id
    cdef list texts
    cdef Py_ssize_t count = len(args), size = 0, had, node_bytes, entries_max, bytes_max
    cdef Id last, entry
    cdef long long length_max, excess
    cdef bint is_approximate
    cdef Py_ssize_t first = _id_position(args, &length_max, &is_approximate) + 1
    if first == 1 or first == count or (count - first) % 2:
        return _xadd(ctx, args)
    stream = changeable(db, args[1], Stream)
    if stream is None or ctx.on_event is not None:
        return _xadd(ctx, args)
    entries = stream.entries
    blocks = entries._blocks
    texts = list(args[first:])
    for text in texts:
        size += PyBytes_GET_SIZE(text)
    limits = thresholds_of(ctx)
    last = id_of(stream.last_id)
    if not len(blocks) or last.sequence == _sequence_max:
        return _xadd(ctx, args)
    node = blocks[len(blocks) - 1]
    had, node_bytes = node.had, node.size
    entries_max, bytes_max = limits.stream_node_max_entries, limits.stream_node_max_bytes
    # If the node has had more entries, its own method computes its length.
    if had >= min(entries_max, 128) or node_bytes + size >= bytes_max:
        return _xadd(ctx, args)
    excess = <long long>entries.n + 1 - length_max if length_max >= 0 else 0
    # ``~`` removes only whole nodes, which is due once in a node's worth of entries.
    if is_approximate and excess > 0 and excess >= <long long>blocks[0].count:
        return _xadd(ctx, args)
    cost = entries.heap
    if node.owner is not entries._owner or node.digest is not None:
        node = entries._own(len(blocks) - 1)
    entry.milliseconds, entry.sequence = ctx.clock.now_ms, 0
    if entry.milliseconds <= last.milliseconds:
        entry.milliseconds, entry.sequence = last.milliseconds, last.sequence + 1
    entry_id = number_of(entry)
    body = packed(texts)
    (<list>node.ids).append(entry_id)
    (<list>node.values).append(body)
    node.had = had + 1
    node.size = node_bytes + measured(id_of(node.first_id), node.fields, entry, texts)
    node.last_id = stream.last_id = entry_id
    entries.n += 1
    stream.added += 1
    entries.heap += _entry_bytes + PyBytes_GET_SIZE(body)
    if excess > 0 and not is_approximate:
        stream.drop_first(excess)
    changed_in_place(db, args[1], entries.heap - cost, 1)
    return shown(entry)
