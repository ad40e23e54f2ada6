"""
The keys that hold one Valkey in the cluster, under ``valkey/NAME/``.

The data is a *snapshot*, which is an RDB file, and the *log*, which is Valkey's replication stream
since then. Both are split into numbered chunks. The *head* record says which chunks are committed.
An *offset* is a position in the replication stream, in bytes.

Only ``head``, ``snapshot/N`` and ``log/N`` hold data. To reconstruct it, load the snapshot's
committed chunks as one RDB file, and apply the log from the snapshot's offset on.
"""

from collections.abc import Mapping
from math import inf
from typing import Any, NamedTuple, Self

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from multipaxos.configuration.address import Address
from multipaxos.valkey.errors import ForeignHeadError, FormatError

FORMAT = 1
CHUNK_BYTES = 256 * 1024
"""The maximum size of a chunk. An append may have to wait for one snapshot chunk to be written."""
KEY_COST_BYTES = 200
"""Roughly what a key counts towards the cluster's storage quota, beyond its data."""
TERM_LENGTH = 16
"""A term's id has this many hexadecimal digits."""
NO_TERM = "0" * TERM_LENGTH
EMPTY_RDB = b"REDIS0009\xff" + bytes(8)
"""The first snapshot: the version, the end mark, and the checksum that stands for none."""
FAILOVER_SECONDS = 2.0
"""A standby takes over only when the head has not changed for this long. Leases rely on that."""
REPORTS_MAX = 16
"""The number of keys in which keepers can publish their status."""
QUOTA_FRACTION = 0.45
"""The fraction of the quota that a snapshot and its log may take."""
QUOTA_FRACTION_MAX = 0.7
"""Scripts and large writes can exceed QUOTA_FRACTION. Up to here, the next snapshot still fits."""


class ChunkRange(Struct, frozen=True, kw_only=True):
    """The chunk numbers of the log or the snapshot. Chunks *first* up to *end* are committed."""

    oldest: int = 0
    """The chunks from here up to *first* are obsolete, and have yet to be deleted."""
    first: int = 0
    end: int = 0
    staged: int = 0
    """The chunks from *end* up to here are written, but not committed."""

    @property
    def live(self) -> range:
        """The numbers of the committed chunks."""
        return range(self.first, self.end)

    @property
    def incomplete(self) -> range:
        """The numbers of the staged chunks."""
        return range(self.end, self.staged)

    def with_one_more(self) -> Self:
        """Return the range with one more staged chunk."""
        return replace(self, staged=self.staged + 1)

    def completed(self) -> Self:
        """Return the range with all staged chunks committed."""
        return replace(self, end=self.staged)

    def abandoned(self) -> Self:
        """Return the range without its staged chunks."""
        return replace(self, staged=self.end)


class LogPosition(Struct, frozen=True, kw_only=True):
    """A position in the log, between two chunks."""

    piece: int = 0
    """The number of the next chunk."""
    offset: int = 0
    term: str = NO_TERM
    """The term of the previous chunk."""


class ValkeySnapshot(Struct, frozen=True, kw_only=True):
    """An RDB file of *size* bytes, with all writes before *offset*."""

    size: int
    offset: int
    log_start: LogPosition
    """Where the log begins. That may be before *offset*, and a reader skips the difference."""


class PrimaryEndpoint(Struct, frozen=True, kw_only=True):
    """What the other keepers must know to forward clients to the primary."""

    host: str
    port: int
    uses_tls: bool = False
    is_protected: bool = True
    """Whether its Valkey is in protected mode and has no password, so clients must be local."""

    @property
    def address(self) -> str:
        """Its host and port."""
        return str(Address(host=self.host, port=self.port))


class LogHead(Struct, frozen=True, kw_only=True):
    """The one key that every write compares and replaces. It never has the same value twice."""

    format: int = FORMAT
    term: str = NO_TERM
    """The id of the newest term."""
    writes: int = 0
    """Grows with every write."""
    primary: PrimaryEndpoint | None = None
    """None if the primary has resigned."""
    offset: int = 0
    """Where the log ends. Valkey has reported this offset, so it lies between two commands."""
    pieces: ChunkRange = ChunkRange()
    """The chunks of the log."""
    parts: ChunkRange = ChunkRange()
    """The chunks of the snapshot."""
    snapshot: ValkeySnapshot | None = None
    """None until the first snapshot is complete."""
    notifications: str | None = None
    """The setting ``notify-keyspace-events``, if a client has changed it."""

    @property
    def end(self) -> LogPosition:
        """The end of the log."""
        return LogPosition(piece=self.pieces.end, offset=self.offset, term=self.term)

    @property
    def snapshot_cost(self) -> int:
        """The bytes of the quota that the snapshot takes, at most."""
        size = self.snapshot.size if self.snapshot else 0
        return quota_cost(size, keys=len(self.parts.live))

    @property
    def log_cost(self) -> int:
        """The bytes of the quota that the log takes, at most."""
        start = self.snapshot.log_start.offset if self.snapshot else 0
        return quota_cost(self.offset - start, keys=len(self.pieces.live))


class LogChunk(NamedTuple):
    """A chunk of the replication *stream*, written in *term* after a chunk of *previous_term*."""

    previous_term: str
    term: str
    stream: bytes

    def encode(self) -> bytes:
        """Return the value of its key."""
        return (self.previous_term + self.term).encode() + self.stream

    @classmethod
    def decode(cls, value: bytes) -> Self:
        """Return the chunk that a key with this *value* holds."""
        terms = value[: 2 * TERM_LENGTH].decode(errors="replace")
        return cls(terms[:TERM_LENGTH], terms[TERM_LENGTH:], value[2 * TERM_LENGTH :])


class KeeperReport(Struct, frozen=True, kw_only=True):
    """What a keeper publishes every second, for ``multipaxos status`` and for the primary."""

    address: str
    is_primary: bool = False
    lag_bytes: int | None = None
    """How much of the log a standby has yet to apply; None while it loads the snapshot."""
    trouble: str | None = None
    """Why it is not ready, or which writes it refuses."""
    failed_snapshot: int | None = None
    """The first chunk of the snapshot that it could not load, or whose log it could not apply."""


class ClusterSpace(NamedTuple):
    """The limit on the cluster's state, by its quota and a server's memory, and its size."""

    limit_bytes: float = inf
    used_bytes: int = 0

    @classmethod
    def from_status(cls, status: Mapping[str, Any]) -> Self:
        """Read a server's *status*."""
        replicated_settings = status.get("rules") or {}
        quota = replicated_settings.get("quota_mib", 0) * 2**20 or inf
        limit = min(quota, status.get("memory_for_state_bytes", inf))
        return cls(limit, status.get("quota_used_bytes", 0))

    @property
    def free_bytes(self) -> float:
        """By how much the state may grow, not counting the reserve beyond the quota."""
        return self.limit_bytes - self.used_bytes

    def budget_left(self, head: LogHead) -> float:
        """Return how much more the Valkey with this *head* may store; negative if it has more."""
        return QUOTA_FRACTION * self.limit_bytes - head.snapshot_cost - head.log_cost


class StorageKeys:
    """The keys of the Valkey called *name*."""

    def __init__(self, name: str) -> None:
        self.prefix = f"valkey/{name}/".encode()
        self.head = self.prefix + b"head"
        self.probe = self.prefix + b"probe"
        """Written and deleted again, to test whether there is space below the quota."""
        self.ballast = self.prefix + b"spare"
        """Filler that is shrunk to free space when the cluster is full."""
        self.deletion_notice = self.prefix + b"erased"
        """Says that the data was deleted by accident, and names the file with the newest copy."""
        self.reports = [b"%bkeeper/%d" % (self.prefix, slot) for slot in range(REPORTS_MAX)]

    def log_chunk(self, number: int) -> bytes:
        """Return the key of a chunk of the log."""
        return b"%blog/%d" % (self.prefix, number)

    def snapshot_chunk(self, number: int) -> bytes:
        """Return the key of a chunk of a snapshot."""
        return b"%bsnapshot/%d" % (self.prefix, number)


class _Versioned(Struct):
    """The one field that the head has in every format."""

    format: int


def quota_cost(size: int, *, keys: int) -> int:
    """Return what *size* bytes in some *keys* count towards the quota, if the bytes are binary."""
    base64_bytes = size * 4 // 3
    return base64_bytes + keys * KEY_COST_BYTES


def snapshot_quota_cost(size: int) -> int:
    """Return what a snapshot of *size* bytes counts towards the quota, at most."""
    return quota_cost(size, keys=size // CHUNK_BYTES + 1)


def decode_report(value: bytes | None) -> KeeperReport | None:
    """Return the report in *value*, if there is one."""
    try:
        return msgspec.json.decode(value or b"", type=KeeperReport)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None


def encode_head(head: LogHead | None) -> bytes | None:
    """Return the value of the head's key; None stands for a missing key."""
    return None if head is None else msgspec.json.encode(head)


def decode_head(value: bytes | None, key: bytes) -> LogHead | None:
    """Return the head in *value*, or raise a FormatError that names its *key*."""
    if value is None:
        return None
    try:
        version = msgspec.json.decode(value, type=_Versioned).format
        if version != FORMAT:
            raise FormatError(
                f"the key {key.decode()} has format {version}, and this release knows only "
                f"{FORMAT}: upgrade multipaxos on this host"
            )
        head = msgspec.json.decode(value, type=LogHead)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ForeignHeadError(
            f"the key {key.decode()} belongs to another program ({error}): choose another --name, "
            "or delete that key"
        ) from error
    if encode_head(head) != value:
        # A write compares the encoded head, so it could never succeed.
        raise ForeignHeadError(f"the key {key.decode()} was changed by another program")
    return head
