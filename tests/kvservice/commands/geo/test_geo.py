"""Tests of geo commands: platform-independent distances, the members in a shape, and the area of a search."""

from __future__ import annotations

import math
from fractions import Fraction
from random import Random

import pytest

from kvservice.commands.geo import exact, searching
from kvservice.commands.geo.exact import EXACT
from kvservice.commands.geo.searching import Found
from kvservice.commands.geo.shapes import Shape, box, circle
from kvservice.keyspace.globe import distance_m, found_in, place_of, ranges_around, score_of
from tests.harness.inprocess import InProcess


def some_place(rng: Random) -> tuple[float, float]:
    return rng.uniform(-180, 180), rng.uniform(-85.05112878, 85.05112878)


def some_shape(rng: Random) -> Shape:
    sizes = [10 ** rng.uniform(0, 7.3) for _ in range(2)]
    return box(*some_place(rng), *sizes) if rng.random() < 0.5 else circle(*some_place(rng), sizes[0])


def distance_within(shape: Shape, longitude: float, latitude: float) -> float | None:
    distance = distance_m(shape.longitude, shape.latitude, longitude, latitude)
    if not shape.is_box:
        return distance if distance <= shape.reach_m else None
    across = distance_m(longitude, latitude, shape.longitude, latitude)
    along = distance_m(longitude, latitude, longitude, shape.latitude)
    return distance if across <= shape.half_width_m and along <= shape.half_height_m else None


def test_geo_trigonometric_functions_are_correctly_rounded() -> None:
    """The sine of 30 degrees' double and others, from a table that has more digits."""
    assert exact.sine(0.5) == 0.479425538604203
    assert exact.sine(-0.5) == -0.479425538604203
    assert exact.sine(math.pi) == 1.2246467991473532e-16
    assert exact.cosine(1.0) == 0.5403023058681398
    assert exact.cosine(math.pi / 2) == 6.123233995736766e-17
    assert exact.arcsine(0.5) == 0.5235987755982989
    assert exact.arcsine(1.0) == math.pi / 2
    assert exact.arcsine(0.0) == exact.sine(0.0) == 0.0


def test_geo_trigonometric_functions_match_c_library_within_one_ulp() -> None:
    rng = Random(2)
    for _ in range(3000):
        angle = rng.uniform(-math.pi, math.pi) * rng.choice([1, 1e-3, 1e-8])
        sine = math.sin(angle)
        assert abs(exact.sine(angle) - sine) <= math.ulp(sine)
        cosine = math.cos(angle)
        assert abs(exact.cosine(angle) - cosine) <= math.ulp(cosine)
        share = 10 ** -rng.uniform(0, 16)
        arcsine = math.asin(share)
        assert abs(exact.arcsine(share) - arcsine) <= math.ulp(arcsine)


def test_geo_sine_and_cosine_satisfy_pythagorean_identity() -> None:
    """The squares of sine and cosine add up to one, apart from rounding."""
    rng = Random(3)
    for _ in range(300):
        angle = rng.uniform(0, math.pi)
        total = Fraction(exact.sine(angle)) ** 2 + Fraction(exact.cosine(angle)) ** 2
        assert abs(total - 1) < Fraction(1, 1 << 51)


def test_geo_search_finds_the_members_whose_decoded_places_lie_in_the_shape() -> None:
    rng = Random(4)
    found = 0
    for _ in range(300):
        shape = some_shape(rng)
        members = [(b"%d" % at, float(score_of(*some_place(rng)))) for at in range(100)]
        inside = found_in(shape, members)
        places = [(member, score, place_of(score)) for member, score in members]
        measured = [(distance_within(shape, *place), member, score, place) for member, score, place in places]
        assert inside == [each for each in measured if each[0] is not None]
        found += len(inside)
    assert found > 1000


def test_fast_and_exact_geo_distances_differ_only_in_last_digits() -> None:
    rng = Random(5)
    for _ in range(500):
        places = *some_place(rng), *some_place(rng)
        assert distance_m(*places) == pytest.approx(distance_m(*places, EXACT), rel=1e-12)


def test_georadius_answers_as_with_exact_functions_even_if_the_c_library_errs(
    ours: InProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Members lie in pairs at equal distances, and on the border."""
    rng, step = Random(8), 360 / (1 << 26)
    middle = place_of(score_of(10, 50))
    places = [(middle[0] + rng.randint(-9, 9) * step, middle[1] + rng.randint(-9, 9) * step) for _ in range(40)]
    for at, (longitude, latitude) in enumerate(places):
        ours.say(f"GEOADD g {longitude} {latitude} {at}")
    radii = [distance_m(*middle, *place_of(score_of(*place)), EXACT) for place in places]
    options = ["", "ASC", "DESC COUNT 3", "COUNT 1 WITHDIST", "WITHDIST"]
    lines = [f"GEORADIUS g {middle[0]} {middle[1]} {radius} m {each}" for radius in (*radii, 99) for each in options]

    def erring(shape: Shape, members: list[tuple[bytes, float]], functions=None) -> list[Found]:
        found = found_in(shape, members, functions)
        return found if functions else [(d * (1 + (score % 7 - 3) * 1e-14), m, score, p) for d, m, score, p in found]

    monkeypatch.setattr(searching, "found_in", erring)
    replies = [*map(ours.say, lines)]
    monkeypatch.setattr(searching, "PRECISE_M", -1)
    assert replies == [*map(ours.say, lines)]


def test_geosearch_examines_only_members_of_nearby_cells(ours: InProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ten thousand places all over the globe, of which a small circle's surroundings have a few."""
    looked_at = 0

    def counted(shape: Shape, members: list[tuple[bytes, float]]) -> list[Found]:
        nonlocal looked_at
        looked_at += len(members)
        return found_in(shape, members)

    rng = Random(6)
    for at in range(10_000):
        longitude, latitude = some_place(rng)
        ours.run(b"GEOADD", b"g", repr(longitude).encode(), repr(latitude).encode(), b"%d" % at)
    monkeypatch.setattr("kvservice.commands.geo.searching.found_in", counted)
    found = ours.run(*b"GEOSEARCH g FROMLONLAT 10 50 BYRADIUS 300 km".split())
    assert isinstance(found, list)
    assert 0 < len(found) <= looked_at < 300


def test_ranges_of_a_small_shape_include_the_places_at_its_border() -> None:
    rng = Random(9)
    for _ in range(300):
        longitude, latitude, size_m = rng.uniform(-170, 170), rng.uniform(-60, 60), 10 ** rng.uniform(0, 5)
        shape = rng.choice([circle(longitude, latitude, size_m), box(longitude, latitude, 2 * size_m, 2 * size_m)])
        along = size_m / 111_000
        across = along / math.cos(math.radians(latitude))
        steps = [[rng.choice([-1, 0, 1]) * rng.gauss(1, 0.01) for _ in range(2)] for _ in range(60)]
        members = [(b"", float(score_of(longitude + x * across, latitude + y * along))) for x, y in steps]
        ranges = ranges_around(shape)
        for _, _, score, _ in found_in(shape, members):
            assert any(first <= score < end for first, end in ranges), shape


@pytest.mark.slow
def test_geo_search_of_nearby_cells_finds_same_members_as_full_scan() -> None:
    """The test stays away from the poles, where Redis misses some members and Redan does too."""
    rng = Random(7)
    members = sorted((float(score_of(*some_place(rng))), b"%d" % at) for at in range(5000))
    for _ in range(300):
        longitude, latitude = rng.uniform(-170, 170), rng.uniform(-60, 60)
        shape = circle(longitude, latitude, 10 ** rng.uniform(3, 6))
        ranges = list(ranges_around(shape))
        near = [(name, score) for score, name in members if any(first <= score < last for first, last in ranges)]
        everybody = [(name, score) for score, name in members]
        assert sorted(found_in(shape, near)) == sorted(found_in(shape, everybody))
