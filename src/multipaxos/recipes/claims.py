"""Who holds what, and who waits, as the keys of the recipes tell it."""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from typing import Literal, NamedTuple

from multipaxos.machines.keyspace.lock_records import WAITING
from multipaxos.machines.keyspace.revocation import READERS
from multipaxos.recipes.line import line_key, ticket_key
from multipaxos.recipes.lock_record import fields_in, holder_in, parse_record
from multipaxos.recipes.periods import PERIOD

Role = Literal["holds", "reads", "waits"]


class Claim(NamedTuple):
    """*name* has this *role* at *key*, *since* a Unix time on its own clock, if that is known."""

    key: str
    name: str
    since: float | None
    role: Role


def claims_in(texts: Mapping[str, str]) -> list[Claim]:
    """Return the claims that the *texts* of keys show: by key, holders first, waiters in order."""
    holders, waiters = [], []
    for key, text in texts.items():
        if holder_in(text) is not None and PERIOD not in key:
            lock, is_reader, _ = key.rpartition(READERS)
            role: Role = "reads" if is_reader else "holds"
            holders.append(Claim(lock if is_reader else key, *_who(text), role))
        elif key == line_key(lock := key.removesuffix(line_key(""))):
            tickets = filter(None, (texts.get(ticket_key(lock, name)) for name in text.split()))
            waiters += [Claim(lock, *_who(each.removeprefix(WAITING)), "waits") for each in tickets]
        else:
            with suppress(ValueError):
                if (name := parse_record(text).name) is not None:
                    holders.append(Claim(key, name, None, "holds"))
    return sorted(holders + waiters, key=lambda claim: claim.key)


def _who(text: str) -> tuple[str, float | None]:
    # Any client may have written the text.
    with suppress(ValueError, LookupError, TypeError, OverflowError):
        if isfinite(since := float(fields_in(text)["since"])):
            return holder_in(text) or "", since
    return holder_in(text) or "", None
