"""
Positions on the Earth as scores of a sorted set, and the distances between them, as in Redis.

A grid cuts the longitudes into columns and the latitudes into rows. A score is a *geohash*: the
interleaved bits of a column and a row. So each cell of a coarser grid is a range of scores.

Commands such as GEOSEARCHSTORE store results that depend on distances, so all servers must compute
exactly the same distances. The C libraries of different systems round ``sin`` and ``asin``
differently. This module therefore computes both functions from their power series, and uses only
operations that IEEE 754 defines exactly.
"""

from math import pi, sqrt
from typing import NamedTuple

EARTH_RADIUS_METERS = 6372797.560856
LONGITUDE_MAX = 180.0
LATITUDE_MAX = 85.05112878
"""The highest latitude that can be stored, as in Redis. The Web Mercator projection ends there."""
GRID_BITS = 26
"""The number of bits in a column's number, and in a row's number, on the finest grid."""
HALF_EQUATOR_METERS = 20037726.37

_RADIANS_PER_DEGREE = pi / 180
_PI_ROUNDING_ERROR = 1.2246467991473532e-16
"""The difference between the true value of pi and ``math.pi``."""
_SERIES_PRECISION = 1e-18
"""
The precision of a power series: summing stops at a term below this fraction of the first term.
"""
_NARROWING_LATITUDES = 66, 80
"""
The latitudes beyond which a search uses the next coarser grid, because cells are narrow there.
"""
_NEIGHBOUR_OFFSETS = (0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)
"""
The offsets (east, north) of the nine grid cells that a search may visit, in Redis' order.

The offsets are relative to the cell that contains the center of the search.
"""


class Point(NamedTuple):
    """A position in degrees."""

    longitude: float
    latitude: float


class Cell(NamedTuple):
    """A cell of a grid over the Earth."""

    column: int
    row: int
    bits: int = GRID_BITS
    """The grid's resolution: it has ``2**bits`` columns, and as many rows."""

    @property
    def geohash(self) -> int:
        """
        The interleaved bits of the column and the row.

        To spread out the bits of each number, its binary digits are parsed in base 4. That inserts
        a zero bit between neighbouring digits.
        """
        return int(f"{self.column:b}", 4) << 1 | int(f"{self.row:b}", 4)

    def score_range(self) -> tuple[float, float]:
        """Return the lowest score in this cell, and the lowest score that is beyond the cell."""
        shift = 2 * (GRID_BITS - self.bits)
        return float(self.geohash << shift), float(self.geohash + 1 << shift)

    def corners(self) -> tuple[Point, Point]:
        """Return the south-western and the north-eastern corner."""
        column, row, bits = self
        return _corner(column, row, bits), _corner(column + 1, row + 1, bits)

    def neighbour(self, east: int, north: int) -> "Cell":
        """Return the cell at these offsets from this one. The grid wraps around at all edges."""
        column, row, bits = self
        if east:
            column = (column + east) % (1 << bits)
        if north:
            row = (row + north) % (1 << bits)
        return Cell(column, row, bits)


def cell_of(point: Point, bits: int = GRID_BITS, latitude_max: float = LATITUDE_MAX) -> Cell:
    """Return the cell in which *point* lies."""
    east_fraction = (point.longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX)
    north_fraction = (point.latitude + latitude_max) / (2 * latitude_max)
    return Cell(int(east_fraction * (1 << bits)), int(north_fraction * (1 << bits)), bits)


def point_of(geohash: int) -> Point:
    """Return the center of the cell with this *geohash*. Any unsigned 64-bit number is accepted."""
    digits = f"{geohash:064b}"
    column = int(digits[::2], 2)
    row = int(digits[1::2], 2)
    low, high = Cell(column, row).corners()
    return Point(
        min(LONGITUDE_MAX, (low.longitude + high.longitude) / 2),
        min(LATITUDE_MAX, (low.latitude + high.latitude) / 2),
    )


def _corner(column: int, row: int, bits: int) -> Point:
    return Point(
        column / (1 << bits) * (2 * LONGITUDE_MAX) - LONGITUDE_MAX,
        row / (1 << bits) * (2 * LATITUDE_MAX) - LATITUDE_MAX,
    )


# ---------------------------------------------------------------------------------------- distances


def distance(start: Point, end: Point) -> float:
    """Return the meters between two points on a sphere, by the haversine formula."""
    longitude_delta = end.longitude * _RADIANS_PER_DEGREE - start.longitude * _RADIANS_PER_DEGREE
    longitude_sine = _sin(longitude_delta / 2)
    if not longitude_sine:
        return _north_south_distance(start, end)
    start_latitude = start.latitude * _RADIANS_PER_DEGREE
    end_latitude = end.latitude * _RADIANS_PER_DEGREE
    latitude_sine = _sin((end_latitude - start_latitude) / 2)
    haversine = (
        latitude_sine * latitude_sine
        + _cos(start_latitude) * _cos(end_latitude) * longitude_sine * longitude_sine
    )
    return 2 * EARTH_RADIUS_METERS * _asin(sqrt(min(1.0, haversine)))


def _north_south_distance(start: Point, end: Point) -> float:
    latitude_delta = end.latitude * _RADIANS_PER_DEGREE - start.latitude * _RADIANS_PER_DEGREE
    return EARTH_RADIUS_METERS * abs(latitude_delta)


def _sin(angle: float) -> float:
    """Return the sine of *angle*. The angle must be between -pi and pi."""
    if angle < 0:
        return -_sin(-angle)
    if angle > pi / 2:
        return _sin(pi - angle + _PI_ROUNDING_ERROR)
    factor = -angle * angle
    negligible = _SERIES_PRECISION * angle
    term = angle
    higher_terms = 0.0
    power = 1
    while abs(term) > negligible:
        power += 2
        term *= factor / (power * (power - 1))
        higher_terms += term
    return angle + higher_terms


def _cos(angle: float) -> float:
    """Return the cosine of *angle*. The angle must be between -pi and pi."""
    return _sin(pi / 2 - abs(angle) + _PI_ROUNDING_ERROR / 2)


def _asin(sine: float) -> float:
    """Return the arcsine of *sine*. The argument must be between 0 and 1."""
    if sine > 1 / 2:  # The series would converge slowly here, so the half-angle formula is used.
        return pi / 2 - (2 * _asin(sqrt((1 - sine) / 2)) - _PI_ROUNDING_ERROR / 2)
    factor = sine * sine
    negligible = _SERIES_PRECISION * sine
    term = sine
    higher_terms = 0.0
    power = 1
    while term > negligible:
        term *= factor * (power * power) / ((power + 1) * (power + 2))
        power += 2
        higher_terms += term
    return sine + higher_terms


# ----------------------------------------------------------------------------------------- searches


class SearchArea(NamedTuple):
    """The circle or the box in which a search finds members."""

    center: Point
    half_width_meters: float
    """The meters from the center to the eastern edge. For a circle, that is the radius."""
    half_height_meters: float
    """The meters from the center to the northern edge."""
    is_box: bool

    def distance_to(self, point: Point) -> float | None:
        """Return the meters from the center to *point*; None if *point* is outside the area."""
        if not self.is_box:
            meters = distance(self.center, point)
            return meters if meters <= self.half_width_meters else None
        if _north_south_distance(point, self.center) > self.half_height_meters:
            return None
        east_west_meters = distance(point, Point(self.center.longitude, point.latitude))
        if east_west_meters > self.half_width_meters:
            return None
        return distance(self.center, point)

    def cells(self) -> list[Cell]:
        """
        Return up to nine grid cells that together cover the area.

        The cells are in the order in which Redis visits them, so that unsorted replies match Redis.
        """
        middle = cell_of(self.center, self._grid_bits())
        if middle.bits > 1 and not _covers(middle, *self._bounding_box()):
            middle = cell_of(self.center, middle.bits - 1)
        offsets: tuple[tuple[int, int], ...] = _NEIGHBOUR_OFFSETS
        if middle.bits > 1:
            offsets = _needed_offsets(middle, *self._bounding_box())
        return [*dict.fromkeys(middle.neighbour(*offset) for offset in offsets)]

    def _grid_bits(self) -> int:
        """Return a grid resolution (in bits) at which a cell is slightly larger than the area."""
        half_width = self.half_width_meters
        half_height = self.half_height_meters
        radius = half_width
        if self.is_box:
            radius = sqrt(half_width * half_width + half_height * half_height)
        if not radius:
            return GRID_BITS
        bits = -1 - sum(abs(self.center.latitude) > latitude for latitude in _NARROWING_LATITUDES)
        while radius < HALF_EQUATOR_METERS and bits < GRID_BITS:
            radius *= 2
            bits += 1
        return max(1, bits)

    def _bounding_box(self) -> tuple[Point, Point]:
        """Return the south-western and the north-eastern corner of a box around the area."""
        longitude, latitude = self.center
        latitude_delta = self.half_height_meters / EARTH_RADIUS_METERS / _RADIANS_PER_DEGREE
        # The area spans the most degrees of longitude at the edge that is nearer to a pole.
        longitude_scale = _cos((abs(latitude) + latitude_delta) * _RADIANS_PER_DEGREE)
        longitude_delta = (
            self.half_width_meters / EARTH_RADIUS_METERS / longitude_scale / _RADIANS_PER_DEGREE
        )
        return (
            Point(longitude - longitude_delta, latitude - latitude_delta),
            Point(longitude + longitude_delta, latitude + latitude_delta),
        )


def _covers(middle: Cell, low: Point, high: Point) -> bool:
    """Return whether the *middle* cell and its neighbours reach from *low* to *high*."""
    (west, south), _ = middle.neighbour(-1, -1).corners()
    _, (east, north) = middle.neighbour(1, 1).corners()
    is_wide = west <= low.longitude and high.longitude <= east
    return is_wide and south <= low.latitude and high.latitude <= north


def _needed_offsets(middle: Cell, low: Point, high: Point) -> tuple[tuple[int, int], ...]:
    """Return the offsets from *middle* to the cells that the box from *low* to *high* touches."""
    (west, south), (east, north) = middle.corners()
    needs_column = {-1: low.longitude <= west, 0: True, 1: east <= high.longitude}
    needs_row = {-1: low.latitude <= south, 0: True, 1: north <= high.latitude}
    offsets = [(x, y) for x, y in _NEIGHBOUR_OFFSETS if needs_column[x] and needs_row[y]]
    return tuple(offsets)
