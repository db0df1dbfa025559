"""The compiled codec of forwarded batches gives the same bytes and fields as protobuf, or leaves a message to it."""

from random import Random

from msgspec import to_builtins
from msgspec.structs import asdict

from redan.raft.v1 import raft_pb2
from replication import forward_wire
from replication import forward_wire_compiled as compiled
from replication.batch_messages import BatchRequest, BatchResponse, ForwardBatch
from replication.protobuf_fields import RepeatedField
from tests.replication.test_wire_compiled import number

BATCHES = RepeatedField(raft_pb2.ForwardRequest, "batches", "commands")

AS_0_7_0_ENDS = raft_pb2.ForwardRequest(takes_pieces=True).SerializeToString()


def parts_by_protobuf(batch):
    return BATCHES.parts(raft_pb2.ForwardBatch(**asdict(batch) | {"commands": b""}), batch.commands)


def batch(random):
    commands = random.randbytes(random.choice((0, 0, 1, 120, 127, 128, 20_000)))
    callers, databases = number(random) % 2**32, number(random) % 2**32
    return ForwardBatch(
        number(random), random.random() < 0.5, commands, callers, number(random), number(random), databases
    )


def response(random):
    return BatchResponse(number(random) or 1, *[number(random) for _ in range(4)])


def encode_request(batches, term=1, origin=b"n2/1"):
    parts = [part for each in batches for part in compiled.batch_parts(each)]
    return b"".join(parts) + forward_wire.request_end(term, origin)


def request_and_response(random):
    return encode_request([batch(random), batch(random)]), compiled.encode_response(response(random))


def is_decoded_like_protobuf(raw):
    """Return whether the compiled code takes some bytes, and assert that protobuf then finds the same fields."""
    request, answer = compiled.decode_request(raw), compiled.decode_response(raw)
    if request:
        assert raft_pb2.ForwardRequest.FromString(raw) == raft_pb2.ForwardRequest(
            **to_builtins(request, builtin_types=[bytes])
        )
    if answer:
        assert raft_pb2.ForwardResponse.FromString(raw) == raft_pb2.ForwardResponse(**asdict(answer))
    return bool(request or answer)


def test_random_batches_and_responses_are_encoded_like_protobuf_and_decoded_again():
    random = Random(1)
    for _ in range(2000):
        batches, answer = [batch(random) for _ in range(random.randint(1, 3))], response(random)
        term, origin = number(random), random.choice((b"", b"n2/7"))
        assert [*map(compiled.batch_parts, batches)] == [*map(parts_by_protobuf, batches)]
        assert compiled.encode_response(answer) == raft_pb2.ForwardResponse(**asdict(answer)).SerializeToString()
        request = encode_request(batches, term, origin)
        assert repr(forward_wire.decode_request(request)) == repr(BatchRequest(batches, term, origin))
        assert repr(forward_wire.decode_request(request + AS_0_7_0_ENDS)) == repr(BatchRequest(batches, term, origin))
        assert forward_wire.decode_response(compiled.encode_response(answer)) == answer


def test_damaged_messages_are_decoded_like_protobuf_or_left_to_it():
    random, outcomes = Random(2), set()
    for _ in range(2000):
        for raw in map(bytearray, request_and_response(random)):
            raw[random.randrange(min(len(raw), 60))] = random.randrange(256)
            outcomes.add(is_decoded_like_protobuf(bytes(raw[: random.choice((None, random.randrange(len(raw))))])))
    assert outcomes == {True, False}


def test_messages_with_calls_replies_or_uses_are_left_to_protobuf():
    request, answer = request_and_response(Random(3))
    for more in ({"calls": [{"call_id": 1}]}, {"uses": [{"db": 1}]}, {"greeting": {}}):
        extra = raft_pb2.ForwardRequest(**more).SerializeToString()
        for raw in (extra + request, request + extra):
            assert forward_wire.decode_request(raw) == raft_pb2.ForwardRequest.FromString(raw)
    for more in ({"replies": [{"call_id": 1}]}, {"term": 1}, {"refused": True}, {"reports_reads": True}):
        raw = answer + raft_pb2.ForwardResponse(**more).SerializeToString()
        assert forward_wire.decode_response(raw) == raft_pb2.ForwardResponse.FromString(raw)
