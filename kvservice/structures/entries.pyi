"""The loops over stream entries: their ids as text, storing them in nodes, and building replies from them."""

from collections.abc import Sequence
from typing import Final

from kvservice.protocol.reply import Reply
from kvservice.structures.id_blocks import IdBlock
from kvservice.structures.stream_nodes import Entries
from kvservice.structures.streams import Stream

ENTRY_BYTES: Final[int]
"""What an entry costs beyond its body, unless it is compressed."""
NODE_ENTRIES_MAX: Final[int]
NODE_BYTES_MAX: Final[int]
"""The defaults of Redis; 0 means no limit."""
LISTPACK_BYTES_MAX: Final[int]

def parsed_part(text: bytes) -> int | None:
    """Parse the milliseconds or the sequence of an id; return None if the text is invalid."""

def parsed_id(text: bytes, missing_sequence: int) -> int | None:
    """Parse an id; return None if the text is invalid."""

def shown(number: int, /) -> bytes:
    """Return the text of an id."""

def body_of(texts: Sequence[bytes]) -> bytes:
    """Pack the fields and values of an entry as a MessagePack array."""

class NodeFields(IdBlock[bytes]):
    """The metadata of a node, which ``Kept`` in structures/stream_nodes describes."""

    first_id: int
    last_id: int
    fields: list[bytes]
    had: int
    size: int

def add_entry(
    stream: Stream, entry_id: int, texts: Sequence[bytes], entries_max: int = ..., bytes_max: int = ...
) -> None:
    """Append an entry with a new highest id. The last two arguments limit the size of a node."""

def stream_cost(stream: Stream) -> int:
    """Return the estimated memory of a stream in bytes."""

def node_content(packed_node: bytes) -> tuple[list[int], list[bytes]]:
    """Return the ids and bodies of a node that structures/node_compression has packed."""

def ids_repr(ids: list[int]) -> bytes:
    """Return ``repr(ids).encode()``: the ids of a node as they enter its digest."""

def answer_of(number: int, body: bytes) -> Reply:
    """Return a stored entry as a reply."""

def answered(entries: list[tuple[int, bytes]]) -> list[Reply]:
    """Return stored entries, each an id and its packed fields, as a reply."""

def answered_after(entries: Entries, known: int, count: int, ids: list[int] | None = None) -> list[Reply]:
    """Return up to ``count`` entries after an id as a reply, and append their ids to ``ids`` if that is given."""

def extent_after(entries: Entries, known: int, count: int) -> tuple[int, int]:
    """Return how many entries follow an id, up to ``count``, and the size of their bodies."""
