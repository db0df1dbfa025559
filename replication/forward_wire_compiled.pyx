# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""The fast path of replication/forward_wire: requests and responses that are only about batches.

Guarantees: the encoders give the bytes that protobuf gives. The decoders accept only fields in the order of the
encoders, and return None for anything else.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport UINT32_MAX, uint8_t, uint64_t
from libc.string cimport memcpy

from replication.protobuf cimport Reader, put_number, put_varint, take_flag, take_number, take_part, take_varint

from replication import batch_messages as _messages

cdef object BatchRequest = _messages.BatchRequest
cdef object BatchResponse = _messages.BatchResponse
cdef object ForwardBatch = _messages.ForwardBatch

cdef enum:
    # The tags of length-delimited fields in raft.proto: the field's number << 3 | 2.
    COMMANDS = 0x1A
    ORIGIN = 0x22
    BATCHES = 0x2A
    # Room for eight fields of a tag and a ten-byte varint.
    FIELDS_BYTES_MAX = 88


cdef inline bytes bytes_between(const uint8_t* start, const uint8_t* end):
    return PyBytes_FromStringAndSize(<const char*>start, end - start)


cdef inline Reader reader_of(bytes content) noexcept:
    cdef const uint8_t* start = <const uint8_t*>PyBytes_AS_STRING(content)
    return Reader(start, start + len(content))


def batch_parts(batch):
    """Return a batch as a part of a request. Its commands come second, and are not copied."""
    cdef uint8_t[FIELDS_BYTES_MAX] fields, head
    cdef bytes commands = <bytes?>batch.commands
    cdef uint8_t* at = put_number(fields, 1, batch.id)
    at = put_number(at, 2, batch.is_read)
    at = put_number(at, 4, batch.callers)
    at = put_number(at, 5, batch.refusals)
    at = put_number(at, 6, batch.acl_revision)
    at = put_number(at, 7, batch.databases)
    at[0] = COMMANDS
    cdef size_t size = put_varint(at + 1, len(commands)) - &fields[0]
    head[0] = BATCHES
    at = put_varint(&head[1], size + len(commands))
    memcpy(at, fields, size)
    return bytes_between(head, at + size), commands


def encode_response(response):
    """Return the bytes of a ForwardResponse."""
    cdef uint8_t[FIELDS_BYTES_MAX] fields
    cdef uint8_t* at = put_number(fields, 5, response.commit_index)
    at = put_number(at, 6, response.confirmed_id)
    at = put_number(at, 7, response.now_ms)
    at = put_number(at, 8, response.refused_id)
    return bytes_between(fields, put_number(at, 9, response.refusals))


cdef object take_batch(Reader* fields):
    cdef Reader commands
    cdef uint64_t batch_id = take_number(fields, 1)
    cdef bint is_read = take_flag(fields, 2)
    cdef uint64_t callers = take_varint(fields, 4 << 3, UINT32_MAX)
    cdef uint64_t refusals = take_number(fields, 5)
    cdef uint64_t acl_revision = take_number(fields, 6)
    cdef uint64_t databases = take_varint(fields, 7 << 3, UINT32_MAX)
    if not take_part(fields, COMMANDS, &commands) or fields.at != fields.end:
        return None
    content = bytes_between(commands.at, commands.end)
    return ForwardBatch(batch_id, is_read, content, callers, refusals, acl_revision, databases)


def decode_request(bytes content not None):
    """Return a request that has only batches; None for any other, or if it is not valid."""
    cdef Reader request = reader_of(content), part
    cdef list batches = []
    while take_part(&request, BATCHES, &part):
        batch = take_batch(&part)
        if batch is None:
            return None
        batches.append(batch)
    cdef uint64_t term = take_number(&request, 2)
    origin = bytes_between(part.at, part.end) if take_part(&request, ORIGIN, &part) else b""
    take_flag(&request, 7)  # 0.7.0 sends this field, which nothing reads
    return BatchRequest(batches, term, origin) if batches and request.at == request.end else None


def decode_response(bytes content not None):
    """Return a response that only answers batches; None for any other, or if it is not valid."""
    cdef Reader response = reader_of(content)
    cdef uint64_t[5] numbers
    cdef int place
    for place in range(5):
        numbers[place] = take_number(&response, 5 + place)
    if response.at != response.end or not content:
        return None
    return BatchResponse(numbers[0], numbers[1], numbers[2], numbers[3], numbers[4])
