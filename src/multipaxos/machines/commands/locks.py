"""
ACQUIRE and RELEASE: the commands behind our library's lock. They keep a queue of waiting clients.

Besides its own key, a lock has a *queue key* (``linekey`` in the syntax of the commands). The value
of the queue key lists the names of the waiters, each followed by a space. Each waiter also has a
*ticket*: an expiring key named ``<queue key>/<waiter's name>``. A waiter whose ticket no longer
exists is ignored.

An *heir* is a waiter that has joined the queue with ACQUIRE. Its ticket holds the value that the
lock's key must have once the heir owns the lock, so RELEASE can hand the lock straight to the heir.
To learn of the hand-over, the heir watches a further key, its *bell*.

ACQUIRE and RELEASE may read any key, but change only the keys in their arguments. Older releases of
the library use LOCK and UNLOCK instead, which keep a lock's key in place while the lock is free.
"""

import re
from collections.abc import Container
from itertools import accumulate

from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.keyspace import lock_records
from multipaxos.machines.keyspace.codings import TODAY, Coding
from multipaxos.machines.keyspace.entries import TIED, Entries, Expiry, Span, text_at
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.lock_records import COUNTER, HEIR, HELD, WAITING, bell_key
from multipaxos.machines.keyspace.work import ESCAPE_WORK, FOUND_WORK, work_to_copy
from multipaxos.machines.state_machine import Change, Command, Result
from multipaxos.machines.texts import is_packed

CLAIM_BYTES_MAX = 2048
"""The most bytes that one CLAIM may add to the data when the storage quota is already used up."""

_KEYS = "key linekey ticketkey"
_SPACES = (
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007"
    "\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"
)
"""
The characters that separate the names in a queue: the white space of Unicode 14.

They are listed here so that they do not depend on the version of Python.
"""
_NAME = re.compile(f"[^{_SPACES}]+")

COMMANDS = Table()


def would_wait(entries: Entries, lock: Command) -> bool:
    """
    Tell whether *lock*, an ACQUIRE or LOCK command, asks for a lock that is held exclusively.

    This does not check whether the holder's lease has expired.
    """
    return (text_at(0, entries.get(lock[1])) or "").startswith(HELD)


def concerns(name: str, named: Container[str]) -> bool:
    """Tell whether the key *name* is one of the *named*, or could be its counter or its ticket."""
    queues = accumulate(name.split("/"), "{}/{}".format)
    return name.removesuffix(COUNTER) in named or any(map(named.__contains__, queues))


def rings(
    before: Entries, after: Entries, command: Command, coding: Coding = TODAY
) -> tuple[Change, ...]:
    """
    Return the key changes that notify a waiter, if *command* has handed the lock to one.

    Each waiter watches a notification key, called its bell. The changes say that this key was set
    to the waiter's name and then deleted, although the key is never really stored.
    """
    as_text = coding.as_text
    _, key, queue, _, text, *free = map(as_text, command)
    old, new = (text_at(0, entries.get(key)) for entries in (before, after))
    if (old and as_text(old)) != text or (new and as_text(new)) in (None, text, *free):
        return ()
    listed, left = (as_text(text_at(0, entries.get(queue)) or "") for entries in (before, after))
    heir = listed.removesuffix(left).rstrip(_SPACES).rpartition(" ")[2]
    bell = coding.joined(key, bell_key("", heir))
    return ((bell, heir), (bell, None)) if heir else ()


@COMMANDS.writes(f"ACQUIRE {_KEYS} value milliseconds", is_light=True, waits=would_wait)
def _acquire(keys: Keyspace, key: str, queue: str, ticket: str, text: str, lease: Span) -> Result:
    """
    Take the lock if it is free and nobody waits for it, or else join its queue.

    Return True if the caller got the lock. If the caller has joined the queue and can expect to be
    handed the lock directly, return the number of waiters ahead of it. Otherwise return None.

    *ticket* is an expiring key that shows that the caller is still waiting. The key *queue* is made
    to live at least as long as *ticket*.
    """
    end, before = keys.ending(lease), keys.expiry(queue)
    result = _enter(keys, key, queue, ticket, text, end, is_free=keys.get(key) is None)
    if result is not True:
        keys.expire(queue, max(end, before[:1]) if keys.left(before) else end)
    return result


@COMMANDS.writes(f"RELEASE {_KEYS} value", is_light=True, is_exempt=True, announces=rings)
def _release(keys: Keyspace, key: str, queue: str, own_ticket: str, text: str) -> Result:
    """Hand the lock straight to the first waiter if possible, or else delete the lock's key."""
    if not keys.holds(key, text):
        return False
    expiry = keys.expiry(queue)
    if not _hand_over(keys, key, queue, own_ticket):
        keys.delete(key)
    if keys.get(queue):
        keys.expire(queue, expiry)
    else:
        keys.delete(queue)
    return True


@COMMANDS.writes(f"LOCK {_KEYS} value milliseconds", is_light=True, waits=would_wait)
def _lock(keys: Keyspace, key: str, queue: str, ticket: str, text: str, lease: Span) -> Result:
    """
    Take the lock if it is free and nobody waits for it, or else join its queue.

    This is the older form of ACQUIRE, for a lock whose key exists even while the lock is free. The
    value of a free lock is a record without an owner. The queue key gets no expiry.
    """
    record = _text(keys, key)
    is_free = (record.isascii() or keys.coding.asks_unicode) and lock_records.is_free(record)
    return _enter(keys, key, queue, ticket, text, keys.ending(lease), is_free=is_free)


@COMMANDS.writes(f"UNLOCK {_KEYS} value free", is_light=True, is_exempt=True, announces=rings)
def _unlock(keys: Keyspace, key: str, queue: str, own_ticket: str, text: str, free: str) -> Result:
    """
    Hand the lock straight to the first waiter if possible, or else set *key* to the value *free*.

    This is the older form of RELEASE, which deletes the key of a free lock.
    """
    if not keys.holds(key, text):
        return False
    if not _hand_over(keys, key, queue, own_ticket):
        keys.put(key, free)
    return True


@COMMANDS.writes("CLAIM key itemkey value milliseconds", is_light=True)
def _claim(keys: Keyspace, key: str, item: str, text: str, lease: Span) -> Result:
    """
    Claim an item of a work queue: set *key* if it is missing and the key *item* exists.

    This works even when the storage quota is used up. Otherwise workers could not free any space,
    because a worker must claim an item before it can remove it.
    """
    if keys.get(key) is not None or keys.get(item) is None:
        return False
    growth = keys.growth
    keys.put(key, text, keys.ending(lease))
    keys.exempt += min(max(0, keys.growth - growth), CLAIM_BYTES_MAX)
    return True


def _enter(
    keys: Keyspace, key: str, queue: str, ticket: str, text: str, end: Expiry, *, is_free: bool
) -> Result:
    listing, held = _from_first(keys, queue), _text(keys, key)
    if is_free and not listing and not _has_counter(keys, key):
        keys.put(key, text, end)
        return True
    if listing.count(" ").bit_count() == 1:
        # Search the whole queue for expired waiters only when its length is a power of two. That
        # keeps the average cost low.
        listing = _without_gone(keys, queue, listing, only_leading=False)
    ahead = listing.count(" ")
    escaped = keys.coding.as_escaped
    keys.put(queue, f"{listing}{escaped(ticket).removeprefix(f'{escaped(queue)}/')} ")
    keys.put(ticket, WAITING + keys.coding.as_text(text), end)
    return ahead if held.startswith(HELD) and listing.count(HEIR) == ahead else None


def _hand_over(keys: Keyspace, key: str, queue: str, own_ticket: str) -> bool:
    """
    Hand the lock to the first waiter if that is possible, and return whether it was handed over.

    In either case, delete *own_ticket*, the key that marked the caller as waiting.
    """
    keys.delete(own_ticket)
    listing = _from_first(keys, queue)
    first, _, later = listing.partition(" ")
    end = keys.expiry(keys.coding.joined(queue, f"/{first}"))[:1]
    if HEIR in first and end not in ((), (TIED,)) and not _has_counter(keys, key):
        handed = _ticket(keys, queue, first).removeprefix(WAITING)
        keys.put(queue, later)
        keys.put(key, handed, end)
        return True
    if keys.entry(queue) is not None:
        keys.put(queue, listing)
    return False


def _from_first(keys: Keyspace, queue: str) -> str:
    """Return the value of the key *queue*, without the expired waiters at its front."""
    listing = _text(keys, queue)
    keys.spend(work_to_copy(listing))
    return _without_gone(keys, queue, listing, only_leading=True)


def _without_gone(keys: Keyspace, queue: str, listing: str, *, only_leading: bool) -> str:
    """
    Return *listing*, a list of waiters' names, without those that are no longer waiting.

    With *only_leading*, remove names only from the front. If the search takes too long, it stops
    early and leaves the remaining names for the next command to check.
    """
    kept, spent_max = list[str](), keys.spent + keys.coding.search_work_max
    for name in _NAME.finditer(listing):
        is_there = _ticket(keys, queue, name[0])
        if (is_there and only_leading) or keys.spent > spent_max:
            return "".join(kept) + listing[name.start() :]
        if is_there:
            kept.append(f"{name[0]} ")
    return "".join(kept)


def _has_counter(keys: Keyspace, key: str) -> bool:
    return keys.entry(keys.coding.joined(key, COUNTER)) is not None


def _ticket(keys: Keyspace, queue: str, name: str) -> str:
    keys.spend(FOUND_WORK + len(queue))
    return _text(keys, keys.coding.joined(queue, f"/{name}"))


def _text(keys: Keyspace, key: str) -> str:
    """Return the value of *key* as text that can be split, decoding it if stored in base64."""
    value = keys.get(key) or ""
    keys.spend(ESCAPE_WORK * len(value) if is_packed(value) else 0)
    return keys.coding.as_text(value)
