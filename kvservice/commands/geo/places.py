"""GEOADD, GEOPOS, GEOHASH and GEODIST.

A geospatial index is a sorted set whose scores are geohashes (keyspace/globe), so ZREM, ZCARD and the other sorted
set commands work on it too.

Guarantees: errors are raised before anything has changed.
Reference: the Redis command pages of the geo group. Searches are in ``searching``.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR
from kvservice.commands.base.collections import read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import of_named
from kvservice.commands.sorted_sets.members import scores_of, zadd
from kvservice.commands.sorted_sets.scores import score_of as number_of
from kvservice.errors import RequestError
from kvservice.keyspace.globe import LATITUDE_MAX, LONGITUDE_MAX, UNITS_M, distance_m, geohash_of, place_of, score_of
from kvservice.keyspace.pausing import each
from kvservice.protocol.reply import NULL_ARRAY, Coordinate, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

ADDING: Final = frozenset({b"NX", b"XX", b"CH"})
DISTANCE_SCALE: Final = 10_000
_OF_NAMED: Final = "O(N) where N is the number of members named"

command = CommandGroup("geo")


def place_in(longitude: bytes, latitude: bytes) -> tuple[float, float]:
    """Parse a longitude and a latitude. Raise RequestError."""
    place = number_of(longitude), number_of(latitude)
    if abs(place[0]) > LONGITUDE_MAX or abs(place[1]) > LATITUDE_MAX:
        raise RequestError(f"invalid longitude,latitude pair {place[0]:f},{place[1]:f}")
    return place


def unit_in(word: bytes) -> float:
    """Return how many metres a unit has. Raise RequestError."""
    unit_m = UNITS_M.get(word.upper())
    if unit_m is None:
        raise RequestError("unsupported unit provided. please use M, KM, FT, MI")
    return unit_m


def position_reply(place: tuple[float, float]) -> Reply:
    """Return a longitude and a latitude as a reply."""
    return [Coordinate(place[0]), Coordinate(place[1])]


def distance_reply(distance: float) -> bytes:
    """Return a distance as a reply: a string with four decimals, also in RESP3."""
    return b"%d.%04d" % divmod(round(distance * DISTANCE_SCALE), DISTANCE_SCALE)


@command(
    "geoadd key:0 [condition<NX | XX>@6.2.0] [CH=change:token@6.2.0] longitude_latitude_member(longitude:double "
    "latitude:double member)+", "write denyoom", keys="RW update", since="3.2.0",
    complexity="O(M*log(N)) where M is the number of members named and N that of all",
)  # fmt: skip
def geoadd(ctx: Context, args: Args) -> Reply:
    """Adds members with their coordinates."""
    first = 2
    while first < len(args) and args[first].upper() in ADDING:
        first += 1
    if (len(args) - first) % 3 or (first > 3 and {b"NX", b"XX"} <= set(map(bytes.upper, args[2:first]))):
        raise RequestError(SYNTAX_ERROR)
    scored = [b"ZADD", *args[1:first]]
    for at in each(range(first, len(args), 3)):
        scored += b"%d" % score_of(*place_in(args[at], args[at + 1])), args[at + 2]
    return zadd(ctx, scored)


@command(
    "geopos key:0 member+", "readonly", keys="RO access", since="3.2.0", arity=-2, complexity=_OF_NAMED,
    sliced=True,
)  # fmt: skip
def geopos(ctx: Context, args: Args) -> Reply:
    """Returns the coordinates of members."""
    return of_named(read(ctx, args[1], SortedSet) or SortedSet(), args, _places_of)


def _places_of(members: SortedSet, names: Args) -> list[Reply]:
    return [NULL_ARRAY if score is None else position_reply(place_of(score)) for score in scores_of(members, names)]


@command(
    "geohash key:0 member+", "readonly", keys="RO access", since="3.2.0", arity=-2, complexity=_OF_NAMED,
    sliced=True,
)  # fmt: skip
def geohash(ctx: Context, args: Args) -> Reply:
    """Returns the geohashes of members."""
    return of_named(read(ctx, args[1], SortedSet) or SortedSet(), args, _geohashes_of)


def _geohashes_of(members: SortedSet, names: Args) -> list[Reply]:
    return [None if score is None else geohash_of(score) for score in scores_of(members, names)]


@command("geodist key:0 member1 member2 [unit<M | KM | FT | MI>]", "readonly", keys="RO access", since="3.2.0")
def geodist(ctx: Context, args: Args) -> Reply:
    """Returns the distance between two members."""
    if len(args) > 5:
        raise RequestError(SYNTAX_ERROR)
    unit_m = unit_in(args[4]) if len(args) == 5 else 1.0
    members = read(ctx, args[1], SortedSet)
    if members is None or (one := members.get(args[2])) is None or (other := members.get(args[3])) is None:
        return None
    return distance_reply(distance_m(*place_of(one), *place_of(other)) / unit_m)
