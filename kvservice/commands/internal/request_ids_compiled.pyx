# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Runs the first attempt of a short ``SET key value`` with a request id, which is what Redan's clients send for a Set.

Guarantees: the same reply and state as the general paths, ``run`` in request_ids.py and ``RequestIdTable.load``.
Leaves to them: other commands, retries, and clusters with shards.
"""

from hashlib import blake2b

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize
from libc.stdio cimport sprintf
from libc.string cimport memcpy

from google_crc32c import value as crc32c

from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.reply import OK
from kvservice.state_machine.tables import request_ids, retries
from kvservice.state_machine.tables.shards import ShardTable
from replication.feature_level import LEVEL_8

cdef extern from "Python.h":
    void PyObject_GC_UnTrack(void* container)

cdef enum:
    # Of key and value together, which are copied to the stack. With more, hashing them is most of the cost.
    BYTES_MAX = 4096
    # The name, three numbers and their separators.
    HEADS_BYTES = 64

cdef Py_ssize_t OWNER_BYTES = request_ids.OWNER_BYTES, DIGEST_BYTES = request_ids.DIGEST_BYTES
cdef Py_ssize_t REQUEST_BYTES = request_ids.REQUEST_BYTES, SHORT_REPLY_BYTES = request_ids.SHORT_REPLY_BYTES
cdef char RETRY_BYTE = <char><int>retries.MARK[0]
cdef int NOTES_FORGOTTEN_FROM = LEVEL_8
cdef bytes OWNER_MARK = request_ids.OWNER_MARK, ENCODED_OK = request_ids.encode_kept_reply(OK)
cdef object Answer = request_ids.Answer, RequestIdTable = request_ids.RequestIdTable
cdef object _new_tuple = getattr(tuple, "__new__")
cdef object _new_hash = blake2b(digest_size=DIGEST_BYTES).copy


def in_front_of(general):
    """Return a function for REDAN.ONCE that leaves to ``general`` whatever it does not handle."""

    def run(context, args):
        reply = _set_once(context, args) if len(args) == 5 and args[2] == b"SET" else None
        return general(context, args) if reply is None else reply

    return run


cdef object _set_once(object context, object args):
    """Run the SET and remember and return its reply; None, with nothing changed, if it is left to Python."""
    request_id, key, value = args[1], args[3], args[4]
    if not (PyBytes_CheckExact(request_id) and PyBytes_CheckExact(key) and PyBytes_CheckExact(value)):
        return None
    if PyBytes_AS_STRING(request_id)[0] == RETRY_BYTE:
        return None
    shards = context.tables._tables[ShardTable]
    if len(key) + len(value) > BYTES_MAX or shards.plan is not None or shards.owned is not None:
        return None
    table = context.request_ids
    if type(table) is not RequestIdTable:
        # A draft's table holds only the ids that the draft has added.
        return None
    cdef dict owners = table._owners
    cdef bytes owner = _owner_of(request_id), arguments = _digest_of(context.db.index, key, value)
    if request_id in table._answers or request_id in table._retries._slots:
        return None
    # Another id can match only while the table has ids from the other side of an upgrade.
    cdef bint is_mixed = b"" in owners if owner else len(owners) > (b"" in owners)
    if (is_mixed or _owner_of(request_id[len(owner) :])) and table.find(request_id, arguments) is not None:
        return None
    reply = context.call(args[2:])
    if reply is not OK:
        table.remember(request_id, arguments, reply, NO_SLOT)
        return reply
    answer = _new_tuple(Answer, (request_id, arguments, ENCODED_OK, NO_SLOT, table._stamp_ms()))
    # It cannot be part of a cycle, and the collector would otherwise visit a whole table of them.
    PyObject_GC_UnTrack(<void*>answer)
    _load(table, <tuple>answer, owner)
    return reply


cdef int _load(object table, tuple answer, bytes owner) except -1:
    """Mirror ``RequestIdTable.load``, and call it unless all answers are in the order of their times, without slots."""
    if answer[4] < table._newest_ms or table._late_heap or table._by_slot:
        table.load(answer)
        return 0
    answers = table._answers
    cdef dict owners = table._owners
    cdef long long used = table.bytes_used + REQUEST_BYTES + len(answer[2]), change = _checksum(answer)
    answers[answer[0]] = answer
    owners[owner] = owners.get(owner, 0) + 1
    table._newest_ms = answer[4]
    if len(answers) > request_ids.REQUESTS_MAX:
        oldest = answers.popitem(False)[1]
        owner = _owner_of(oldest[0])
        owners[owner] -= 1
        if not owners[owner]:
            del owners[owner]
        used -= REQUEST_BYTES + len(oldest[2])
        change -= _checksum(<tuple>oldest)
        if len(oldest[2]) > SHORT_REPLY_BYTES:
            del table._long[oldest[0]]
        if <int>table._level.value >= NOTES_FORGOTTEN_FROM and oldest[4] > table._retries.forgotten_ms:
            table._retries.forgotten_ms = oldest[4]
    table.bytes_used = used
    table.digest += change
    if used > request_ids.BYTES_MAX:
        table._make_room()
    return 0


cdef long long _checksum(tuple answer) except? -1:
    """Mirror ``Answer.digest`` for an answer without a slot."""
    if len(answer[1]) > DIGEST_BYTES:
        return (<object>answer).digest
    return crc32c(answer[0] + answer[1] + answer[2]) + answer[4]


cdef bytes _owner_of(bytes request_id):
    return request_id[:OWNER_BYTES] if len(request_id) > OWNER_BYTES and request_id[0] == OWNER_MARK[0] else b""


cdef bytes _digest_of(int db, bytes key, bytes value):
    cdef char[BYTES_MAX + HEADS_BYTES] text
    cdef Py_ssize_t size = sprintf(text, "%d:3:SET:%d:", db, <int>len(key))
    memcpy(text + size, PyBytes_AS_STRING(key), len(key))
    size += len(key)
    size += sprintf(text + size, ":%d:", <int>len(value))
    memcpy(text + size, PyBytes_AS_STRING(value), len(value))
    digest = _new_hash()
    digest.update(PyBytes_FromStringAndSize(text, size + len(value)))
    return digest.digest()
