"""
ACQUIRE and RELEASE: with these, a turn at a busy lock of the recipes takes two small writes.

The *line key* lists the names of the waiters, each followed by a space. A waiter counts while its
*ticket* exists, an expiring key under the line key. An *heir* is a waiter that has entered with
ACQUIRE: its ticket has the text that the lock's key gets when its turn comes.

Both commands read keys that they do not name, and change only those that they name. LOCK and UNLOCK
do the same for a lock that keeps a record when it is free, as those of older libraries do.
"""

import re

from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.keyspace import lock_records
from multipaxos.machines.keyspace.codings import TODAY, Coding
from multipaxos.machines.keyspace.entries import TIED, Entries, Expiry, Span, text_at
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.lock_records import HELD
from multipaxos.machines.keyspace.work import ESCAPE_WORK, FOUND_WORK, work_to_copy
from multipaxos.machines.state_machine import Change, Command, Result
from multipaxos.machines.texts import is_packed

WAITING = "waiting"
"""The text of a ticket. That of an heir goes on with the text for the lock's key."""
HEIR = ":"
"""An heir's name consists of the id of its bell, this, and an id of its own."""
COUNTER = "#token"
"""A lock has a key with this ending if its tokens are not link numbers. It is then never given."""
CLAIM_BYTES_MAX = 2048
"""The most that a claim may add to a full state."""

_LINE = "key linekey ticketkey"
_SPACES = (
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007"
    "\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"
)
"""What separates the names in a line: the white space of Unicode 14, whatever Python knows."""
_NAME = re.compile(f"[^{_SPACES}]+")

COMMANDS = Table()


def bell_key(key: str, heir: str) -> str:
    """Return the key that *heir* watches while it waits for the lock *key*."""
    return f"{key}#bell/{heir.partition(HEIR)[0]}"


def would_wait(entries: Entries, lock: Command) -> bool:
    """Tell whether the command *lock* finds an exclusive holder, whose lease may be over."""
    return (text_at(0, entries.get(lock[1])) or "").startswith(HELD)


def rings(
    before: Entries, after: Entries, command: Command, coding: Coding = TODAY
) -> tuple[Change, ...]:
    """Return the changes that tell an heir of its turn: its bell has its name for an instant."""
    as_text = coding.as_text
    _, key, line, _, text, *free = map(as_text, command)
    old, new = (text_at(0, entries.get(key)) for entries in (before, after))
    if (old and as_text(old)) != text or (new and as_text(new)) in (None, text, *free):
        return ()
    listed, left = (as_text(text_at(0, entries.get(line)) or "") for entries in (before, after))
    heir = listed.removesuffix(left).rstrip(_SPACES).rpartition(" ")[2]
    bell = coding.joined(key, bell_key("", heir))
    return ((bell, heir), (bell, None)) if heir else ()


@COMMANDS.writes(f"ACQUIRE {_LINE} value milliseconds", is_light=True, waits=would_wait)
def _acquire(keys: Keyspace, key: str, line: str, ticket: str, text: str, lease: Span) -> Result:
    """
    Take a missing lock that nobody waits for, or else enter its line, which outlasts the ticket.

    An heir learns how many are ahead of it, or None if the lock may not be handed over.
    """
    end, before = keys.ending(lease), keys.expiry(line)
    result = _enter(keys, key, line, ticket, text, end, is_free=keys.get(key) is None)
    if result is not True:
        keys.expire(line, max(end, before[:1]) if keys.left(before) else end)
    return result


@COMMANDS.writes(f"RELEASE {_LINE} value", is_light=True, is_exempt=True, announces=rings)
def _release(keys: Keyspace, key: str, line: str, own_ticket: str, text: str) -> Result:
    """Give the lock to the first waiter if that is an heir, or else delete it."""
    if not keys.holds(key, text):
        return False
    expiry = keys.expiry(line)
    if not _hand_over(keys, key, line, own_ticket):
        keys.delete(key)
    if keys.get(line):
        keys.expire(line, expiry)
    else:
        keys.delete(line)
    return True


@COMMANDS.writes(f"LOCK {_LINE} value milliseconds", is_light=True, waits=would_wait)
def _lock(keys: Keyspace, key: str, line: str, ticket: str, text: str, lease: Span) -> Result:
    """Do as ACQUIRE for a lock that is free if it has a record. The line does not expire."""
    record = _text(keys, key)
    is_free = (record.isascii() or keys.coding.asks_unicode) and lock_records.is_free(record)
    return _enter(keys, key, line, ticket, text, keys.ending(lease), is_free=is_free)


@COMMANDS.writes(f"UNLOCK {_LINE} value free", is_light=True, is_exempt=True, announces=rings)
def _unlock(keys: Keyspace, key: str, line: str, own_ticket: str, text: str, free: str) -> Result:
    """Give the lock to the first waiter if that is an heir, or else set it to *free*."""
    if not keys.holds(key, text):
        return False
    if not _hand_over(keys, key, line, own_ticket):
        keys.put(key, free)
    return True


@COMMANDS.writes("CLAIM key itemkey value milliseconds", is_light=True)
def _claim(keys: Keyspace, key: str, item: str, text: str, lease: Span) -> Result:
    """Set a missing key if *item* exists, even in a full state: only its worker can remove it."""
    if keys.get(key) is not None or keys.get(item) is None:
        return False
    growth = keys.growth
    keys.put(key, text, keys.ending(lease))
    keys.exempt += min(max(0, keys.growth - growth), CLAIM_BYTES_MAX)
    return True


def _enter(
    keys: Keyspace, key: str, line: str, ticket: str, text: str, end: Expiry, *, is_free: bool
) -> Result:
    listing, held = _from_first(keys, line), _text(keys, key)
    if is_free and not listing and not _has_counter(keys, key):
        keys.put(key, text, end)
        return True
    if listing.count(" ").bit_count() == 1:  # Whenever the line has doubled.
        listing = _without_gone(keys, line, listing, only_leading=False)
    ahead = listing.count(" ")
    escaped = keys.coding.as_escaped
    keys.put(line, f"{listing}{escaped(ticket).removeprefix(f'{escaped(line)}/')} ")
    keys.put(ticket, WAITING + keys.coding.as_text(text), end)
    return ahead if held.startswith(HELD) and listing.count(HEIR) == ahead else None


def _hand_over(keys: Keyspace, key: str, line: str, own_ticket: str) -> bool:
    """Leave the line, and tell whether the first waiter is an heir, which has the lock now."""
    keys.delete(own_ticket)
    listing = _from_first(keys, line)
    first, _, later = listing.partition(" ")
    end = keys.expiry(keys.coding.joined(line, f"/{first}"))[:1]
    if HEIR in first and end not in ((), (TIED,)) and not _has_counter(keys, key):
        handed = _ticket(keys, line, first).removeprefix(WAITING)
        keys.put(line, later)
        keys.put(key, handed, end)
        return True
    if keys.entry(line) is not None:
        keys.put(line, listing)
    return False


def _from_first(keys: Keyspace, line: str) -> str:
    """Return the listing of *line* from the first waiter on that is still there."""
    listing = _text(keys, line)
    keys.spend(work_to_copy(listing))
    return _without_gone(keys, line, listing, only_leading=True)


def _without_gone(keys: Keyspace, line: str, listing: str, *, only_leading: bool) -> str:
    """Drop the waiters that are gone from *listing*. A long search leaves the rest to the next."""
    kept, spent_max = list[str](), keys.spent + keys.coding.search_work_max
    for name in _NAME.finditer(listing):
        is_there = _ticket(keys, line, name[0])
        if (is_there and only_leading) or keys.spent > spent_max:
            return "".join(kept) + listing[name.start() :]
        if is_there:
            kept.append(f"{name[0]} ")
    return "".join(kept)


def _has_counter(keys: Keyspace, key: str) -> bool:
    return keys.entry(keys.coding.joined(key, COUNTER)) is not None


def _ticket(keys: Keyspace, line: str, name: str) -> str:
    keys.spend(FOUND_WORK + len(line))
    return _text(keys, keys.coding.joined(line, f"/{name}"))


def _text(keys: Keyspace, key: str) -> str:
    """Return the value of *key* in a form that can be cut and joined."""
    value = keys.get(key) or ""
    keys.spend(ESCAPE_WORK * len(value) if is_packed(value) else 0)
    return keys.coding.as_text(value)
