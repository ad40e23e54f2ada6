"""Redis' GEO commands and their geohash arithmetic. The table's replies come from Redis 7.2."""

import math
from random import Random
from typing import Any

import pytest
from harness.virtual.request_paths import SimulatedStore
from tests.commands.command_lines import parse_commands, replies_to

from multipaxos.machines.collections import geohash
from multipaxos.machines.collections.geohash import Point, SearchArea, cell_of, distance, point_of

CITIES = (
    "GEOADD g 13.405 52.52 berlin 11.582 48.135 munich 9.99 53.55 hamburg -74 40.7 york; SET text x"
)


@pytest.mark.parametrize(
    "lines, reply",
    [
        ("ZSCORE g berlin", b"3673983950397063"),
        ("GEOADD g CH 0 0 york 1 1 new", 2),
        ("GEOADD g CH NX 0 0 york", 0),
        ("GEOADD g XX 1 1 new", 0),
        ("GEOADD g NX XX 1 1 new", "ERR syntax error"),
        ("GEOADD g 0 86 pole", "ERR invalid longitude,latitude pair 0.000000,86.000000"),
        ("GEOADD g 180 85.05112878 corner; GEOPOS g corner", [[b"180", b"85.0511287799999991"]]),
        ("GEOPOS g berlin missing", [[b"13.40500205755233765", b"52.51999907056681138"], None]),
        ("GEOHASH g york missing", [b"dr5rs14yen0", None]),
        ("GEODIST g berlin york", b"6387426.1707"),
        ("GEODIST g berlin munich mi", b"313.5250"),
        ("GEODIST g berlin berlin", b"0.0000"),
        ("GEODIST g berlin missing", None),
        (
            "GEODIST g berlin munich yards",
            "ERR unsupported unit provided. please use M, KM, FT, MI",
        ),
        (
            "ZADD g inf high -inf low; GEOPOS g high low",
            [
                [b"-179.99999731779098511", b"-85.05112751263942528"],
                [b"180", b"-85.05112751263942528"],
            ],
        ),
        ("GEORADIUS g 11 51 400 km", [b"hamburg", b"munich", b"berlin"]),
        (
            "GEORADIUS g 11 51 400 km DESC WITHDIST",
            [[b"munich", b"321.4141"], [b"hamburg", b"291.8294"], [b"berlin", b"236.6102"]],
        ),
        ("GEORADIUS_RO g 11 51 1e9 km COUNT 2", [b"berlin", b"hamburg"]),
        ("GEORADIUS g 11 51 400 km ANY COUNT 1", [b"hamburg"]),
        ("GEORADIUS g 11 51 400 km ANY", "ERR the ANY argument requires COUNT argument"),
        ("GEORADIUS g 11 51 -1 km", "ERR radius cannot be negative"),
        (
            "GEORADIUS g 11 51 400 km STORE near; ZRANGE near 0 0 WITHSCORES",
            [b"munich", b"3672377327281238"],
        ),
        (
            "GEORADIUS g 11 51 400 km STORE near WITHHASH",
            (
                "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and "
                "WITHCOORD options"
            ),
        ),
        (
            "GEORADIUSBYMEMBER g york 0 m WITHCOORD WITHHASH",
            [[b"york", 1791875389122177, [b"-73.99999827146530151", b"40.70000117981800258"]]],
        ),
        ("GEORADIUSBYMEMBER_RO g missing 1 m", "ERR could not decode requested zset member"),
        ("GEORADIUSBYMEMBER missing york 1 m STORE g; EXISTS g", 0),
        ("GEOSEARCH g BYBOX 600 300 km ASC FROMMEMBER berlin", [b"berlin", b"hamburg"]),
        ("GEOSEARCH g FROMMEMBER berlin BYBOX 300 1000 km", [b"munich", b"berlin"]),
        ("GEOSEARCH g FROMMEMBER berlin FROMLONLAT 0 0 BYRADIUS 1 m", "ERR syntax error"),
        (
            "GEOSEARCH g BYRADIUS 1 m ASC WITHDIST",
            "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH",
        ),
        (
            "GEOSEARCH g FROMMEMBER berlin ASC WITHDIST WITHHASH",
            "ERR exactly one of BYRADIUS and BYBOX can be specified for GEOSEARCH",
        ),
        ("GEOSEARCH g FROMMEMBER berlin", "ERR wrong number of arguments for 'geosearch' command"),
        (
            "GEOSEARCH text FROMLONLAT 0 0 BYRADIUS 1 m",
            "WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
        (
            "GEOSEARCHSTORE g g FROMMEMBER berlin BYRADIUS 600 km STOREDIST; ZRANGE g 0 -1",
            [b"berlin", b"hamburg", b"munich"],
        ),
        ("GEOSEARCHSTORE text g FROMMEMBER berlin BYRADIUS 600 km COUNT 2", 2),
        (
            "GEOSEARCHSTORE near g FROMMEMBER berlin BYRADIUS 600 km WITHDIST",
            "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
        ),
    ],
)
def test_a_command_on_positions_replies_as_in_redis(lines: str, reply: Any) -> None:
    """Even the order of an unsorted search is the same."""
    assert replies_to(CITIES, lines)[-1] == reply


def test_stored_distances_are_the_same_on_every_platform() -> None:
    """The digits come from our own trigonometry, as the C library's varies between platforms."""
    store_distances = "GEORADIUSBYMEMBER g berlin 9000 km STOREDIST d; ZMSCORE d munich york"
    from_math = {
        name for name, value in vars(geohash).items() if value is getattr(math, name, math)
    }

    assert replies_to(CITIES, store_distances)[-1] == [b"504.5683626651677", b"6387.426170667271"]
    assert from_math == {"pi", "sqrt"}


def test_a_distance_is_as_exact_as_with_the_c_library() -> None:
    rng = Random(1)
    for _ in range(300):
        point = Point(rng.uniform(-90, 90), rng.uniform(-40, 40))
        spread = 10 ** rng.uniform(-7, 1.6)
        other = Point(*(degrees + rng.uniform(-spread, spread) for degrees in point))
        (east, north), (other_east, other_north) = (
            map(math.radians, position) for position in (point, other)
        )
        across = math.cos(north) * math.cos(other_north) * math.sin((other_east - east) / 2) ** 2
        half_angle = math.asin(math.sqrt(math.sin((other_north - north) / 2) ** 2 + across))

        assert math.isclose(
            distance(point, other), 2 * geohash.EARTH_RADIUS_METERS * half_angle, rel_tol=1e-14
        )


@pytest.mark.parametrize("is_box", [False, True])
def test_the_cells_of_a_search_hold_all_points_of_its_area(is_box: bool) -> None:
    rng = Random(2)
    inside = 0
    for _ in range(100):
        center = Point(rng.choice((rng.uniform(-180, 180), 179.999)), rng.uniform(-75, 75))
        degrees = 10 ** rng.uniform(-3, 0.6)
        area = SearchArea(center, 80_000 * degrees, 80_000 * degrees, is_box)
        ranges = [cell.score_range() for cell in area.cells()]
        for _ in range(10):
            east, north = (coordinate + rng.uniform(-degrees, degrees) for coordinate in center)
            score = cell_of(Point((east + 180) % 360 - 180, north)).geohash
            if area.distance_to(point_of(score)) is not None:
                inside += 1
                assert sum(low <= score < high for low, high in ranges) == 1, area
    assert inside > 300


def test_the_key_that_a_search_stores_in_may_be_binary() -> None:
    """Any argument of a search may be a member or a key, and the two are encoded differently."""
    lines = "GEOADD g 1 1 \xff; GEORADIUSBYMEMBER g \xff 1 m STORE \xfe; ZRANGE \xfe 0 -1"

    assert SimulatedStore().send(parse_commands(lines)) == [1, 1, [b"\xff"]]


@pytest.mark.parametrize("details", ["", "WITHHASH ", "WITHDIST WITHHASH "])
def test_only_coordinates_are_doubles_in_resp3(details: str) -> None:
    search = f"GEOSEARCH g FROMMEMBER york BYRADIUS 1 m {details}WITHCOORD"

    *_, ((*others, position),) = SimulatedStore().send(
        parse_commands(f"HELLO 3; {CITIES}; {search}")
    )

    assert ([*map(type, position)], float in map(type, others)) == ([float, float], False)
