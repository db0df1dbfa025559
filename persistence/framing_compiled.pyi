from collections.abc import Sequence

from persistence.framing import Append, Contents
from persistence.record import FrameKey

def gather(
    batch: Sequence[Append], start: int, last_index: int, split_bytes: int
) -> tuple[int, list[bytes], int, Contents]:
    """Take appends from ``batch[start:]`` until they have ``split_bytes``. ``last_index`` is of the preceding entry.

    Returns the position of the first append left, the parts of the frame's payload, their size, and the contents.
    """

def encode_frame(
    key: FrameKey, parts: list[bytes], previous_crc: int, offset: int, synced: int
) -> tuple[bytes, bytes, int]:
    """Return the header, the payload and the checksum of a frame at ``offset``."""
