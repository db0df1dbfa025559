"""A map from names to the groups of a stream or the consumers of a group, which copies share until they use them.

Callers change an item in place, so the map cannot tell a read from a write. It therefore copies a shared item when it
hands it out.

Guarantees: ``copy`` takes constant time. The first use of either side afterwards copies the dict, but no other item.
Leaves to the caller: not changing an item that it got before the map was copied.
"""

cimport cython

from kvservice.structures.untracked import untracked


@cython.final
@cython.no_gc
cdef class NameMap:
    """Items by name, in the order of their insertion."""

    cdef readonly dict shared
    # The items that no copy has. It is ``shared`` if the map was never copied, and None while a copy has that dict.
    cdef dict _own

    def __cinit__(self):
        self.shared = self._own = untracked({})

    def __len__(self):
        return len(self.shared)

    def __contains__(self, name):
        return name in self.shared

    cpdef get(self, name):
        if self._own is not None and (item := self._own.get(name)) is not None:
            return item
        if (item := self.shared.get(name)) is not None:
            item = self[name] = item.copy()
        return item

    def __getitem__(self, name):
        if (item := self.get(name)) is None:
            raise KeyError(name)
        return item

    def values(self):
        return [self[name] for name in [*self.shared]]

    def __setitem__(self, name, item):
        self._unshare()
        self.shared[name] = self._own[name] = item

    def pop(self, name):
        item = self[name]
        self._unshare()
        self._own.pop(name)
        self.shared.pop(name, None)
        return item

    cdef _unshare(self):
        if self._own is None:
            self.shared, self._own = untracked(self.shared.copy()), untracked({})

    def copy(self):
        cdef NameMap new = NameMap()
        if self.shared:
            new.shared = self.shared
            new._own = self._own = None
        return new
