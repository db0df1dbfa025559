# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The fast path of XADD: the id is ``*``, the stream exists, and its last node has room.

Everything else goes to the Python fallback in entries.py, as do the cases that collections_compiled declines.

Guarantees: the same replies, streams and accounting as the fallback.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from kvservice.commands.base.collections_compiled cimport changeable
from kvservice.keyspace.database_compiled cimport changed_in_place
from kvservice.structures.entries_compiled cimport Id, id_of, measured, number_of, packed, shown
from libc.stdint cimport uint64_t

from kvservice.state_machine.tables.cluster_settings import ClusterSettings
from kvservice.structures import Stream
from kvservice.structures.streams import ENTRY_BYTES

cdef object _xadd
cdef object _tables = None, _settings = None
"""The settings of the cluster, as the tables of one machine have them."""
cdef Py_ssize_t _entry_bytes = ENTRY_BYTES
cdef uint64_t _sequence_max = <uint64_t>-1


def take_fallback(xadd):
    """Register the Python fallback."""
    global _xadd
    _xadd = xadd


def xadd(ctx, args):
    """Add an entry to a stream, and trim it if that is asked for; answer the entry's id."""
    global _tables, _settings
    cdef object db = ctx.db, stream, entries, node, entry_id
    cdef bytes mark = args[2]
    cdef list texts, blocks
    cdef Py_ssize_t count = len(args), size = 0, growth, had, node_bytes, entries_max, bytes_max
    cdef Id last, entry
    if count < 5 or not count % 2 or PyBytes_GET_SIZE(mark) != 1 or PyBytes_AS_STRING(mark)[0] != c"*":
        return _xadd(ctx, args)
    stream = changeable(db, args[1], Stream)
    if stream is None or ctx.on_event is not None:
        return _xadd(ctx, args)
    entries = stream.entries
    blocks = entries._blocks
    texts = list(args[3:])
    for text in texts:
        size += PyBytes_GET_SIZE(text)
    if ctx.tables is not _tables:
        _tables = ctx.tables
        _settings = _tables.of(ClusterSettings)
    limits = _settings.thresholds
    last = id_of(stream.last_id)
    if not blocks or last.sequence == _sequence_max:
        return _xadd(ctx, args)
    node = blocks[len(blocks) - 1]
    had, node_bytes = node.had, node.size
    entries_max, bytes_max = limits.stream_node_max_entries, limits.stream_node_max_bytes
    # If the node has had more entries, its own method computes its length.
    if node.owner is not entries._owner or had >= min(entries_max, 128) or node_bytes + size >= bytes_max:
        return _xadd(ctx, args)
    entry.milliseconds, entry.sequence = ctx.clock.now_ms, 0
    if entry.milliseconds <= last.milliseconds:
        entry.milliseconds, entry.sequence = last.milliseconds, last.sequence + 1
    entry_id = number_of(entry)
    body = packed(texts)
    (<list>node.ids).append(entry_id)
    (<list>node.values).append(body)
    node.digest = None
    node.had = had + 1
    node.size = node_bytes + measured(id_of(node.first_id), node.fields, entry, texts)
    node.last_id = stream.last_id = entry_id
    entries.n += 1
    stream.added += 1
    growth = _entry_bytes + PyBytes_GET_SIZE(body)
    stream.heap += growth
    changed_in_place(db, args[1], growth, 1)
    return shown(entry)
