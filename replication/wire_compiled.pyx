# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The fast path of replication/wire: requests that hold only appends, heartbeats and their replies.

Guarantees: ``encode`` gives the bytes that protobuf gives. ``decode`` accepts only valid requests with their fields in
the order of ``encode``, and gives the messages that the Python decoder gives. Both return None for anything else.
Leaves to the caller: all other requests, and saying what is wrong with an invalid one.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy, memmove

from replication.protobuf cimport Reader, put_number, put_varint, take_flag, take_number, take_part

from msgspec import structs as _structs

from replication.core import messages as _messages

cdef object astuple = _structs.astuple
cdef object AppendEntries = _messages.AppendEntries
cdef object AppendReply = _messages.AppendReply
cdef object Entry = _messages.Entry
cdef object Heartbeat = _messages.Heartbeat
cdef object HeartbeatReply = _messages.HeartbeatReply
cdef uint64_t KIND_COUNT = len(_messages.EntryKind)

cdef enum:
    # The tags of length-delimited fields in raft.proto: the field's number << 3 | 2.
    MESSAGES = 0x12
    PAYLOADS = 0x22
    APPEND = 0x1A
    APPEND_REPLY = 0x22
    HEARTBEAT = 0x42
    HEARTBEAT_REPLY = 0x4A
    ENTRIES = 0x22
    # Room for a message without its entries, or for an entry: nine fields of a tag and a ten-byte varint.
    ITEM_BYTES_MAX = 99


# -- encoding ----------------------------------------------------------------------------------------------------------


cdef uint8_t* enclose(uint8_t tag, uint8_t* start, uint8_t* end) noexcept:
    """Put a tag and a length in front of the bytes from ``start`` to ``end``; return their new end."""
    cdef uint8_t[11] head
    head[0] = tag
    cdef size_t size = put_varint(&head[1], end - start) - &head[0]
    memmove(start + size, start, end - start)
    memcpy(start, head, size)
    return end + size


cdef uint8_t* put_append(uint8_t* at, tuple fields, list payloads) except NULL:
    cdef uint8_t* start
    _, previous_index, previous_term, commit_index, entries, read_round, lost_seen = fields
    at = put_number(at, 1, previous_index)
    at = put_number(at, 2, previous_term)
    at = put_number(at, 3, commit_index)
    for entry in <list?>entries:
        term, _, kind, stamp_ms, payload = <tuple>astuple(entry)
        start = at
        at = put_number(at, 1, term)
        at = put_number(at, 2, <uint64_t>kind + 1)
        at = put_number(at, 3, stamp_ms)
        at = put_number(at, 4, len(<bytes?>payload))
        at = enclose(ENTRIES, start, at)
        payloads.append(payload)
    at = put_number(at, 5, read_round)
    return put_number(at, 6, lost_seen)


cdef uint8_t* put_message(uint8_t* start, tuple fields, uint8_t tag, list payloads) except NULL:
    cdef uint8_t* body = put_number(start, 2, fields[0])
    cdef uint8_t* at = body
    cdef int field
    if tag == APPEND:
        at = put_append(at, fields, payloads)
    else:
        # The other messages have their fields in the order of raft.proto.
        for field in range(1, len(fields)):
            at = put_number(at, field, fields[field])
    return enclose(MESSAGES, start, enclose(tag, body, at))


cdef uint8_t tag_of(object message) noexcept:
    kind = type(message)
    if kind is AppendEntries:
        return APPEND
    if kind is AppendReply:
        return APPEND_REPLY
    if kind is Heartbeat:
        return HEARTBEAT
    return HEARTBEAT_REPLY if kind is HeartbeatReply else 0


cdef bytes joined(list payloads, uint8_t* rest, size_t rest_bytes):
    cdef uint8_t[11] head
    cdef size_t head_bytes = 0, payload_bytes = 0
    cdef bytes payload
    for payload in payloads:
        payload_bytes += len(payload)
    if payload_bytes:
        head[0] = PAYLOADS
        head_bytes = put_varint(&head[1], payload_bytes) - &head[0]
    cdef bytes request = PyBytes_FromStringAndSize(NULL, head_bytes + payload_bytes + rest_bytes)
    cdef char* at = PyBytes_AS_STRING(request)
    memcpy(at, head, head_bytes)
    at += head_bytes
    for payload in payloads:
        memcpy(at, PyBytes_AS_STRING(payload), len(payload))
        at += len(payload)
    memcpy(at, rest, rest_bytes)
    return request


def encode(messages, size_t bytes_max=<size_t>-1):
    """Return the bytes of a request without a digest; None if it may be too long, or has a message of another kind."""
    cdef size_t items = 0, payload_bytes = 0
    cdef uint8_t tag
    for message in messages:
        tag = tag_of(message)
        if not tag:
            return None
        items += 1
        for entry in message.entries if tag == APPEND else ():
            items += 1
            payload_bytes += len(entry.payload)
    if payload_bytes + items * ITEM_BYTES_MAX > bytes_max:
        return None
    cdef list payloads = []
    cdef uint8_t* start = <uint8_t*>PyMem_Malloc(items * ITEM_BYTES_MAX)
    cdef uint8_t* at = start
    if start == NULL:
        raise MemoryError
    try:
        for message in messages:
            at = put_message(at, <tuple>astuple(message), tag_of(message), payloads)
        return joined(payloads, start, at - start)
    finally:
        PyMem_Free(start)


# -- decoding ----------------------------------------------------------------------------------------------------------


cdef object take_append(Reader* body, uint64_t term, Reader* payloads):
    cdef uint64_t previous_index = take_number(body, 1)
    cdef uint64_t previous_term = take_number(body, 2)
    cdef uint64_t commit_index = take_number(body, 3)
    cdef uint64_t index = previous_index, last_term = previous_term, entry_term, kind, stamp_ms, size
    cdef Reader entry
    cdef list entries = []
    while take_part(body, ENTRIES, &entry):
        index += 1
        entry_term = take_number(&entry, 1)
        kind = take_number(&entry, 2)
        stamp_ms = take_number(&entry, 3)
        size = take_number(&entry, 4)
        if entry.at != entry.end or index >> 63 or size > <uint64_t>(payloads.end - payloads.at):
            return None
        if not last_term <= entry_term <= term or not 1 <= kind <= KIND_COUNT:
            return None
        last_term = entry_term
        payload = PyBytes_FromStringAndSize(<const char*>payloads.at, size)
        payloads.at += size
        entries.append(Entry(entry_term, index, kind - 1, stamp_ms, payload))
    cdef uint64_t read_round = take_number(body, 5)
    cdef bint lost_seen = take_flag(body, 6)
    return AppendEntries(term, previous_index, previous_term, commit_index, entries, read_round, lost_seen)


cdef object take_message(Reader* fields, Reader* payloads):
    cdef uint64_t term = take_number(fields, 2)
    cdef uint64_t[4] numbers
    cdef bint success, lost
    cdef Reader body
    cdef int place
    if take_part(fields, APPEND, &body):
        message = take_append(&body, term, payloads)
    elif take_part(fields, APPEND_REPLY, &body):
        success = take_flag(&body, 1)
        for place in range(4):
            numbers[place] = take_number(&body, 2 + place)
        lost = take_flag(&body, 6)
        message = AppendReply(term, success, numbers[0], numbers[1], numbers[2], numbers[3], lost)
    elif take_part(fields, HEARTBEAT, &body):
        for place in range(3):
            numbers[place] = take_number(&body, 1 + place)
        message = Heartbeat(term, numbers[0], numbers[1], numbers[2])
    elif take_part(fields, HEARTBEAT_REPLY, &body):
        message = HeartbeatReply(term, take_number(&body, 1))
    else:
        return None
    return message if body.at == body.end and fields.at == fields.end else None


def decode(bytes content not None):
    """Return the messages of a request; None if it holds anything else, or is not valid."""
    cdef Reader request, payloads, fields
    cdef list messages = []
    request.at = payloads.at = payloads.end = <const uint8_t*>PyBytes_AS_STRING(content)
    request.end = request.at + len(content)
    take_part(&request, PAYLOADS, &payloads)
    while take_part(&request, MESSAGES, &fields):
        message = take_message(&fields, &payloads)
        if message is None:
            return None
        messages.append(message)
    return messages if request.at == request.end and payloads.at == payloads.end else None
