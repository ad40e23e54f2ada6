"""
The replicated state machine's implementation of Redis's SORT and SORT_RO.

BY and GET take a pattern (``template`` in the syntax), such as ``weight:*`` or ``job:*->name``.
With an element in place of its star, it names a key or a field of a hash. So SORT reads keys that
are not among its arguments. Strings are compared by their bytes, whatever the locale.
"""

from functools import partial
from typing import NamedTuple

from multipaxos.machines.chunking import sorted_in_chunks
from multipaxos.machines.collections.data_types import ELEMENT_COST, Hash, List, Set, SortedSet
from multipaxos.machines.commands.numbers import parse_double
from multipaxos.machines.commands.object_encoding import items_if_compact, sort_if_intset
from multipaxos.machines.declaring.clause_parser import Clause, ClauseParser
from multipaxos.machines.declaring.command_parser import CONVERTERS, KEY_CHARACTERS_MAX, parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.cost import ESCAPE_COST, OBJECT_BYTES, cost_to_copy
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.quota import ITEM_BYTES
from multipaxos.machines.state_machine import Result
from multipaxos.machines.texts import bytes_of, text_of

LOOKUP_COST = 3000
"""The cost, in estimated nanoseconds, of one lookup for the BY or GET option of SORT."""
SORT_COST = 3000
"""The cost, in estimated nanoseconds, of sorting one element."""
INVALID_SCORE = "ERR One or more scores can't be converted into double"

COMMANDS = DeclarationTable()


class KeyPattern(NamedTuple):
    """The parsed pattern of a BY or GET option."""

    prefix: bytes
    """The part of the key before the star."""
    star: bytes
    """The star; empty if the pattern has none."""
    suffix: bytes
    """The part of the key after the star."""
    field: str
    """The name of the hash field, taken from after ``->``; empty if the pattern has no field."""


def _parse_pattern(argument: str) -> KeyPattern:
    prefix, star, rest = bytes_of(CONVERTERS["key"](argument)).partition(b"*")  # type: ignore[operator]
    suffix, _, field = rest.partition(b"->")
    return KeyPattern(prefix, star, suffix if field else rest, text_of(field))


_ELEMENT_ITSELF = _parse_pattern("#")
_OPTIONS = "[BY template] [LIMIT offset count] [GET template] [ASC | DESC] [ALPHA]"
_CONVERTERS = {"template": _parse_pattern, "offset": parse_int, "count": parse_int}


def _pattern_prefixes(_key: str, *clauses: Clause) -> list[str]:
    """Return the prefixes of the keys that BY and GET may read. A clause is one parsed option."""
    patterns = (clause[1] for clause in clauses if clause[0] in ("BY", "GET"))
    return [text_of(pattern.prefix) for pattern in patterns if pattern.star]


_SORT_DECLARATION = {
    "parser_class": ClauseParser,
    "converters": _CONVERTERS,
    "extra_read_prefixes": _pattern_prefixes,
}


@COMMANDS.reads(f"SORT_RO key {_OPTIONS}", **_SORT_DECLARATION)
@COMMANDS.writes(f"SORT key {_OPTIONS} [STORE destinationkey]", **_SORT_DECLARATION)
def _sort(keyspace: Keyspace, key: str, *clauses: Clause) -> Result:
    options = {keyword: arguments for keyword, *arguments in clauses}
    directions = [clause for clause in clauses if clause[0] in ("ASC", "DESC")]
    is_descending = directions[-1:] == [("DESC",)]
    offset, count = options.get("LIMIT", (0, -1))
    begin = max(0, offset)
    end = None if count < 0 else begin + count
    limit = slice(begin, end)
    # As in Redis, a BY pattern without a star turns sorting off.
    if all(clause[1].star for clause in clauses if clause[0] == "BY"):
        sort_key = partial(
            _sort_key,
            keyspace,
            *options.get("BY", [_ELEMENT_ITSELF]),
            is_alphabetic="ALPHA" in options,
        )
        unsorted = _read_elements(keyspace, key, slice(None))
        elements = sorted_in_chunks(unsorted, sort_key, reverse=is_descending)[limit]
    elif "STORE" not in options and (numbers := _intset_members(keyspace, key)):
        # As in Redis, a small set of integers stays in ascending order here, even with DESC.
        elements = numbers[limit]
    else:
        elements = _read_elements(keyspace, key, limit, is_descending=is_descending)
    patterns = [clause[1] for clause in clauses if clause[0] == "GET"] or [_ELEMENT_ITSELF]
    values = [_look_up(keyspace, pattern, element) for element in elements for pattern in patterns]
    if "STORE" not in options:
        return tuple(values)
    (destination,) = options["STORE"]
    keyspace.delete(destination)
    if values:
        List(keyspace, destination).splice(0, 0, (value or "" for value in values))
    return len(values)


def _intset_members(keyspace: Keyspace, key: str) -> list[str] | None:
    """If *key* holds a small set of integers, return them in ascending order; otherwise None."""
    if keyspace.type_name(key) != Set.type_name:
        return None
    members = items_if_compact(keyspace, Set(keyspace, key))
    return members and sort_if_intset(keyspace, members)


def _read_elements(
    keyspace: Keyspace, key: str, limit: slice, *, is_descending: bool = False
) -> list[str]:
    """Return the slice *limit* of the collection at *key*, in its own order or the reverse."""
    step = -1 if is_descending else 1
    type_name = keyspace.type_name(key)
    if type_name == Set.type_name:
        return Set(keyspace, key).all()[::step][limit]
    collection: SortedSet | List
    if type_name == SortedSet.type_name:
        collection = SortedSet(keyspace, key)
    else:
        collection = List(keyspace, key)
    indices = range(len(collection))[::step][limit][::step]
    items = collection.range(indices.start, indices.stop) if indices else []
    return [item if isinstance(item, str) else item[0] for item in items][::step]


def _sort_key(
    keyspace: Keyspace, pattern: KeyPattern, element: str, *, is_alphabetic: bool
) -> tuple[float, bytes, bytes]:
    keyspace.add_command_cost(SORT_COST)
    keyspace.charge_memory(2 * OBJECT_BYTES + len(element))
    weight = _look_up(keyspace, pattern, element)
    if is_alphabetic:
        return weight is not None, _to_bytes(keyspace, weight or ""), _to_bytes(keyspace, element)
    score = parse_double(weight.lstrip(" "), INVALID_SCORE) if weight else 0
    return score, b"", _to_bytes(keyspace, element)


def _look_up(keyspace: Keyspace, pattern: KeyPattern, element: str) -> str | None:
    """
    Look up a value for the BY or GET *pattern*, with *element* in place of its star.

    Return None if there is no such value. For the pattern ``#``, return *element* itself.
    """
    value = element if pattern == _ELEMENT_ITSELF else None
    if pattern.star:
        name = pattern.prefix + _to_bytes(keyspace, element) + pattern.suffix
        # Cut a very long name to save time. The result is the same, because the cut name is still
        # too long to be a key, at up to 4 bytes per character.
        name = name[: 4 * KEY_CHARACTERS_MAX + 1]
        byte_cost = 1 if name.isascii() else ESCAPE_COST  # text_of() escapes invalid UTF-8.
        keyspace.add_command_cost(LOOKUP_COST + len(name) * byte_cost)
        key = text_of(name)
        if not pattern.field:
            value = keyspace.get_if_string(key)
        elif keyspace.type_name(key) == Hash.type_name:
            value = Hash(keyspace, key).get(pattern.field)
    keyspace.add_command_cost(ELEMENT_COST + len(value or ""))
    keyspace.charge_memory(ITEM_BYTES + len(value or ""))
    return value


def _to_bytes(keyspace: Keyspace, value: str) -> bytes:
    keyspace.add_command_cost(len(value) + cost_to_copy(value))
    return bytes_of(value)
