"""The loops over stream entries: their size in a listpack, packing them, and building replies from them."""

from collections.abc import Sequence

from kvservice.protocol.reply import Reply
from kvservice.structures.stream_nodes import Entries

def entry_bytes(first_id: int, fields: list[bytes], entry_id: int, texts: Sequence[bytes]) -> int:
    """Return the size of an entry in the listpack of a node with this master id and these fields."""

def body_of(texts: Sequence[bytes]) -> bytes:
    """Pack the fields and values of an entry as a MessagePack array."""

def ids_repr(ids: list[int]) -> bytes:
    """Return ``repr(ids).encode()``: the ids of a node as they enter its digest."""

def answered(entries: list[tuple[int, bytes]]) -> list[Reply]:
    """Return stored entries, each an id and its packed fields, as a reply."""

def answered_after(entries: Entries, known: int, count: int) -> list[Reply]:
    """Return up to ``count`` entries after an id as a reply."""
