from google.protobuf.descriptor import Descriptor

from kvservice.protocol.reply import Reply

class Layout:
    """The fields of one type of message."""

    def __init__(self, descriptor: Descriptor) -> None: ...
    def encode(self, message: object, head: bytes = b"") -> bytes:
        """Return a message, after some fields that are encoded already. Raise ReplyTooDeep."""

def encode_value(tag: int, reply: Reply, level: int) -> bytes:
    """Return a reply as a Value field that is nested ``level`` deep in its response. Raise ReplyTooDeep."""
