"""
What differs between versions of the built-in state machines, apart from their commands.

Commands take the conversion functions and the limits from the :class:`VersionFeatures` of the
running version, so the same command code can replay the log of any version. Bytes that are not
valid UTF-8 are either encoded in base64 or escaped: see :mod:`multipaxos.machines.texts`.
"""

from collections.abc import Callable
from typing import NamedTuple

from multipaxos.machines import texts
from multipaxos.machines.keyspace.pages import HEADER_PREFIX
from multipaxos.machines.texts.sizes import (
    VALUE_LIMIT_DEFAULT,
    compact_value_of,
)


class VersionFeatures(NamedTuple):
    """The text conversions, limits and feature flags of one version of the built-in machines."""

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


CURRENT_FEATURES = VersionFeatures()
