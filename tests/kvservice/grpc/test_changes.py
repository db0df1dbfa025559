"""The compiled encoder of Watch responses writes the same bytes as protobuf."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.grpc.changes import encoded, encoded_in_python
from kvservice.keyspace.events import WHOLE
from kvservice.state_machine.tables.history import Change, Other

TEXTS = st.binary(max_size=4) | st.sampled_from([100, 127, 128, 16_384]).map(bytes)
HELD = st.none() | TEXTS | st.integers(-(2**63), 2**63 - 1) | st.sampled_from([Other(b"hash"), Other(b"string")])
POSITIONS = st.tuples(st.integers(0, 2**63), st.integers(0, 2**32 - 1))
OF_A_KEY = st.builds(Change, POSITIONS, st.just(0), st.just(b"$"), st.sampled_from([b"set", b"del"]), TEXTS, HELD, HELD)
OF_ALL_KEYS = st.builds(
    lambda position, name: Change(position, 0, WHOLE, name, b"", None, None),
    POSITIONS,
    st.sampled_from([b"flushdb", b"swapdb"]),
)


@pytest.mark.skipif(encoded is encoded_in_python, reason="the module is not compiled, or not wanted")
@given(st.lists(OF_A_KEY | OF_ALL_KEYS, max_size=6), st.booleans(), st.integers(1, 400) | st.just(1 << 20))
def test_compiled_encoder_of_grpc_watch_responses_matches_protobuf_library(
    changes: list[Change], with_previous: bool, enough_bytes: int
) -> None:
    for index_base in (0, 31 << 48):
        arguments = changes, with_previous, index_base, enough_bytes
        assert encoded(*arguments) == encoded_in_python(*arguments)
