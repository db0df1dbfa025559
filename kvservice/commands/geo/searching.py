"""GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS commands: find the members in a circle or a box.

Only the score ranges that can contain such members are scanned (keyspace/globe).

Guarantees: errors are raised before anything has changed, in the same order as in Redis. Write commands find the same
members on every machine; GEORADIUS counts as a write even without STORE.
Reference: the Redis command pages of GEOSEARCH, GEOSEARCHSTORE and GEORADIUS.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, pairwise
from operator import itemgetter
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.collections import read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LONG_FROM, free, is_long_part, later, part_of
from kvservice.commands.geo.exact import EXACT
from kvservice.commands.geo.places import DISTANCE_SCALE, distance_reply, place_in, position_reply, unit_in
from kvservice.commands.geo.shapes import Shape, box, circle
from kvservice.commands.sorted_sets.encodings import gathered, store
from kvservice.commands.sorted_sets.scores import score_of as number_of
from kvservice.errors import RequestError
from kvservice.keyspace.globe import found_in, place_of, ranges_around
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.sliced_sort import Merger
from kvservice.protocol.long_reply import Pieces
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, Handler, KeysAfter
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

Found = tuple[float, bytes, float, tuple[float, float]]
"""A search result: distance from the centre in metres, member, score, and (longitude, latitude)."""

PIECE: Final = 256
"""Members are read from the sorted set in pieces of this size, because ANY may end the search early."""
MARGIN: Final = 1 + 1e-7
"""A shape is enlarged by this factor so that the rounding of the C library cannot exclude a member inside it."""
TOLERANCE: Final = 1e-12
"""Up to ``PRECISE_M``, distances by the C library differ from the exact ones by a thousandth of this share at most."""
PRECISE_M: Final = 10_000_000
_AROUND: Final = "O(N+log(M)) where N is the number of members near the shape and M that of all"

command = CommandGroup("geo")


class _Query:
    """The parameters of a search. Options are parsed from left to right, as in Redis."""

    def __init__(self, name: bytes, members: SortedSet | None, may_store: bool) -> None:
        self._name = name.decode("utf-8", "surrogateescape")
        self._members = members
        self._may_store = may_store
        """STORE and STOREDIST may name a key, as with GEORADIUS."""
        self.store_key: bytes | None = None
        self.stores_distances = False
        self.middle: tuple[float, float] | None = None
        self.unit_m = 1.0
        self.sizes: tuple[float, ...] = ()
        """Radius, or width and height, in units."""
        self.words: set[bytes] = set()
        """Which of WITHDIST, WITHHASH, WITHCOORD and ANY were given."""
        self.from_farthest: bool | None = None
        """None means unsorted."""
        self.count = 0
        """0 means no limit."""

    def take_radius(self, radius: bytes, unit: bytes) -> None:
        """Parse the radius of a circle."""
        size = number_of(radius, "need numeric radius")
        if size < 0:
            raise RequestError("radius cannot be negative")
        self.unit_m, self.sizes = unit_in(unit), (size,)

    def take_box(self, width: bytes, height: bytes, unit: bytes) -> None:
        """Parse the size of a box."""
        sizes = number_of(width, "need numeric width"), number_of(height, "need numeric height")
        if min(sizes) < 0:
            raise RequestError("height or width cannot be negative")
        self.unit_m, self.sizes = unit_in(unit), sizes

    def take_member(self, member: bytes) -> None:
        """Use a member's position as the centre. If the key does not exist, any centre will do."""
        self.middle = 0.0, 0.0
        if self._members is not None:
            score = self._members.get(member)
            if score is None:
                raise RequestError("could not decode requested zset member")
            self.middle = place_of(score)

    def take_options(self, args: Args, first: int) -> None:
        """Parse the options from position ``first`` on."""
        position = first
        while position < len(args):
            word, left = args[position].upper(), len(args) - position - 1
            if word in (b"WITHDIST", b"WITHHASH", b"WITHCOORD", b"ANY"):
                self.words.add(word)
            elif word in (b"ASC", b"DESC"):
                self.from_farthest = word == b"DESC"
            elif word == b"COUNT" and left:
                position += 1
                self.count = integer(args[position])
                if self.count <= 0:
                    raise RequestError("COUNT must be > 0")
            elif word in (b"STORE", b"STOREDIST") and left and self._may_store:
                position += 1
                self.store_key, self.stores_distances = args[position], word == b"STOREDIST"
            else:
                position += self._take_rare(word, args, position + 1)
            position += 1

    def _take_rare(self, _word: bytes, _args: Args, _first: int) -> int:
        """Parse an option that only some commands have; return how many arguments it takes from ``first`` on."""
        raise RequestError(SYNTAX_ERROR)

    def check(self) -> None:
        """Raise RequestError for options that do not go together."""
        if self.store_key is not None and self.words - {b"ANY"}:
            subject = "STORE option in GEORADIUS" if self._may_store else "GEOSEARCHSTORE"
            raise RequestError(f"{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        for value, words in ((self.middle, "FROMMEMBER or FROMLONLAT"), (self.sizes, "BYRADIUS and BYBOX")):
            if not value:
                raise RequestError(f"exactly one of {words} can be specified for {self._name}")
        if b"ANY" in self.words and not self.count:
            raise RequestError("the ANY argument requires COUNT argument")

    @property
    def is_write(self) -> bool:
        """Whether every node runs the command, and so must find the same members."""
        return self._may_store or self.store_key is not None

    @property
    def is_sorted(self) -> bool:
        """Whether the result is sorted by distance. COUNT without ANY implies that."""
        return self.from_farthest is not None or (self.count > 0 and b"ANY" not in self.words)

    def shape(self) -> Shape:
        """Return the area to search."""
        assert self.middle is not None
        sizes = [size * self.unit_m for size in self.sizes]
        return circle(*self.middle, *sizes) if len(sizes) == 1 else box(*self.middle, *sizes)


class _GeosearchQuery(_Query):
    """The parameters of GEOSEARCH and GEOSEARCHSTORE, whose centre and shape are options too."""

    _begins_at_member = False

    def _take_rare(self, word: bytes, args: Args, first: int) -> int:
        left = len(args) - first
        if word == b"STOREDIST" and self.store_key is not None:
            self.stores_distances = True
            return 0
        if word == b"FROMMEMBER" and left and (self._begins_at_member or self.middle is None):
            self._begins_at_member = True
            self.take_member(args[first])
            return 1
        if word == b"FROMLONLAT" and left > 1 and not self._begins_at_member:
            self.middle = place_in(args[first], args[first + 1])
            return 2
        if word == b"BYRADIUS" and left > 1 and len(self.sizes) != 2:
            self.take_radius(args[first], args[first + 1])
            return 2
        if word == b"BYBOX" and left > 2 and len(self.sizes) != 1:
            self.take_box(args[first], args[first + 1], args[first + 2])
            return 3
        return super()._take_rare(word, args, first)


def _ranks_around(members: SortedSet, shape: Shape, is_exact: bool) -> list[range]:
    """Return the ranks of the members that may lie in a shape."""
    below = members.below
    return [range(below(first), below(last)) for first, last in ranges_around(shape, EXACT if is_exact else None)]


def _inside(members: SortedSet, shape: Shape, near: Iterable[range], is_exact: bool) -> Iterator[list[Found]]:
    """Yield, in pieces, the members in some ranges of ranks that lie in a shape."""
    around = shape.scaled(MARGIN) if is_exact else shape
    for ranks in near:
        for rank in ranks[::PIECE]:
            found = found_in(around, members.range(rank, min(PIECE, ranks.stop - rank)))
            yield found_in(shape, [each[1:3] for each in found], EXACT) if is_exact else found


def _found(pieces: Iterator[list[Found]], query: _Query) -> Sequence[Found]:
    """Return the members that a command asks for."""
    inside = chain.from_iterable(pieces)
    found = list(islice(inside, query.count) if b"ANY" in query.words else inside)
    if query.is_sorted:
        found.sort(key=itemgetter(0), reverse=bool(query.from_farthest))
    return found[: query.count] if query.count else found


def _found_if_certain(members: SortedSet, shape: Shape, near: list[range], query: _Query) -> Sequence[Found] | None:
    """Search as a write, but without the exact functions, which take ten times as long.

    Return None if they might change which members are found, their order, or a distance that is shown or stored.
    """
    if shape.is_box or shape.reach_m > PRECISE_M or query.stores_distances or b"ANY" in query.words:
        return None
    found = [*chain.from_iterable(_inside(members, shape.scaled(1 + TOLERANCE), near, is_exact=False))]
    if query.is_sorted:
        found.sort(key=itemgetter(0), reverse=bool(query.from_farthest))
        for one, other in pairwise(found[: query.count + 1] if query.count else found):
            if abs(one[0] - other[0]) <= one[0] * TOLERANCE and one[2] != other[2]:
                return None
        found = found[: query.count or None]
    if found and max(map(itemgetter(0), found)) > shape.reach_m * (1 - TOLERANCE):
        return None
    if b"WITHDIST" in query.words:
        for each in found:
            digits = each[0] / query.unit_m * DISTANCE_SCALE
            if abs(digits % 1 - 0.5) <= digits * TOLERANCE:
                return None
    return found


def _found_in_pieces(pieces: Iterator[list[Found]], query: _Query, merger: Merger) -> Iterator[list[Found]]:
    """Yield what ``_found`` returns, in pieces."""
    if b"ANY" in query.words:
        pieces = part_of(pieces, 0, query.count)
    if query.is_sorted:
        # Flat tuples, because the garbage collector visits nested ones several times.
        flat = ([(distance_m, member, score, *place) for distance_m, member, score, place in some] for some in pieces)
        merged = merger.in_order(flat, itemgetter(0), bool(query.from_farthest))
        pieces = ([(each[0], each[1], each[2], each[3:]) for each in some] for some in merged)
    return part_of(pieces, 0, query.count) if query.count else pieces


def _found_later(members: SortedSet, near: Iterable[range], query: _Query) -> Reply:
    """Return a reply that is built in slices, for a read that must check very many members."""
    merger = Merger()

    def pieces_of(copy: SortedSet) -> Pieces:
        for piece in _found_in_pieces(_inside(copy, query.shape(), near, is_exact=False), query, merger):
            yield _replies(piece, query)

    reply = later(list, members, pieces_of)
    reply.copies.append(merger)
    return reply


def _answer(ctx: Context, members: SortedSet | None, query: _Query) -> Reply:
    """Run a search, and return or store its result."""
    query.check()
    if members is None:
        return _settled(ctx, [], query)
    shape = query.shape()
    near = _ranks_around(members, shape, query.is_write)
    looked_at = 0
    if len(members) >= LONG_FROM and not (b"ANY" in query.words and query.count < LONG_FROM):
        looked_at = sum(map(len, near))
    if not query.is_write and is_long_part(looked_at, len(members)):
        return _found_later(members, near, query)
    ctx.expect(looked_at)
    inside = _inside(members, shape, near, query.is_write)
    if looked_at < LONG_FROM:
        found = _found_if_certain(members, shape, near, query) if query.is_write else None
        return _settled(ctx, [_found(inside, query) if found is None else found], query)
    merger = Merger()
    reply = _settled(ctx, paced(_found_in_pieces(inside, query, merger)), query)
    free(merger)
    return reply


def _settled(ctx: Context, parts: Iterable[Sequence[Found]], query: _Query) -> Reply:
    """Return the result as a reply, or store it."""
    if query.store_key is None:
        return [reply for found in parts for reply in _replies(found, query)]
    scored = (
        [
            (member, distance_m / query.unit_m if query.stores_distances else score)
            for distance_m, member, score, _ in found
        ]
        for found in parts
    )
    event = b"geosearchstore" if isinstance(query, _GeosearchQuery) else b"georadiusstore"
    return store(ctx, query.store_key, gathered(scored), event)


def _replies(found: Sequence[Found], query: _Query) -> list[Reply]:
    """Return the reply for each member, with the details that the WITH… options ask for."""
    words, unit_m = query.words, query.unit_m
    columns: list[list[Reply]] = [[each[1] for each in found]]
    if b"WITHDIST" in words:
        columns.append([distance_reply(each[0] / unit_m) for each in found])
    if b"WITHHASH" in words:
        columns.append([int(each[2]) for each in found])
    if b"WITHCOORD" in words:
        columns.append([position_reply(each[3]) for each in found])
    return [*map(list, zip(*columns, strict=True))] if len(columns) > 1 else columns[0]


@command(
    "geosearch key:0 from<FROMMEMBER=member | FROMLONLAT=longitude_latitude(longitude:double latitude:double)> "
    "by<circle(BYRADIUS=radius:double unit<M | KM | FT | MI>) | box(BYBOX=width:double height:double unit<M | KM | "
    "FT | MI>)> [order<ASC | DESC>] [count(COUNT=count:integer [ANY])] [WITHCOORD] [WITHDIST] [WITHHASH]", "readonly",
    keys="RO access", since="6.2.0", complexity=_AROUND, sliced=True,
)  # fmt: skip
def geosearch(ctx: Context, args: Args) -> Reply:
    """Returns the members within a circle or box."""
    members = read(ctx, args[1], SortedSet)
    query = _GeosearchQuery(args[0], members, may_store=False)
    query.take_options(args, 2)
    return _answer(ctx, members, query)


@command(
    "geosearchstore destination:0 source:1 from<FROMMEMBER=member | FROMLONLAT=longitude_latitude(longitude:double "
    "latitude:double)> by<circle(BYRADIUS=radius:double unit<M | KM | FT | MI>) | box(BYBOX=width:double "
    "height:double unit<M | KM | FT | MI>)> [order<ASC | DESC>] [count(COUNT=count:integer [ANY])] [STOREDIST]",
    "write denyoom", keys="OW update, RO access", since="6.2.0", complexity=_AROUND, makes_collection=True,
    copies_to=0,
)  # fmt: skip
def geosearchstore(ctx: Context, args: Args) -> Reply:
    """Stores the members in a circle or box."""
    members = read(ctx, args[2], SortedSet)
    query = _GeosearchQuery(args[0], members, may_store=False)
    query.store_key = args[1]
    query.take_options(args, 3)
    return _answer(ctx, members, query)


def _around_place(may_store: bool) -> Handler:
    def run(ctx: Context, args: Args) -> Reply:
        members = read(ctx, args[1], SortedSet)
        query = _Query(args[0], members, may_store)
        query.middle = place_in(args[2], args[3])
        query.take_radius(args[4], args[5])
        query.take_options(args, 6)
        return _answer(ctx, members, query)

    return run


def _keys_of(args: Args) -> Sequence[bytes]:
    """Return the key, and the key after the last STORE or STOREDIST."""
    stored: list[bytes] = []
    position = 5
    while position < len(args) - 1:
        if args[position].upper() in (b"STORE", b"STOREDIST"):
            position += 1
            stored = [args[position]]
        position += 1
    return [args[1], *stored]


command.add(
    _around_place(True),
    "georadius key:0 longitude:double latitude:double radius:double unit<M | KM | FT | MI> [WITHCOORD] [WITHDIST] "
    "[WITHHASH] [count(COUNT=count:integer [ANY@6.2.0])] [order<ASC | DESC>] [STORE=key:1] [STOREDIST=key:2]",
    "write denyoom", keys="RO access, OW update", since="3.2.0", complexity=_AROUND, find_keys=_keys_of,
    makes_collection=True, copies_to=1, more_keys=(KeysAfter("STORE", 6), KeysAfter("STOREDIST", 6)),
    summary="Returns or stores the members within a circle (GEOSEARCH's old form).",
)  # fmt: skip
command.add(
    _around_place(False),
    "georadius_ro key:0 longitude:double latitude:double radius:double unit<M | KM | FT | MI> [WITHCOORD] [WITHDIST] "
    "[WITHHASH] [count(COUNT=count:integer [ANY@6.2.0])] [order<ASC | DESC>]", "readonly", keys="RO access",
    since="3.2.10", complexity=_AROUND, sliced=True,
    summary="Returns the members within a circle (GEOSEARCH's old form).",
)  # fmt: skip


def _around_member(may_store: bool) -> Handler:
    def run(ctx: Context, args: Args) -> Reply:
        members = read(ctx, args[1], SortedSet)
        query = _Query(args[0], members, may_store)
        query.take_member(args[2])
        if members is None:
            query.sizes = (0.0,)  # Redis does not look at the radius then.
        else:
            query.take_radius(args[3], args[4])
        query.take_options(args, 5)
        return _answer(ctx, members, query)

    return run


command.add(
    _around_member(True),
    "georadiusbymember key:0 member radius:double unit<M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] "
    "[count(COUNT=count:integer [ANY])] [order<ASC | DESC>] [STORE=key:1] [STOREDIST=key:2]", "write denyoom",
    keys="RO access, OW update", since="3.2.0", complexity=_AROUND, find_keys=_keys_of, makes_collection=True,
    copies_to=1, more_keys=(KeysAfter("STORE", 5), KeysAfter("STOREDIST", 5)),
    summary="Returns or stores the members near a member (GEOSEARCH's old form).",
)  # fmt: skip
command.add(
    _around_member(False),
    "georadiusbymember_ro key:0 member radius:double unit<M | KM | FT | MI> [WITHCOORD] [WITHDIST] [WITHHASH] "
    "[count(COUNT=count:integer [ANY])] [order<ASC | DESC>]", "readonly", keys="RO access", since="3.2.10",
    complexity=_AROUND, sliced=True, summary="Returns the members near a member (GEOSEARCH's old form).",
)  # fmt: skip
