"""
Formats and parses the JSON in the key of a lock, or of another lease.

A held key has the holder's name, and a unique acquisition id in the field ``hold``. FLUSHDB revokes
the lease by renaming that field to ``lost``. :mod:`multipaxos.machines.keyspace.recipe_formats`
defines the exact layout, which the servers also read.
"""

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from multipaxos.machines.keyspace.recipe_formats import held_lock_value, legacy_lock_value


def format_lease_value(name: str, since: float, lease_id: str) -> str:
    """Return the value of a key that *name* has held *since* a Unix time."""
    quoted_name = json.dumps(name, ensure_ascii=False)
    return held_lock_value(quoted_name, since=int(since), acquisition_id=lease_id)


def parse_lease_fields(value: str | None) -> dict[str, Any]:
    """Return the fields of a held or revoked key's *value*; an empty dict for any other value."""
    with suppress(ValueError, RecursionError):
        fields = json.loads(value or "null")
        match fields:
            case {"holder": str(), "hold": str()} | {"holder": str(), "lost": str()}:
                return dict(fields)
    return {}


def parse_holder(value: str | None) -> str | None:
    """Return the holder's name in a held key's *value*; None for any other value."""
    return parse_lease_fields(value).get("holder")


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecord:
    """
    The value of a lock that is free, or shared by readers.

    Releases up to 0.2.0 kept the fencing token in the key, and later tokens must exceed it. They
    also named an ``owner``, but its program cannot be running any more, so that lock is free.
    """

    token: int = 0
    """The newest fencing token."""
    readers: tuple[str, ...] = ()
    """The names of the readers that may still hold the lock."""

    @property
    def serialized(self) -> str:
        """The record as stored."""
        if self.readers:
            return json.dumps({"token": self.token, "readers": self.readers})
        return legacy_lock_value(self.token)


def parse_lock_record(value: str | None) -> LockRecord:
    """Parse *value*, where None means a free lock. Raises ValueError."""
    if value is None:
        return LockRecord()
    with suppress(ValueError, RecursionError):
        match json.loads(value):
            case {
                "token": int(token),
                "owner": str() | None,
                "renewals": int(),
                **extra_fields,
            } if not extra_fields:
                return LockRecord(token=token)
            case {"token": int(token), "readers": [str(), *_] as readers, **extra} if not extra:
                return LockRecord(token=token, readers=tuple(readers))
    raise ValueError(f"this is not a lock, but another value: {value[:80]!r}")
