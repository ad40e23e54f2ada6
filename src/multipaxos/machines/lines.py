"""
LOCK and UNLOCK: with these, a turn at a busy lock of the recipes takes two small writes.

The *line key* lists the names of the waiters, each followed by a space. A waiter counts while its
*ticket* exists, an expiring key under the line key. An *heir* is a waiter that has entered with
LOCK: its ticket has the text that the lock's key gets when its turn comes.

Both commands read keys that they do not name, and change only those that they name.
"""

import re

from multipaxos.machines.expiry import MILLISECOND, TIED, Entries, ExpiryCommand, end_of, text_at
from multipaxos.machines.state_machine import Change, Command, Result
from multipaxos.machines.usage import form_of

WAITING = "waiting"
"""The text of a ticket. That of an heir goes on with the text for the lock's key."""
HEIR = ":"
"""An heir's name consists of the id of its bell, this, and an id of its own."""
COUNTER = "#token"
"""A lock has a key with this ending if its tokens are not link numbers. It is then never given."""

_HELD = '{"holder"'
_WORDS = 6
_USUAL_LEASE = re.compile("[1-9][0-9]{,9}")
_NAME = re.compile(r"\S+")
_FREE = re.compile(r'\{"token": \d+, "owner": null, "renewals": \d+\}')


def bell_key(key: str, heir: str) -> str:
    """Return the key that *heir* watches while it waits for the lock *key*."""
    return f"{key}#bell/{heir.partition(HEIR)[0]}"


def is_plainly_valid(command: Command, key_characters_max: int) -> bool:
    """Tell whether *command* is a LOCK or an UNLOCK that needs no closer look."""
    if len(command) != _WORDS or sum(map(len, command)) > key_characters_max:
        return False
    name, last = command[0], command[-1]
    return name == "UNLOCK" or (name == "LOCK" and bool(_USUAL_LEASE.fullmatch(last)))


def would_wait(entries: Entries, lock: Command) -> bool:
    """Tell whether the command *lock* finds an exclusive holder, whose lease may be over."""
    return len(lock) == _WORDS and (text_at(0, entries.get(lock[1])) or "").startswith(_HELD)


def rings(before: Entries, after: Entries, command: Command) -> tuple[Change, ...]:
    """Return the changes that tell an heir of its turn: its bell has its name for an instant."""
    _, key, line, _, text, free = command
    if text_at(0, before.get(key)) != text or text_at(0, after.get(key)) in (text, free):
        return ()
    listed, left = (text_at(0, entries.get(line)) or "" for entries in (before, after))
    heir = listed.removesuffix(left).rstrip().rpartition(" ")[2]
    return (bell_key(key, heir), heir), (bell_key(key, heir), None)


def _lock(time: int, entries: Entries, arguments: Command) -> tuple[Entries, Result]:
    key, line, ticket, text, milliseconds = arguments
    end, listing = time + int(milliseconds) * MILLISECOND, _from_first(time, entries, line)
    held = text_at(time, entries.get(key)) or ""
    if not listing and _FREE.fullmatch(held) and key + COUNTER not in entries:
        return entries.set(key, (text, end)), True
    if listing.count(" ").bit_count() == 1:  # Whenever the line has doubled.
        waiting = [name for name in listing.split() if _ticket(time, entries, line, name)]
        listing = "".join(f"{name} " for name in waiting)
    ahead = listing.count(" ")
    will_ring = held.startswith(_HELD) and listing.count(HEIR) == ahead
    listing += f"{ticket.removeprefix(f'{line}/')} "
    after = entries.set(line, listing).set(ticket, (WAITING + text, end))
    return after, ahead if will_ring else None


def _unlock(time: int, entries: Entries, arguments: Command) -> tuple[Entries, Result]:
    key, line, own_ticket, text, free = arguments
    if text_at(time, entries.get(key)) != text:
        return entries, False
    if own_ticket in entries:
        entries = entries.delete(own_ticket)
    listing = _from_first(time, entries, line)
    first, _, later = listing.partition(" ")
    end = end_of(entries.get(f"{line}/{first}"))
    if HEIR in first and end not in (None, TIED) and key + COUNTER not in entries:
        handed = _ticket(time, entries, line, first).removeprefix(WAITING)
        return entries.set(line, later).set(key, (handed, end)), True
    return (entries.set(line, listing) if line in entries else entries).set(key, free), True


def _from_first(time: int, entries: Entries, line: str) -> str:
    """Return the listing of *line* from the first waiter on that is still there."""
    listing = text_at(time, entries.get(line)) or ""
    for name in _NAME.finditer(listing):
        if _ticket(time, entries, line, name[0]):
            return listing[name.start() :]
    return ""


def _ticket(time: int, entries: Entries, line: str, name: str) -> str:
    return text_at(time, entries.get(f"{line}/{name}")) or ""


LOCK = ExpiryCommand(
    form_of(
        "LOCK key linekey ticketkey value milliseconds",
        returns="OK; or the number of heirs ahead, or nil if the lock may not be handed over",
        does="takes a free lock that nobody waits for, or else enters its line as an heir",
    ),
    _lock,
)

UNLOCK = ExpiryCommand(
    form_of(
        "UNLOCK key linekey ticketkey value free",
        returns="OK, or nil if the key has another value",
        does="gives the lock to the first waiter if that is an heir, or else sets it to *free*",
    ),
    _unlock,
)
