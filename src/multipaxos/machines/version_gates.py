"""
What each version of the built-in state machines has changed.

Old links must be replayed with the version that first applied them, so these numbers never change.
Changes to individual commands are in :mod:`.versions`.
"""

from typing import Final

NEWEST_VERSION: Final = 11
OLDEST_SERVED_VERSION: Final = 11
"""Earlier versions only replay stored links. Release 0.10.0 introduced this version."""


class SinceVersion:
    """The first version with each feature, as in ``machine.version >= SinceVersion.DATABASES``."""

    TRANSACTIONS: Final = 2

    FINGERPRINTS: Final = 3
    """The command FINGERPRINT and the transaction condition EXPECT, which use digests of values."""
    EXACT_EXPIRY: Final = 3
    """An absolute expiry is stored exactly as the client gave it."""

    BASE64_VALUES: Final = 4
    """Binary values are stored in base64. An upgrade to exactly this version converts them all."""
    BOUNDED_COST: Final = 4
    """A request is validated as it runs, and its estimated running time and growth are limited."""
    TRUNCATED_CHECKSUMS: Final = 4
    """Only the length and the ends of a long value go into the state's checksum."""

    BASE64_KEYS: Final = 5
    """A key that happens to look like base64 is stored in base64, too."""
    VALUE_LIMITS: Final = 5
    """A command carries the limit on the size of the value that it builds."""

    COLLECTIONS: Final = 6
    """Lists and other collections. The servers also remember longer results, such as LPOP's."""

    DATABASES: Final = 7
    SCRIPT_EFFECTS: Final = 7
    """A Lua script's writes and its reply are replicated as one request."""
    BOUNDED_MEMORY: Final = 7
    """The memory that a large request allocates is limited."""
    QUOTA_RESERVE: Final = 7
    """Some requests may exceed the quota on the state's size, so a full job queue can drain."""

    EXPLICIT_QUOTA_RESERVE: Final = 8
    """A request itself states how far it may exceed the quota."""
    CHECKED_WATCHES: Final = 8
    """The server that logs a transaction first checks that no watched key was written."""
    ASCII_CHECKSUMS: Final = 8
    """The state's checksum does not depend on the Unicode tables of a server's Python."""

    SHARED_USERS: Final = 9
    """The file of user accounts is replicated through the chain."""

    FLUSH_PRESERVES_VALKEYS: Final = 10
    """A flush keeps the keys in which a keeper stores an external Valkey server's data."""

    STEPWISE_CHANGES: Final = 11
    """
    A transaction may report each of its writes to clients that subscribe to key changes.

    That shifts the positions of the changes within a link.
    """
