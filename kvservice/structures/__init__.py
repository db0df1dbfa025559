"""The data structures behind hashes, lists, sets, sorted sets, streams and JSON documents.

Members keep their insertion positions. With up to 16 members a removal closes the gap; with more, the last member moves
into it. The order therefore depends only on the commands: a random member is ``at(random position)``, the same on every
node, and a scan goes from the last position down, with the number of remaining members as its cursor. Copies share
memory until one of them changes (copy-on-write), so a copy takes one reference for thousands of members.

Guarantees: the same commands give the same results, order and digests on every node.
Leaves to the caller: random choices, size limits, and the semantics of commands.
"""

from typing import Final

from kvservice.structures.document import Document
from kvservice.structures.expiring_hash import ExpiringHash
from kvservice.structures.packed import Hash, List, Set, SortedSet
from kvservice.structures.streams import Stream

Collection = Hash | ExpiringHash | List | Set | SortedSet | Stream
type Members = Hash | Set | SortedSet
"""The collections whose items have positions that ``at`` accepts."""
COLLECTIONS: Final[frozenset[type]] = frozenset({Hash, ExpiringHash, List, Set, SortedSet, Stream})

LARGE_BYTES: Final = 16 * 1024
"""A collection that costs more than this is written into snapshots in pieces, and freed in slices."""

__all__ = [
    "COLLECTIONS",
    "LARGE_BYTES",
    "Collection",
    "Document",
    "ExpiringHash",
    "Hash",
    "List",
    "Members",
    "Set",
    "SortedSet",
    "Stream",
]
