"""
Imitates the compact encodings in which Redis holds small collections.

Programs can see these encodings, and some rely on them: Redis scans such a collection in one call
and in a useful order, and OBJECT ENCODING names the encoding. Here all collections are stored
alike, so the encoding is worked out from their current content, with Redis' default limits.
"""

from itertools import chain, takewhile
from typing import Any

from multipaxos.machines.collections.data_types import Hash, List, Set, SortedSet
from multipaxos.machines.declaring.command_parser import try_parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.grammar_parser import GrammarParser, ParsedArguments
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STREAM, STRING
from multipaxos.machines.state_machine import Result
from multipaxos.machines.texts import byte_length

INTSET_ENTRIES_MAX = 512
"""The maximum number of members in an intset, Redis' sorted encoding for a set of integers."""
HASH_LISTPACK_ENTRIES_MAX = 512
"""The maximum number of fields in a compact hash."""
SET_LISTPACK_ENTRIES_MAX = 128
"""The most members of a compact sorted set, or of a compact set that is not all integers."""
LISTPACK_VALUE_BYTES_MAX = 64
"""The most bytes of a field, a value or a member in a compact collection."""
STORED_CHARACTERS_MAX = 5 * LISTPACK_VALUE_BYTES_MAX
"""
The maximum number of characters that one element of a compact collection takes in our storage.

A collection with a higher average cannot be compact. That can be decided without reading its
elements.
"""
LIST_BYTES_MAX = 8192
"""The size in bytes at which a list is no longer compact."""
EMBSTR_BYTES_MAX = 44
"""The maximum length in bytes of a string that Redis stores in its ``embstr`` encoding."""

COMMANDS = DeclarationTable()


def sort_if_intset(keyspace: Keyspace, members: list[str]) -> list[str] | None:
    """
    Return *members* in numerical order if Redis would hold them as an intset; else None.

    Before version 8 of the state machine, the result is always None.
    """
    if len(members) > INTSET_ENTRIES_MAX or not keyspace.features.has_compact_order:
        return None
    numbers = [*takewhile(lambda number: number is not None, map(try_parse_int, members))]
    return sorted(members, key=int) if len(numbers) == len(members) else None


def items_if_compact(keyspace: Keyspace, collection: Set | Hash | SortedSet) -> list[Any] | None:
    """
    Return all items of *collection* in order if Redis would hold it compactly, or else None.

    Before version 8 of the state machine, the result is always None.
    """
    count = len(collection)
    count_max_by_class = {
        Set: INTSET_ENTRIES_MAX,
        Hash: HASH_LISTPACK_ENTRIES_MAX,
        SortedSet: SET_LISTPACK_ENTRIES_MAX,
    }
    if (
        not keyspace.features.has_compact_order
        or count > count_max_by_class[type(collection)]
        or collection.characters > STORED_CHARACTERS_MAX * count
    ):
        return None
    items: list[Any]
    if isinstance(collection, SortedSet):
        items = collection.range(0, count)
        strings = [member for member, _ in items]
    elif isinstance(collection, Hash):
        items = collection.all()
        strings = [*chain.from_iterable(items)]
    else:
        strings = items = collection.all()
        numbers = sort_if_intset(keyspace, items)
        if numbers or count > SET_LISTPACK_ENTRIES_MAX:
            return numbers
    longest_bytes = max(map(byte_length, strings), default=0)
    return items if longest_bytes <= LISTPACK_VALUE_BYTES_MAX else None


_SUBCOMMANDS = ("ENCODING key", "HELP")


# Declare a read-only command by its syntax.
@COMMANDS.reads(f"OBJECT {' | '.join(_SUBCOMMANDS)}", parser_class=GrammarParser)
def _object(keyspace: Keyspace, parsed: ParsedArguments) -> Result:
    if "HELP" in parsed:
        return _SUBCOMMANDS
    type_name = keyspace.type_name(parsed["key"])
    if type_name in (None, STREAM):
        return type_name
    return _ENCODINGS[type_name](keyspace, parsed["key"])


def _string_encoding(keyspace: Keyspace, key: str) -> str:
    if keyspace.length(key) > EMBSTR_BYTES_MAX:
        return "raw"
    return "embstr" if try_parse_int(keyspace.get(key) or "") is None else "int"


def _list_encoding(keyspace: Keyspace, key: str) -> str:
    # Redis adds about two bytes to each element. ``characters`` already counts one extra byte for
    # each element, so one more is added here.
    items = List(keyspace, key)
    return "listpack" if items.characters + len(items) < LIST_BYTES_MAX else "quicklist"


def _set_encoding(keyspace: Keyspace, key: str) -> str:
    if members := items_if_compact(keyspace, Set(keyspace, key)):
        return "intset" if sort_if_intset(keyspace, members) else "listpack"
    return "hashtable"


def _hash_encoding(keyspace: Keyspace, key: str) -> str:
    return "listpack" if items_if_compact(keyspace, Hash(keyspace, key)) else "hashtable"


def _sorted_set_encoding(keyspace: Keyspace, key: str) -> str:
    return "listpack" if items_if_compact(keyspace, SortedSet(keyspace, key)) else "skiplist"


_ENCODINGS = {
    STRING: _string_encoding,
    List.type_name: _list_encoding,
    Set.type_name: _set_encoding,
    Hash.type_name: _hash_encoding,
    SortedSet.type_name: _sorted_set_encoding,
}
