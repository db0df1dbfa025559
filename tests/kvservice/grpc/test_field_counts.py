"""Counting the parts of a request without decoding it."""

import json
from contextlib import suppress

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from kvservice.grpc.field_counts import count_fields, count_json_values, layout_of, strings_in
from redan.kv.v1 import kv_pb2
from replication.protobuf_fields import varint

LAYOUT = layout_of(kv_pb2.PipelineRequest.DESCRIPTOR)
PIECES = [b"\x1a\x00", b"\x1a\x02", b"\x1a\x04", b"\x0a\x00", b"\x08\x01", b"\x7b", b"\x7c", b"\x7d1234", b"\x80"]
MESSAGES = st.lists(st.sampled_from(PIECES) | st.binary(max_size=3), max_size=8).map(b"".join)


def checked_count(message):
    """Return the count of a request, or None if protobuf refuses it. Assert that it covers what protobuf decodes."""
    try:
        commands = kv_pb2.PipelineRequest.FromString(message).commands
    except DecodeError:
        with suppress(ValueError):
            count_fields(message, LAYOUT, 50)
        return None
    count, _ = count_fields(message, LAYOUT, len(message))
    assert sum(1 + len(command.args) for command in commands) <= count <= len(message)
    return count


@given(MESSAGES)
def test_count_of_fields_covers_all_that_protobuf_decodes(message):
    checked_count(message)


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        pytest.param(b"", (0, 0), id="empty"),
        pytest.param(b"\x08\x01\x08\x01", (2, 1), id="set twice"),
        pytest.param(b"\x7d1234\x7912345678", (2, 15), id="unknown"),
        pytest.param(b"\x1a\x04\x0a\x00\x0a\x00", (3, 3), id="nested"),
        pytest.param(b"\x22\x03abc", (4, 4), id="packed"),
        pytest.param(b"\x7b\x1a\x02\x0a\x00\x7c", (3, 15), id="in a group"),
        pytest.param(b"\x08\x01" * 20 + b"\x80", (11, 1), id="above the limit"),
    ],
)
def test_every_field_of_a_request_is_counted_up_to_the_limit(message, expected):
    assert count_fields(message, LAYOUT | {4: None}, 10) == expected


@pytest.mark.parametrize("message", [b"\x80", b"\x80" * 10 + b"\x00", b"\x1a\x02\x0a", b"\x7d123", b"\x7c", b"\x0e"])
def test_malformed_request_is_not_counted(message):
    with pytest.raises(ValueError, match=r"malformed|truncated|unknown"):
        count_fields(message, LAYOUT, 10)


@given(texts=st.lists(st.text('a,"\\é'), min_size=1))
def test_commas_inside_json_strings_are_not_counted(texts):
    assert count_json_values(bytearray(json.dumps({"command": texts}).encode())) == len(texts)


UNKNOWN_FIELDS = [b"", b"\x18\x01", b"\x7d1234", b"\x7912345678", b"\x7b\x1a\x01x\x0a\x01y\x7c", b"\xfa\x01\x01z"]
"""Also one of the right number with another wire type, and a group that contains fields of the right numbers."""


@given(st.lists(st.lists(st.binary(max_size=200), max_size=3), max_size=3), st.sampled_from(UNKNOWN_FIELDS))
def test_strings_of_a_repeated_field_are_those_that_protobuf_decodes(commands, unknown):
    messages = [unknown + kv_pb2.Command(args=args, request_id="id").SerializeToString() for args in commands]
    raw = b"".join(unknown + b"\x1a" + varint(len(message)) + message for message in messages)
    assert [command.args for command in kv_pb2.PipelineRequest.FromString(raw).commands] == commands
    assert [strings_in(message, 1) for message in strings_in(raw, 3)] == commands
