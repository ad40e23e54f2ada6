"""What the target of a migration between Redis and multipaxos can hold: which keys and sizes."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Self

from multipaxos.client.protocol.error_messages import ErrorKind, classify_error
from multipaxos.machines.collections.data_types import ELEMENT_BYTES_MAX, LARGE_ELEMENT_BYTES_MAX
from multipaxos.machines.collections.streams import is_entry_allowed
from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.keyspace.entries import SECOND, TTL_MICROSECONDS_MAX
from multipaxos.machines.keyspace.quota import ENTRY_BYTES
from multipaxos.machines.texts import as_escaped, text_of, value_from_bytes
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX
from multipaxos.migration import streams
from multipaxos.migration.chunks import (
    CHUNK_BYTES,
    CHUNK_STRINGS_MAX,
    SortedSetChunk,
    Substring,
    ValueChunk,
    WholeString,
)
from multipaxos.migration.reading import STRING, SourceEntry
from multipaxos.migration.store_client import Command, StoreClient, is_error, is_multipaxos
from multipaxos.migration.writing import new_staging_key
from multipaxos.system.clock import boot_seconds

REDIS_VALUE_BYTES = 512 * 2**20
"""The default of proto-max-bulk-len, which is assumed if the target hides its settings."""
SAFE_REQUEST_ARGUMENTS = 2 * CHUNK_STRINGS_MAX
SAFE_REQUEST_BYTES = 2 * CHUNK_BYTES
"""
Every server accepts a request within SAFE_REQUEST_ARGUMENTS and SAFE_REQUEST_BYTES. For a larger
request, ``_probe_request_size`` first tests whether the target accepts that size.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetLimits:
    """The limits of a target."""

    is_multipaxos: bool
    """True for a multipaxos cluster, which has more limits than Redis."""
    free_bytes: int | None
    """The bytes that are still free under the target's memory limit; None if it has no limit."""
    value_bytes_max: int
    """The target's proto-max-bulk-len: the maximum size of a string or an element, in bytes."""
    has_streams: bool
    memory_bytes: int
    """The memory of the target's server; 0 if it does not say."""

    @classmethod
    def query(cls, target: StoreClient) -> Self:
        """Ask *target* for its limits."""
        info = target.info()
        is_cluster = is_multipaxos(info)
        names = ("quota_bytes", "quota_used_bytes") if is_cluster else ("maxmemory", "used_memory")
        limit, used = (int(info.get(name, 0)) for name in names)
        (length,) = target.pipeline([(streams.LENGTH_COMMAND, b"")])
        free_bytes = max(0, limit - used) if limit else None
        return cls(
            is_multipaxos=is_cluster,
            free_bytes=free_bytes,
            value_bytes_max=int(target.setting("proto-max-bulk-len") or REDIS_VALUE_BYTES),
            has_streams=classify_error(length) is not ErrorKind.UNKNOWN_COMMAND,
            memory_bytes=int(info.get("total_system_memory", 0)),
        )

    def surely_fits(self, batch: Sequence[SourceEntry]) -> bool:
        """Return True if a quick test shows that all of *batch* fits. False means "not sure"."""
        chunks = [entry.value for entry in batch if entry.value is not None]
        if not chunks:
            return False
        strings = [chunk.strings for chunk in chunks]
        longest = max(map(len, chain.from_iterable(strings)))
        last_expiry = max(entry.expires_at or 0 for entry in batch)
        # ESCAPE_BYTES_MAX is the most that one character can take when it is escaped in JSON.
        return (
            longest <= min(self.value_bytes_max, ELEMENT_BYTES_MAX // ESCAPE_BYTES_MAX)
            and max(len(entry.key) for entry in batch) <= KEY_CHARACTERS_MAX
            and last_expiry <= TTL_MICROSECONDS_MAX // SECOND
        )

    def key_problem(self, entry: SourceEntry) -> str | None:
        """Return why the target cannot hold *entry*'s type, name or expiry, or None if it can."""
        if entry.length_command is None:  # Each of Redis' core types has one, such as LLEN.
            return f"its type, {entry.type.decode(errors='replace')}, belongs to a module"
        if entry.type == streams.STREAM and not self.has_streams:
            return "the target has no streams"
        if not self.is_multipaxos:
            return None
        is_long = len(entry.key) > KEY_CHARACTERS_MAX
        if is_long and len(as_escaped(text_of(entry.key))) > KEY_CHARACTERS_MAX:
            return f"its name has more than {KEY_CHARACTERS_MAX:,} characters"
        if entry.expires_at and entry.expires_at - boot_seconds() > TTL_MICROSECONDS_MAX // SECOND:
            return "it expires in more than 73,000 years"
        return None

    def chunk_problem(
        self, entry: SourceEntry, chunk: ValueChunk, target: StoreClient
    ) -> str | None:
        """Return why *target* cannot hold this *chunk* of *entry*, or None if it can."""
        limit = self.value_bytes_max
        if self.is_multipaxos and entry.type != STRING:
            has_members = entry.type in (b"set", b"zset")
            element_limit = ELEMENT_BYTES_MAX if has_members else LARGE_ELEMENT_BYTES_MAX
            limit = min(limit, element_limit)
        if isinstance(chunk, Substring) and chunk.start + chunk.size > limit:
            return f"its value exceeds the target's limit of {limit:,} bytes"
        if chunk.size > limit and (size := max(map(len, chunk.strings))) > limit:
            subject = "its value" if entry.type == STRING else "an element"
            return f"{subject} has {size:,} bytes, and the target's limit is {limit:,}"
        if self.is_multipaxos and (problem := _stream_problem(chunk)):
            return problem
        # A string needs no test of the request size, because it can be written in chunks.
        if chunk.is_small() or isinstance(chunk, WholeString):
            return None
        for command in chunk.write_commands(new_staging_key()):
            if problem := _probe_request_size(command, target):
                return problem
        return None


def _stream_problem(chunk: ValueChunk) -> str | None:
    """
    Return why a cluster cannot hold this chunk of a stream, or None if it can.

    Also return None if *chunk* does not belong to a stream.
    """
    has_entries = isinstance(chunk, streams.EntriesChunk)
    if has_entries and not is_entry_allowed([0, *map(len, chunk.strings)]):
        return f"an entry has {chunk.size:,} bytes, and the target's limit is {ELEMENT_BYTES_MAX:,}"
    has_names = isinstance(chunk, streams.GroupChunk | streams.ConsumersChunk)
    if has_names and any(len(text_of(name)) > KEY_CHARACTERS_MAX for name in chunk.strings):
        return f"a group's or a consumer's name has more than {KEY_CHARACTERS_MAX:,} characters"
    return None


def _probe_request_size(command: Command, target: StoreClient) -> str | None:
    """
    Test whether *command* is too large for *target*. Return the reason if so, and otherwise None.

    The command itself is not run. The test sends a PING with the same arguments, because a server
    checks the size of a request before it looks at the command's name. If the size is acceptable,
    the PING fails harmlessly for having too many arguments. Redis rejects an oversized request by
    closing the connection, and this function then raises ConnectionDroppedError.
    """
    if len(command) <= SAFE_REQUEST_ARGUMENTS and sum(map(len, command)) <= SAFE_REQUEST_BYTES:
        return None
    (reply,) = target.pipeline([(b"PING", *command[1:])])
    if is_error(reply) and str(reply).startswith("REFUSED"):
        return f"an element is too large for one request: {reply}"
    return None


def bytes_of_keys(keys: Sequence[bytes]) -> int:
    """
    Return how many bytes *keys* count against a cluster's memory limit, excluding their values.

    In Redis, the same keys need less memory.
    """
    return ENTRY_BYTES * len(keys) + _stored_bytes(keys)


def bytes_of_chunk(chunk: ValueChunk) -> int:
    """
    Estimate how many bytes *chunk* counts against a cluster's memory limit.

    In Redis, the same data needs about as much memory.
    """
    # A cluster stores each member of a sorted set twice: by name and by score.
    members = chunk.strings[::2] * 2 if type(chunk) is SortedSetChunk else chunk.strings
    return _stored_bytes(members) + chunk.overhead_bytes * len(chunk.strings)


def _stored_bytes(strings: Sequence[bytes]) -> int:
    """Return the size of *strings* in a cluster, which stores binary data in base64."""
    joined = b"".join(strings)
    if joined.isascii() and 0 not in joined:
        return len(joined)
    return sum(len(value_from_bytes(text).encode()) for text in strings)
