"""Redis's commands on geo indexes: sorted sets whose scores are positions on the Earth."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import Any, NamedTuple

from multipaxos.machines.chunking import sorted_in_chunks
from multipaxos.machines.collections import geohash
from multipaxos.machines.collections.data_types import SortedSet
from multipaxos.machines.collections.geohash import Point, SearchArea
from multipaxos.machines.commands import sorted_sets
from multipaxos.machines.commands.collection_access import collect_items, iter_items
from multipaxos.machines.commands.numbers import as_unsigned, parse_double
from multipaxos.machines.declaring.clause_parser import Clause, ClauseParser
from multipaxos.machines.declaring.command_parser import (
    SYNTAX_ERROR,
    ascii_upper,
    int_at_least,
    parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import DOUBLE, PLAIN, array
from multipaxos.machines.keyspace.cost import OBJECT_BYTES
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

POSITION_COST = 3000
"""
The cost, in estimated nanoseconds, of converting one position: to a score, from a score, or to
text.
"""
DISTANCE_COST = 8000
"""The cost, in estimated nanoseconds, of computing a distance."""
AREA_COST = 40_000
"""The cost, in estimated nanoseconds, of finding the geohash cells that cover a search area."""
METERS_PER_UNIT = {"M": 1.0, "KM": 1000.0, "FT": 0.3048, "MI": 1609.34}

_GEOHASH_DIGITS = "0123456789bcdefghjkmnpqrstuvwxyz"
_POSITION_SHAPE = array(DOUBLE)

COMMANDS = DeclarationTable()

# ---------------------------------------------------------------------------------------- arguments


def _parse_unit(argument: str) -> float:
    if ascii_upper(argument) not in METERS_PER_UNIT:
        raise CommandFailedError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return METERS_PER_UNIT[ascii_upper(argument)]


def _length_converter(name: str, name_if_negative: str) -> Callable[[str], float]:
    def convert(argument: str) -> float:
        length = parse_double(argument, f"ERR need numeric {name}")
        if length < 0:
            raise CommandFailedError(f"ERR {name_if_negative} cannot be negative")
        return length

    return convert


_CONVERTERS = {
    "longitude": parse_double,
    "latitude": parse_double,
    "unit": _parse_unit,
    "radius": _length_converter("radius", "radius"),
    "width": _length_converter("width", "height or width"),
    "height": _length_converter("height", "height or width"),
    "count": int_at_least(1, "ERR COUNT must be > 0", parse_int),
}
reads = partial(COMMANDS.reads, converters=_CONVERTERS)
writes = partial(COMMANDS.writes, converters=_CONVERTERS)


def _checked_point(longitude: float, latitude: float) -> Point:
    if abs(longitude) > geohash.LONGITUDE_MAX or abs(latitude) > geohash.LATITUDE_MAX:
        raise CommandFailedError(f"ERR invalid longitude,latitude pair {longitude:f},{latitude:f}")
    return Point(longitude, latitude)


# ------------------------------------------------------------------------------------ named members


@writes(
    "GEOADD key [NX] [XX] [CH] longitude latitude member [longitude latitude member ...]",
    is_cheap=True,
)
def _add(keyspace: Keyspace, key: str, *arguments: Any) -> Result:
    only_new, only_existing, counts_changes, *triples = arguments
    if only_new and only_existing:
        raise CommandFailedError(SYNTAX_ERROR)
    keyspace.add_command_cost(POSITION_COST * len(triples) // 3)
    cells = map(geohash.cell_of, map(_checked_point, triples[::3], triples[1::3]))
    pairs = zip([float(cell.geohash) for cell in cells], triples[2::3], strict=True)
    conditions = sorted_sets.AddConditions(only_new, only_existing)
    added, changed = sorted_sets.add_conditionally(SortedSet(keyspace, key), pairs, conditions)
    return changed if counts_changes else added


def _member_points(keyspace: Keyspace, key: str, members: Sequence[str]) -> list[Point | None]:
    """Return the position of each of the *members*; None for a missing member."""
    scores = map(SortedSet(keyspace, key).score, members)
    keyspace.add_command_cost(2 * POSITION_COST * len(members))
    return [None if score is None else geohash.point_of(as_unsigned(score)) for score in scores]


@reads("GEOPOS key [member ...]", reply_shape=array(_POSITION_SHAPE), is_cheap=True)
def _positions(keyspace: Keyspace, key: str, *members: str) -> Result:
    points = _member_points(keyspace, key, members)
    return tuple([point and _format_coordinates(point) for point in points])


@reads("GEOHASH key [member ...]", is_cheap=True)
def _geohashes(keyspace: Keyspace, key: str, *members: str) -> Result:
    points = _member_points(keyspace, key, members)
    return tuple([point and _standard_geohash(point) for point in points])


@reads("GEODIST key member member [unit]", is_cheap=True)
def _distance(keyspace: Keyspace, key: str, first: str, second: str, unit: float = 1.0) -> Result:
    start, end = _member_points(keyspace, key, (first, second))
    keyspace.add_command_cost(DISTANCE_COST)
    return _format_distance(geohash.distance(start, end) / unit) if start and end else None


def _format_coordinates(point: Point) -> tuple[str, ...]:
    return tuple([f"{degrees:.17f}".rstrip("0").rstrip(".") for degrees in point])


def _format_distance(length: float) -> str:
    units, fraction = divmod(round(length * 10_000), 10_000)
    return f"{units}.{fraction:04}"


def _standard_geohash(point: Point) -> str:
    """
    Return *point* as a standard geohash of eleven digits.

    The point's score cannot be reused for this: scores cover latitudes only up to about 85 degrees,
    whereas standard geohashes reach 90. As in Redis, the last digit is always 0.
    """
    bits = geohash.cell_of(point, latitude_max=90.0).geohash
    # Each digit takes 5 of the 52 bits, from the highest down.
    digits = [_GEOHASH_DIGITS[bits >> shift & 0b11111] for shift in range(47, 0, -5)]
    return "".join(digits) + "0"


# ----------------------------------------------------------------------------------------- searches

_SearchOptions = Mapping[str, Sequence[Any]]
"""
The arguments of each option of a search, by keyword.

If an option is repeated, its last occurrence counts.
"""
_WITH_OPTIONS = "WITHDIST", "WITHHASH", "WITHCOORD"


class _Match(NamedTuple):
    member: str
    score: float
    point: Point
    meters: float


def _search(name: str, keyspace: Keyspace, key: str, *clauses: Clause) -> Result:
    """Run the search command *name*. Its center, area and other options are all in *clauses*."""
    members = SortedSet(keyspace, key)
    options = {keyword: arguments for keyword, *arguments in clauses}
    center = _center(keyspace, key, options)
    store_option, destination = _last_option(clauses, "STORE", "STOREDIST") or (None, "")
    _check_options(name, options, stores=bool(store_option))
    *lengths, unit = options.get("BYRADIUS") or options["BYBOX"]
    is_box = "BYBOX" in options
    if is_box:
        half_width, half_height = (length * unit / 2 for length in lengths)
    else:
        half_width = half_height = lengths[0] * unit
    within: Iterator[_Match] = iter(())
    if center:
        area = SearchArea(center, half_width, half_height, is_box=is_box)
        within = _members_within(keyspace, members, area)
    (count,) = options.get("COUNT", [None])
    search_limit = count if "ANY" in options else None
    matches = collect_items(keyspace, islice(within, search_limit))
    order = _last_option(clauses, "ASC", "DESC")
    if order or (count and "ANY" not in options):
        is_descending = order == ("DESC",)
        matches = sorted_in_chunks(matches, attrgetter("meters"), reverse=is_descending)[:count]
    if store_option:
        if store_option == "STORE":
            scores = [match.score for match in matches]
        else:
            scores = [match.meters / unit for match in matches]
        pairs = zip([match.member for match in matches], scores, strict=True)
        return sorted_sets.store_sorted_set(keyspace, destination, [*pairs])
    if options.keys().isdisjoint(_WITH_OPTIONS):
        return tuple([match.member for match in matches])
    keyspace.add_cost(POSITION_COST * len(matches))
    keyspace.charge_memory(3 * OBJECT_BYTES * len(matches))
    return tuple([_format_match(match, options, unit) for match in matches])


def _last_option(clauses: Sequence[Clause], *keywords: str) -> Clause | None:
    return next((clause for clause in reversed(clauses) if clause[0] in keywords), None)


def _center(keyspace: Keyspace, key: str, options: _SearchOptions) -> Point | None:
    """
    Return the center of the search.

    Return None if the command gives no center, or if it gives one by FROMMEMBER and *key* does not
    exist.
    """
    if "FROMLONLAT" in options:
        return _checked_point(*options["FROMLONLAT"])
    if "FROMMEMBER" not in options or not keyspace.exists(key):
        return None
    (point,) = _member_points(keyspace, key, options["FROMMEMBER"])
    if point is None:
        raise CommandFailedError("ERR could not decode requested zset member")
    return point


def _check_options(name: str, options: _SearchOptions, *, stores: bool) -> None:
    if options.keys() >= {"FROMMEMBER", "FROMLONLAT"} or options.keys() >= {"BYRADIUS", "BYBOX"}:
        raise CommandFailedError(SYNTAX_ERROR)
    if stores and not options.keys().isdisjoint(_WITH_OPTIONS):
        subject = name if name == "GEOSEARCHSTORE" else "STORE option in GEORADIUS"
        raise CommandFailedError(
            f"ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )
    if options.keys().isdisjoint(("FROMMEMBER", "FROMLONLAT")):
        raise CommandFailedError(
            f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
        )
    if options.keys().isdisjoint(("BYRADIUS", "BYBOX")):
        raise CommandFailedError(
            f"ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
        )
    if "ANY" in options and "COUNT" not in options:
        raise CommandFailedError("ERR the ANY argument requires COUNT argument")


def _members_within(keyspace: Keyspace, members: SortedSet, area: SearchArea) -> Iterator[_Match]:
    """
    Yield the *members* that lie in *area*, scanning one geohash cell after another.

    Members are read lazily, so a caller that stops early saves most of the work.
    """
    keyspace.add_command_cost(AREA_COST)
    for cell in area.cells():
        ranks = range(*map(members.count_below, cell.score_range()))
        for member, score in iter_items(members, ranks):
            keyspace.add_cost(POSITION_COST + DISTANCE_COST * (1 + area.is_box))
            point = geohash.point_of(int(score))
            if (meters := area.distance_to(point)) is not None:
                yield _Match(member, score, point, meters)


def _format_match(match: _Match, options: _SearchOptions, unit: float) -> Result:
    row: list[Result] = [match.member]
    if "WITHDIST" in options:
        row.append(_format_distance(match.meters / unit))
    if "WITHHASH" in options:
        row.append(int(match.score))
    if "WITHCOORD" in options:
        row.append(_format_coordinates(match.point))
    return tuple(row)


# With WITHCOORD, a row has the member and any distance and hash, followed by the position.
_SHAPES = {
    options: array(array(*[PLAIN] * len(options.split()), _POSITION_SHAPE))
    for options in (
        "WITHCOORD WITHDIST WITHHASH",
        "WITHCOORD WITHDIST",
        "WITHCOORD WITHHASH",
        "WITHCOORD",
    )
}
_SEARCH_DECLARATION = {"parser_class": ClauseParser, "reply_shape_by_option": _SHAPES}
_AREA = (
    "<FROMMEMBER member | FROMLONLAT longitude latitude> "
    "<BYRADIUS radius unit | BYBOX width height unit>"
)
_OPTIONS = "[ASC | DESC] [COUNT count] [ANY] [WITHDIST] [WITHHASH] [WITHCOORD]"
_STORE_OPTIONS = "[STORE destinationkey | STOREDIST destinationkey]"

reads(f"GEOSEARCH key {_AREA} {_OPTIONS}", **_SEARCH_DECLARATION)(partial(_search, "GEOSEARCH"))


@writes(
    f"GEOSEARCHSTORE destinationkey sourcekey {_AREA} {_OPTIONS} [STOREDIST]",
    parser_class=ClauseParser,
)
def _search_and_store(keyspace: Keyspace, destination: str, key: str, *clauses: Clause) -> Result:
    store_option = "STOREDIST" if ("STOREDIST",) in clauses else "STORE"
    return _search("GEOSEARCHSTORE", keyspace, key, *clauses, (store_option, destination))


@reads(f"GEORADIUS_RO key longitude latitude radius unit {_OPTIONS}", **_SEARCH_DECLARATION)
@writes(
    f"GEORADIUS key longitude latitude radius unit {_OPTIONS} {_STORE_OPTIONS}",
    **_SEARCH_DECLARATION,
)
def _around_point(keyspace: Keyspace, key: str, *arguments: Any) -> Result:
    area = ("FROMLONLAT", *arguments[:2]), ("BYRADIUS", *arguments[2:4])
    return _search("GEORADIUS", keyspace, key, *area, *arguments[4:])


@reads(f"GEORADIUSBYMEMBER_RO key member radius unit {_OPTIONS}", **_SEARCH_DECLARATION)
@writes(
    f"GEORADIUSBYMEMBER key member radius unit {_OPTIONS} {_STORE_OPTIONS}", **_SEARCH_DECLARATION
)
def _around_member(keyspace: Keyspace, key: str, member: str, *arguments: Any) -> Result:
    area = ("FROMMEMBER", member), ("BYRADIUS", *arguments[:2])
    return _search("GEORADIUSBYMEMBER", keyspace, key, *area, *arguments[2:])
