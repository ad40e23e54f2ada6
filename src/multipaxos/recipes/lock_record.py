"""Converts between Python and the JSON of :mod:`multipaxos.machines.keyspace.lock_records`."""

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from multipaxos.machines.keyspace.lock_records import held_text, record_text


def text_of_hold(name: str, since: float, hold_id: str) -> str:
    """Return the text of a key that *name* holds."""
    return held_text(json.dumps(name, ensure_ascii=False), since=int(since), hold_id=hold_id)


def fields_in(text: str | None) -> dict[str, Any]:
    """Return the fields of a held key's *text*, even if it was revoked; none for any other text."""
    with suppress(ValueError, RecursionError):
        match fields := json.loads(text or "null"):
            case {"holder": str(), "hold": str()} | {"holder": str(), "lost": str()}:
                return dict(fields)
    return {}


def holder_in(text: str | None) -> str | None:
    """Return the holder's name in a held key's *text*; None if it is no such text."""
    return fields_in(text).get("holder")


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
    def text(self) -> str:
        """The record as stored."""
        if self.readers:
            return json.dumps({"token": self.token, "readers": self.readers})
        return record_text(self.token, owner=json.dumps(self.owner), renewals=self.renewals)

    @property
    def name(self) -> str | None:
        """The owner's name, without the random id that follows it."""
        return None if self.owner is None else self.owner.rpartition(":")[0]


def parse_record(text: str | None) -> LockRecord:
    """Parse *text*, where None means a free lock. Raises ValueError."""
    if text is None:
        return LockRecord()
    with suppress(ValueError, RecursionError):
        match json.loads(text):
            case {
                "token": int(token),
                "owner": str() | None as owner,
                "renewals": int(renewals),
                **others,
            } if not others:
                return LockRecord(token=token, owner=owner, renewals=renewals)
            case {"token": int(token), "readers": [str(), *_] as readers, **others} if not others:
                return LockRecord(token=token, readers=tuple(readers))
    raise ValueError(f"this is not a lock, but another value: {text[:80]!r}")
