# cython: nonecheck=True, annotation_typing=False
"""Estimates what a write, or the commands of a transaction, will add to the keys (commands/base/growth).

Guarantees: nothing is run or changed. Each command is estimated as if the earlier ones had run.
Leaves to the caller: reserving that memory, or refusing the write (dispatch/limits/reserved_memory).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.commands.base.growth import Extending
from kvservice.commands.generic.keys import names_database, swapped_numbers
from kvservice.dispatch.batch import COMMAND_BYTES
from kvservice.dispatch.limits.write_limits import Growth, Place
from kvservice.errors import RequestError
from kvservice.keyspace.database import Database
from kvservice.keyspace.values import INT_TEXT_BYTES_MAX, Value, cost_of
from kvservice.node.memory_budget import HEADROOM_BYTES_MIN, maxmemory_within
from kvservice.protocol.payload import logged_database
from kvservice.protocol.table import Args, CommandSpec
from kvservice.structures import Set

STRING_GROUPS: Final = ("string", "bitmap")
UNRECORDED_BYTES_MAX: Final = 1024
"""A key of this size may be renamed without a record. The estimates of later writes err by no more than that."""
MEMBER_BYTES: Final = 24
"""What an integer takes in a large set. In a small one it may take only two bytes."""


def excess_bytes_max(limit_bytes: int, process_bytes: int) -> int:
    """Return how far one command may take the keys beyond their limit, as a value does that makes a full cache evict.

    That is what a node has which is sized for the limit. Other members may have no more, even if this one has.
    """
    return min(max(limit_bytes, HEADROOM_BYTES_MIN), maxmemory_within(process_bytes) - limit_bytes)


def grows_string(spec: CommandSpec) -> bool:
    """Return whether what a command adds is part of a string that it changes in place."""
    return spec.group in STRING_GROUPS


def needs_length(spec: CommandSpec) -> bool:
    """Return whether a command makes a string longer by any amount, so that its check needs the present length."""
    return spec.name == "append"


class StoredSizes:
    """The keys of one database, with no write between them and the next (``SizeOf``)."""

    def __init__(self, db: Database) -> None:
        self.db = db

    def __call__(self, key: bytes, /) -> int:
        """Return about how many bytes the value at a key takes."""
        return stored_bytes(self.db, key)

    def copied(self, key: bytes, /) -> int:
        """Return about how many bytes its elements take in another collection."""
        value = self.db.peek(key, self.db.clock.expired_ms)
        return max(self(key), MEMBER_BYTES * len(value) if type(value) is Set else 0)

    def stored(self, key: bytes, /) -> Value | None:
        """Return the value that a key has now."""
        return self.db.peek(key, self.db.clock.expired_ms)

    def is_changing(self, _key: bytes, /) -> bool:
        """Return False."""
        return False

    @property
    def total_bytes(self) -> int:
        """The size of all keys."""
        return self.db.bytes_used


class PredictedSizes(StoredSizes):
    """The keys as they will be after the writes that are in flight, and the earlier ones of a transaction."""

    def __init__(self, databases: Sequence[Database], db: int, in_flight: list[dict[Place, int]]) -> None:
        # in_flight: the newest first.
        self.db = databases[db]
        self.databases = databases
        self.own: dict[Place, int] = {}
        self.are_databases_mixed = False
        """Whether a command has taken keys to another database. A name then stands for its largest value in any."""
        self.has_looked_inside = False
        self.swappable_count = 0
        """A SWAPDB of lower numbers is certain to succeed if any command runs. Any other one may or may not."""
        self._layers = [self.own, *in_flight]
        self._added_bytes = 0
        self._largest: dict[bytes, int] = {}
        """The earlier sizes of the keys that a command shrinks, if it succeeds."""
        self._moved: set[Place] = set()
        """The keys that MOVE may have emptied, and that are not filled again yet."""
        self._filled: set[Place] | None = None
        """The keys that were filled since the last SWAPDB, which may have emptied all others."""

    def __call__(self, key: bytes, /) -> int:
        """Return about how many bytes the value at a key will take."""
        if self.are_databases_mixed:
            return max([self._size_in(db, key) for db in self.databases])
        return self._size_in(self.db, key)

    def _size_in(self, db: Database, key: bytes) -> int:
        place = db.index, key
        for sizes in self._layers:
            if place in sizes:
                return sizes[place]
        return stored_bytes(db, key)

    def copied(self, key: bytes, /) -> int:
        """Return about how many bytes its elements take in another collection, even if an earlier write fails."""
        return max(super().copied(key), stored_bytes(self.db, key), self._largest.get(key, 0))

    def stored(self, key: bytes, /) -> Value | None:
        """Return the value that a key has now."""
        self.has_looked_inside = True
        return super().stored(key)

    def is_changing(self, key: bytes, /) -> bool:
        """Return whether a write is known that comes before this one and changes a key."""
        return self.are_databases_mixed or any((self.db.index, key) in sizes for sizes in self._layers)

    @property
    def total_bytes(self) -> int:
        """The size of all keys."""
        databases = self.databases if self.are_databases_mixed else [self.db]
        return sum([db.bytes_used for db in databases]) + self._added_bytes

    def resize(self, sizes: dict[bytes, int]) -> int:
        """Note the sizes that a command gives to keys, and return what that adds."""
        db, more = self.db, 0
        for key, size in sizes.items():
            before = self._size_in(db, key)
            if size < before:
                self._largest[key] = max(before, self._largest.get(key, 0))
            more += size - before
            self.own[db.index, key] = size
        if more <= 0:
            return 0
        self._added_bytes += more
        return more

    def swap(self, args: Args) -> bool:
        """Note a SWAPDB by exchanging ``databases``; return False instead if it is not certain to succeed."""
        if (numbers := swapped_numbers(args, self.swappable_count)) is None:
            return False
        first, second = numbers
        databases = [*self.databases]
        selected = databases.index(self.db)
        databases[first], databases[second] = databases[second], databases[first]
        self.databases, self.db = databases, databases[selected]
        return True

    def own_after_swaps(self) -> dict[Place, int]:
        """Return ``own`` with the numbers that the databases have by then."""
        numbers = {db.index: number for number, db in enumerate(self.databases)}
        return {(numbers[index], key): size for (index, key), size in self.own.items()}

    def mix(self, spec: CommandSpec, args: Args) -> None:
        """Note a command that takes keys to another database."""
        self.are_databases_mixed = True
        if spec.name == "move":
            self._moved.add((self.db.index, args[1]))
        elif spec.name == "swapdb":
            self._filled = set()

    def refill(self, sizes: dict[bytes, int]) -> bool:
        """Note that a command fills keys; return whether the old value of one may live on in another database."""
        places = {(self.db.index, key) for key in sizes}
        has_left = not self._moved.isdisjoint(places)
        self._moved -= places
        if self._filled is not None:
            has_left |= not places <= self._filled
            self._filled |= places
        return has_left


class GrowthCheck:
    """Tells which writes need no estimate of their growth, with the keys and limits as they are now."""

    def __init__(self, sizes: StoredSizes, string_bytes_max: int) -> None:
        self._sizes = sizes
        self._string_bytes_max = string_bytes_max

    def passes(self, spec: CommandSpec, args: Args, unsent_bytes: int, is_behind_move: bool) -> bool:
        """Return whether a write is short, and adds no more than its own size. Hot path.

        ``unsent_bytes``: the size of the writes that the front has collected, up to the end of this one.
        ``is_behind_move``: an unapplied write of the same client moves data, and may not be recorded.
        """
        if spec.makes_collection or (is_behind_move and needs_length(spec)):
            return False
        sizes_after = spec.sizes_after
        try:
            if type(sizes_after) is Extending:
                length = sizes_after.length_min(args)
                return length <= self._sizes(args[1]) and length <= self._string_bytes_max
            if spec.moves_data:
                return self._sizes(args[1]) <= UNRECORDED_BYTES_MAX
            if sizes_after is not None or spec.check_growth is None:
                return False
            # A value's size is never less than its length.
            spec.check_growth(args, self._sizes, self._string_bytes_max - unsent_bytes)
        except Exception:
            # The general path meets the same error, and answers or reports it.
            return False
        return True


def stored_bytes(db: Database, key: bytes) -> int:
    """Return the memory of the value at a key."""
    value = db.peek(key, db.clock.expired_ms)
    if type(value) is int:
        return INT_TEXT_BYTES_MAX  # Commands copy its digits, which take more than the number.
    return 0 if value is None else cost_of(value)


def estimate_growth(sizes: PredictedSizes, commands: Sequence[tuple[CommandSpec, Args]]) -> Growth:
    """Return the growth that commands cause, one after the other."""
    added = largest = copies = to_string = 0
    is_uncertain = has_swapped = False
    for spec, args in commands:
        if sizes.swappable_count and spec.name == "swapdb" and sizes.swap(args):
            has_swapped = True
            continue
        mixes_databases = (spec.crosses_databases or spec.name == "swapdb") and _mixes_databases(spec, args)
        if spec.name == "select":
            sizes.db = sizes.databases[logged_database(args)]
        elif spec.sizes_after is None:
            sizes.resize(_sizes_after_plain_write(spec, args, sizes))
        else:
            try:
                after = spec.sizes_after(args, sizes)
                copies += spec.deny_oom and len(spec.keys_of(args)) > 1
            except RequestError:
                # A command with wrong arguments fails when it runs, and adds nothing.
                after = {}
            more = sizes.resize(after)
            if mixes_databases or (sizes.are_databases_mixed and sizes.refill(after)):
                more = sum(after.values())  # The old value of that name stays, in one database or another.
            if more:
                added += more
                largest = max(largest, more)
                to_string = max(to_string, more if grows_string(spec) else 0)
            is_uncertain |= spec.deny_oom and sizes.has_looked_inside
        if mixes_databases:
            sizes.mix(spec, args)
    own = sizes.own_after_swaps() if has_swapped else sizes.own
    # Most writes in flight are not recorded. They may enlarge what is copied, or change the elements that were read.
    return Growth(own, added, largest, copies, to_string, is_uncertain or copies > 1)


def _mixes_databases(spec: CommandSpec, args: Args) -> bool:
    if spec.name == "copy":
        return names_database(args)
    return spec.crosses_databases or spec.name == "swapdb"


def _sizes_after_plain_write(spec: CommandSpec, args: Args, size_of: PredictedSizes) -> dict[bytes, int]:
    """Return the sizes after a write that needs no room of its own, for the commands that copy its keys later."""
    if spec.moves_data and not _mixes_databases(spec, args):
        # It moves an element, which may be nearly all of its source.
        source, target = spec.keys_of(args)
        return {target: size_of(target) + size_of(source)}
    if not spec.deny_oom:
        return {}
    carried = sum(map(len, args)) + COMMAND_BYTES
    return {key: size_of(key) + carried for key in spec.keys_of(args)}
