"""Fields that are encoded by hand are read by protobuf like those that it has encoded."""

from random import Random

from redan.raft.v1.raft_pb2 import ForwardCall, ForwardRequest
from replication.protobuf_fields import RepeatedField

CALLS = RepeatedField(ForwardRequest, "calls", "commands")


def test_repeated_field_encoded_by_hand_decodes_to_the_same_message():
    random = Random(1)
    for _ in range(300):
        expected, parts = ForwardRequest(term=7), []
        for _ in range(random.randrange(4)):
            # Around the lengths at which a varint grows by a byte.
            commands = random.randbytes(max(0, random.choice((0, 128, 16_384)) + random.randrange(-20, 3)))
            fields = {"call_id": random.getrandbits(random.choice((1, 64))), "user": random.choice((b"", b"worker"))}
            expected.calls.add(commands=commands, **fields)
            parts += CALLS.parts(ForwardCall(**fields), commands)
            assert parts[-1] is commands
        assert ForwardRequest.FromString(b"".join(parts) + ForwardRequest(term=7).SerializeToString()) == expected
