"""Counting the parts of a request without decoding it."""

import json

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from kvservice.grpc.field_counts import (
    count_fields,
    count_fields_in_python,
    count_json_values,
    count_json_values_in_python,
    layout_of,
)
from redan.kv.v1 import kv_pb2

LAYOUT = layout_of(kv_pb2.PipelineRequest.DESCRIPTOR)
PIECES = [b"\x1a\x00", b"\x1a\x02", b"\x1a\x04", b"\x0a\x00", b"\x08\x01", b"\x7b", b"\x7c", b"\x7d1234", b"\x80"]
MESSAGES = st.lists(st.sampled_from(PIECES) | st.binary(max_size=3), max_size=8).map(b"".join)


def outcome(count, message, count_max):
    try:
        return count(message, LAYOUT | {4: None}, count_max)
    except ValueError:
        return None


@given(MESSAGES, st.integers(0, 10))
def test_compiled_count_of_fields_equals_that_of_the_fallback(message, count_max):
    assert outcome(count_fields, message, count_max) == outcome(count_fields_in_python, message, count_max)


@given(MESSAGES)
def test_count_of_fields_covers_all_that_protobuf_decodes(message):
    try:
        commands = kv_pb2.PipelineRequest.FromString(message).commands
    except DecodeError:
        return
    assert count_fields(message, LAYOUT, 100)[0] >= sum(1 + len(command.args) for command in commands)


@pytest.mark.parametrize("count", [count_json_values, count_json_values_in_python])
@given(texts=st.lists(st.text('a,"\\é'), min_size=1))
def test_commas_inside_json_strings_are_not_counted(count, texts):
    assert count(bytearray(json.dumps({"command": texts}).encode())) == len(texts)
