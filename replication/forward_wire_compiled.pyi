from replication.batch_messages import BatchRequest, BatchResponse, ForwardBatch

def batch_parts(batch: ForwardBatch) -> tuple[bytes, bytes]:
    """Return a batch as a part of a request. Its commands come second, and are not copied."""

def encode_response(response: BatchResponse) -> bytes:
    """Return the bytes of a ForwardResponse."""

def decode_request(content: bytes) -> BatchRequest | None:
    """Return a request that has only batches; None for any other, or if it is not valid."""

def decode_response(content: bytes) -> BatchResponse | None:
    """Return a response that only answers batches; None for any other, or if it is not valid."""
