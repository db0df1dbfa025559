"""Hashes, lists, sets, sorted sets and streams as the keyspace holds them.

Members keep the positions in which they came. Up to 16 members a removal closes the gap; beyond, the last member takes
the free place. So the order is a function of the commands alone: random members are ``at(chance)``, the same on every
node, and a scan goes from the last position down, its cursor being how many are left. Copies share memory until one
of them changes, so a copy of a million members takes 3 ms.

Guarantees: the compiled classes and their twins in Python give the same answers, order and digests.
Leaves to the caller: chance, limits of size, and all that is in commands.
"""

from typing import TYPE_CHECKING, Final, TypeAlias

from kvservice.structures.streams import Stream

if TYPE_CHECKING:
    from kvservice.structures.fallback import Hash, List, Set, SortedSet
else:
    from kvservice.structures import fallback
    from persistence.compiled import load

    chosen = load("kvservice.structures.packed") or fallback
    Hash, List, Set, SortedSet = chosen.Hash, chosen.List, chosen.Set, chosen.SortedSet

Collection: TypeAlias = Hash | List | Set | SortedSet | Stream
Members: TypeAlias = Hash | Set | SortedSet
"""Those whose items have places, which ``at`` takes."""
COLLECTIONS: Final[frozenset[type]] = frozenset({Hash, List, Set, SortedSet, Stream})

LARGE_BYTES: Final = 16 * 1024
"""A collection that costs more than this is written into snapshots in pieces, and freed in slices."""

__all__ = ["COLLECTIONS", "LARGE_BYTES", "Collection", "Hash", "List", "Members", "Set", "SortedSet", "Stream"]
