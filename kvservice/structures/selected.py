"""Selects the compiled hashes, lists, sets and sorted sets, or else their Python fallbacks."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvservice.structures.fallback import Hash, List, Set, SharedList, SortedSet
else:
    from kvservice.structures import fallback
    from persistence.compiled import load

    chosen = load("kvservice.structures.packed") or fallback
    Hash, List, Set, SortedSet = chosen.Hash, chosen.List, chosen.Set, chosen.SortedSet
    SharedList = chosen.SharedList

__all__ = ["Hash", "List", "Set", "SharedList", "SortedSet"]
