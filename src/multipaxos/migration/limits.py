"""
What the target of a migration can hold: which keys, and how many bytes.

A "cluster" is a multipaxos cluster. A *part* is a piece of a value that fits into one request.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Self

from multipaxos.client.fixed_texts import ErrorKind, kind_of
from multipaxos.machines.collections.kinds import ELEMENT_BYTES_MAX, LARGE_BYTES_MAX
from multipaxos.machines.collections.streams import is_entry_allowed
from multipaxos.machines.declaring.syntax import KEY_CHARACTERS_MAX
from multipaxos.machines.keyspace.entries import SECOND, TIME_MAX
from multipaxos.machines.keyspace.quota import ENTRY_BYTES
from multipaxos.machines.texts import as_escaped, text_of, value_of
from multipaxos.machines.texts.sizes import ESCAPE_BYTES_MAX
from multipaxos.migration import streams
from multipaxos.migration.parts import PART_BYTES, TEXTS_MAX, Part, SortedSet, String, Substring
from multipaxos.migration.reading import STRING, Entry
from multipaxos.migration.store import Command, Store, is_error, is_multipaxos
from multipaxos.migration.writing import new_staging_key
from multipaxos.system.clock import boot_seconds

REDIS_VALUE_BYTES = 512 * 2**20
"""The default of proto-max-bulk-len, which is assumed if the target hides its settings."""
ORDINARY_WORDS, ORDINARY_BYTES = 2 * TEXTS_MAX, 2 * PART_BYTES
"""
Every server accepts a request with up to this many arguments and this many bytes. For a larger
request, ``_refusal_of`` first tests whether the target accepts that size.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of a target."""

    is_cluster: bool
    """True for a multipaxos cluster, which has more limits than Redis."""
    free_bytes: int | None
    """The bytes that are still free under the target's memory limit; None if it has no limit."""
    value_bytes_max: int
    """The target's proto-max-bulk-len: the maximum size of a string or an element, in bytes."""
    has_streams: bool
    memory_bytes: int
    """The memory of the target's server; 0 if it does not say."""

    @classmethod
    def of(cls, target: Store) -> Self:
        """Ask *target* for its limits."""
        info = target.info()
        is_cluster = is_multipaxos(info)
        names = ("quota_bytes", "quota_used_bytes") if is_cluster else ("maxmemory", "used_memory")
        limit, used = (int(info.get(name, 0)) for name in names)
        (length,) = target.replies([(streams.LENGTH_COMMAND, b"")])
        return cls(
            is_cluster=is_cluster,
            free_bytes=max(0, limit - used) if limit else None,
            value_bytes_max=int(target.setting("proto-max-bulk-len") or REDIS_VALUE_BYTES),
            has_streams=kind_of(length) is not ErrorKind.UNKNOWN_COMMAND,
            memory_bytes=int(info.get("total_system_memory", 0)),
        )

    def surely_holds(self, batch: Sequence[Entry]) -> bool:
        """Return True if a quick test shows that all of *batch* fits. False means "not sure"."""
        parts = [entry.whole for entry in batch if entry.whole is not None]
        if not parts:
            return False
        texts = [part.texts for part in parts]
        longest = max(map(len, chain.from_iterable(texts)))
        last_expiry = max(entry.expires_at or 0 for entry in batch)
        return (
            longest <= min(self.value_bytes_max, ELEMENT_BYTES_MAX // ESCAPE_BYTES_MAX)
            and max(len(entry.key) for entry in batch) <= KEY_CHARACTERS_MAX
            and last_expiry <= TIME_MAX // SECOND
        )

    def obstacle(self, entry: Entry) -> str | None:
        """Return why the target cannot hold *entry*'s type, name or expiry, or None if it can."""
        if entry.length_command is None:
            return f"its type, {entry.type.decode(errors='replace')}, belongs to a module"
        if entry.type == streams.STREAM and not self.has_streams:
            return "the target has no streams"
        is_long = len(entry.key) > KEY_CHARACTERS_MAX
        if self.is_cluster and is_long and len(as_escaped(text_of(entry.key))) > KEY_CHARACTERS_MAX:
            return f"its name has more than {KEY_CHARACTERS_MAX:,} characters"
        if (
            self.is_cluster
            and entry.expires_at
            and entry.expires_at - boot_seconds() > TIME_MAX // SECOND
        ):
            return "it expires in more than 73,000 years"
        return None

    def obstacle_in(self, entry: Entry, part: Part, target: Store) -> str | None:
        """Return why *target* cannot hold this *part* of *entry*, or None if it can."""
        limit = self.value_bytes_max
        if self.is_cluster and entry.type != STRING:
            has_members = entry.type in (b"set", b"zset")
            limit = min(limit, ELEMENT_BYTES_MAX if has_members else LARGE_BYTES_MAX)
        if isinstance(part, Substring) and part.start + part.size > limit:
            return f"its value exceeds the target's limit of {limit:,} bytes"
        if part.size > limit and (size := max(map(len, part.texts))) > limit:
            what = "its value" if entry.type == STRING else "an element"
            return f"{what} has {size:,} bytes, and the target's limit is {limit:,}"
        if self.is_cluster and (obstacle := _obstacle_in_stream(part)):
            return obstacle
        # A string needs no test of the request size, because it can be written in pieces.
        if part.is_small() or isinstance(part, String):
            return None
        return next(
            filter(None, (_refusal_of(one, target) for one in part.writes(new_staging_key()))), None
        )


def _obstacle_in_stream(part: Part) -> str | None:
    """
    Return why a cluster cannot hold this part of a stream, or None if it can.

    Also return None if *part* does not belong to a stream.
    """
    if isinstance(part, streams.Entries) and not is_entry_allowed([0, *map(len, part.texts)]):
        return f"an entry has {part.size:,} bytes, and the target's limit is {ELEMENT_BYTES_MAX:,}"
    is_names = isinstance(part, streams.Group | streams.Consumers)
    if is_names and any(len(text_of(name)) > KEY_CHARACTERS_MAX for name in part.texts):
        return f"a group's or a consumer's name has more than {KEY_CHARACTERS_MAX:,} characters"
    return None


def _refusal_of(command: Command, target: Store) -> str | None:
    """
    Test whether *command* is too large for *target*. Return the reason if so, and otherwise None.

    The command itself is not run. The test sends a PING with the same arguments, because a server
    checks the size of a request before it looks at the command's name. If the size is acceptable,
    the PING fails harmlessly for having too many arguments. Redis rejects an oversized request by
    closing the connection, and this function then raises DroppedError.
    """
    if len(command) <= ORDINARY_WORDS and sum(map(len, command)) <= ORDINARY_BYTES:
        return None
    (reply,) = target.replies([(b"PING", *command[1:])])
    if is_error(reply) and str(reply).startswith("REFUSED"):
        return f"an element is too large for one request: {reply}"
    return None


def bytes_of_keys(keys: Sequence[bytes]) -> int:
    """
    Return how many bytes *keys* count against a cluster's memory limit, excluding their values.

    In Redis, the same keys need less memory.
    """
    return ENTRY_BYTES * len(keys) + _stored_bytes(keys)


def bytes_of_part(part: Part) -> int:
    """
    Estimate how many bytes *part* counts against a cluster's memory limit.

    In Redis, the same data needs about as much memory.
    """
    # A cluster stores each member of a sorted set twice: by name and by score.
    members = part.texts[::2] * 2 if type(part) is SortedSet else part.texts
    return _stored_bytes(members) + part.overhead_bytes * len(part.texts)


def _stored_bytes(texts: Sequence[bytes]) -> int:
    """Return the size of *texts* in a cluster, which stores binary data in base64."""
    whole = b"".join(texts)
    if whole.isascii() and 0 not in whole:
        return len(whole)
    return sum(len(value_of(text).encode()) for text in texts)
