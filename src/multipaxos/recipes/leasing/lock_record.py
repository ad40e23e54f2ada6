"""Converts between Python and the JSON of :mod:`multipaxos.machines.keyspace.lock_records`."""

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from multipaxos.machines.keyspace.lock_records import held_lock_value, legacy_lock_value


def format_lease_value(name: str, since: float, lease_id: str) -> str:
    """Return the text of a key that *name* holds."""
    return held_lock_value(
        json.dumps(name, ensure_ascii=False), since=int(since), acquisition_id=lease_id
    )


def parse_lease_fields(value: str | None) -> dict[str, Any]:
    """Return the fields of a held key's *value*, even if it was revoked; none for any other text."""
    with suppress(ValueError, RecursionError):
        match fields := json.loads(value or "null"):
            case {"holder": str(), "hold": str()} | {"holder": str(), "lost": str()}:
                return dict(fields)
    return {}


def parse_holder(value: str | None) -> str | None:
    """Return the holder's name in a held key's *value*; None if it is no such text."""
    return parse_lease_fields(value).get("holder")


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRecord:
    """
    The newest *token*, and the names of the *readers* that may still hold the lock.

    *owner* is the older holder, if there is one, and *renewals* counts its renewals.
    """

    token: int = 0
    owner: str | None = None
    renewals: int = 0
    readers: tuple[str, ...] = ()

    @property
    def serialized(self) -> str:
        """The record as stored."""
        if self.readers:
            return json.dumps({"token": self.token, "readers": self.readers})
        return legacy_lock_value(self.token, owner=json.dumps(self.owner), renewals=self.renewals)

    @property
    def name(self) -> str | None:
        """The owner's name, without the random id that follows it."""
        return None if self.owner is None else self.owner.rpartition(":")[0]


def parse_lock_record(value: str | None) -> LockRecord:
    """Parse *value*, where None means a free lock. Raises ValueError."""
    if value is None:
        return LockRecord()
    with suppress(ValueError, RecursionError):
        match json.loads(value):
            case {
                "token": int(token),
                "owner": str() | None as owner,
                "renewals": int(renewals),
                **extra_fields,
            } if not extra_fields:
                return LockRecord(token=token, owner=owner, renewals=renewals)
            case {"token": int(token), "readers": [str(), *_] as readers, **extra_fields} if (
                not extra_fields
            ):
                return LockRecord(token=token, readers=tuple(readers))
    raise ValueError(f"this is not a lock, but another value: {value[:80]!r}")
