"""
How each version of the built-in state machines stores bytes as text, and which limits it has.

Commands take the conversion functions and the limits from the :class:`StorageEncoding` of the
running version, so the same command code can replay the log of any version. Bytes that are not
valid UTF-8 are either encoded in base64 or escaped: see :mod:`multipaxos.machines.texts`.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from multipaxos.machines import texts
from multipaxos.machines.keyspace.pages import HEADER_PREFIX
from multipaxos.machines.texts import escapes
from multipaxos.machines.texts.sizes import (
    VALUE_BYTES_DEFAULT,
    VALUE_LIMIT_DEFAULT,
    compact_value_of,
    json_string_bytes,
    legacy_value_size,
)


class StorageEncoding(NamedTuple):
    """The text conversions, limits and features of one version of the built-in state machines."""

    bytes_of: Callable[[str], bytes] = texts.bytes_of
    value_from_bytes: Callable[[bytes], str] = compact_value_of
    as_value: Callable[[str], str] = texts.as_value
    """Converts a string to the stored form of values: base64 if its bytes are binary."""
    as_text: Callable[[str], str] = texts.as_text
    """Converts a string to the stored form of keys, which uses escapes instead of base64."""
    as_escaped: Callable[[str], str] = texts.as_escaped
    from_escaped: Callable[[str], str] = texts.from_escaped
    as_latin1: Callable[[str], str] = texts.as_latin1
    """Converts a string to one character per byte, for matching and sorting."""
    byte_length: Callable[[str], int] = texts.byte_length
    size_of: Callable[[str], int] = texts.byte_length
    """A function that measures a value in bytes, for comparison with ``size_max``."""
    size_max: float = VALUE_LIMIT_DEFAULT
    """The default limit on the size of a value that a command builds, in bytes."""
    has_legacy_cost_limits: bool = False
    """Whether the low limits of :mod:`.legacy_cost_limits` apply, in place of one cost limit."""
    flush_preserves_valkeys: bool = True
    """Whether FLUSHDB and FLUSHALL keep the keys in which we replicate a Valkey server's data."""
    batches_writes: bool = True
    """Whether consecutive writes to a key may run as one change: see ``Declaration.run_batch``."""
    allows_large_requests: bool = True
    """
    Whether this version has the higher limits for large requests. If so, a collection accepts
    elements of more than 4 MiB, and a command with many arguments is allowed more running time.
    """
    has_specific_size_errors: bool = True
    """Whether the error for a stream entry or a bitmap that is too large names our own limit."""
    waiter_search_cost_max: float = 64_000_000
    """
    The maximum cost of one search through the queue of clients that wait for a distributed lock.

    It is enough for the longest queue that our client library can build.
    """
    large_value_bytes: float = 8192
    """
    A threshold in bytes. A write that grows the state by more than this is charged extra running
    time, even if it only stores a reference to an existing value and copies no memory.
    """
    header_prefixes: tuple[str, ...] = (HEADER_PREFIX,)
    """
    The prefix that marks a stored string as a list, hash or other collection, for ``startswith``.

    The tuple is empty in a version without collections.
    """
    has_databases: bool = True
    """Whether there are 16 databases, and not just one."""
    uses_unicode_tables: bool = False
    """
    Whether the Unicode tables of the server's Python decide what is a letter or a digit, as they
    did up to version 7.
    """
    has_compact_order: bool = True
    """
    Whether a small collection returns its elements in the same order as in Redis, where the order
    results from a compact encoding such as intset or listpack.
    """

    @property
    def is_bytewise(self) -> bool:
        """Whether keys are matched and sorted by their bytes, and not by their characters."""
        return self.as_latin1 is not str

    def append_suffix(self, key: str, suffix: str) -> str:
        """
        Return *key* with the *suffix* appended, as if their bytes were concatenated.

        In *suffix*, bytes that are not valid UTF-8 must be escaped, and not encoded in base64.
        """
        return self.from_escaped(self.as_escaped(key) + suffix)


CURRENT_ENCODING = StorageEncoding()

ENCODING_V9 = CURRENT_ENCODING._replace(flush_preserves_valkeys=False)

ENCODING_V8 = ENCODING_V9._replace(has_legacy_cost_limits=True, batches_writes=False)

BASE_ENCODING_V1_TO_V7 = ENCODING_V8._replace(
    value_from_bytes=texts.value_from_bytes,
    size_of=legacy_value_size,
    size_max=VALUE_BYTES_DEFAULT,
    allows_large_requests=False,
    has_specific_size_errors=False,
)
"""
The common basis for the encodings of versions 1 to 7.

Its limit on the size of values is lower than in the newest version. A value is measured in its JSON
form, including escapes.
"""

ENCODING_V7 = BASE_ENCODING_V1_TO_V7._replace(uses_unicode_tables=True, has_compact_order=False)
"""
The encoding of version 7.

Its results could depend on the Unicode tables of a server's Python, and it did not imitate Redis'
order of small collections.
"""

ENCODING_V6 = ENCODING_V7._replace(large_value_bytes=inf, has_databases=False)
"""
The encoding of version 6.

That version had only one database. Copying a long value to another key was free: it did not count
against a request's limit on running time.
"""

ENCODING_V5 = ENCODING_V6._replace(header_prefixes=())
"""The encoding of version 5, which had no collections."""

ENCODING_V4 = ENCODING_V5._replace(
    as_escaped=str, from_escaped=str, as_latin1=str, size_max=inf, waiter_search_cost_max=inf
)
"""
The encoding of version 4.

That version treated keys as characters, not bytes, when it matched them against patterns or
appended suffixes to them. Only some of its commands enforced the limit on the size of values.
"""


def _encoding_without_base64(
    bytes_of: Callable[[str], bytes], value_of: Callable[[bytes], str]
) -> StorageEncoding:
    def length_of(text: str) -> int:
        return len(text if text.isascii() else bytes_of(text))

    return ENCODING_V4._replace(
        bytes_of=bytes_of,
        value_from_bytes=value_of,
        as_value=str,
        as_text=str,
        byte_length=length_of,
        size_of=json_string_bytes,
    )


ENCODING_V2_V3 = _encoding_without_base64(escapes.bytes_of, escapes.text_of)
"""The encoding of versions 2 and 3, which escaped the bytes of binary values and used no base64."""

ENCODING_V1 = _encoding_without_base64(str.encode, bytes.decode)
"""The encoding of version 1, whose values had to be valid UTF-8."""
