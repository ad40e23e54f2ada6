"""
ACQUIRE and RELEASE: the commands behind our library's lock. They keep a queue of waiting clients.

Besides its own key, a lock has a queue key (``linekey`` in the syntax of the commands). The value
of the queue key lists the names of the waiters, each followed by a space. Each waiter also has a
queue entry (``ticketkey``): an expiring key named ``<queue key>/<waiter's name>``. A waiter whose
queue entry no longer exists is ignored.

If a waiter has joined with ACQUIRE, its queue entry holds the value that the lock's key must have
once that waiter owns the lock. So RELEASE can hand the lock straight to the next waiter, which
watches a wake-up key to learn of the handoff.

ACQUIRE and RELEASE may read any key, but change only the keys in their arguments. Older releases of
the library use LOCK and UNLOCK instead, which keep a lock's key in place while the lock is free.
"""

import re
from collections.abc import Container
from itertools import accumulate

from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace import recipe_formats
from multipaxos.machines.keyspace.cost import ESCAPE_COST, PATTERN_MATCH_COST, cost_to_copy
from multipaxos.machines.keyspace.entries import (
    Entries,
    Expiry,
    TimeToLive,
    has_own_time,
    value_at_time,
)
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.recipe_formats import (
    HANDOFF_SEPARATOR,
    HELD_PREFIX,
    TOKEN_COUNTER_SUFFIX,
    WAITING_PREFIX,
    wakeup_key,
)
from multipaxos.machines.keyspace.version_features import CURRENT_FEATURES, VersionFeatures
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.state_machine import Change, Command, Result
from multipaxos.machines.texts import is_base64

CLAIM_BYTES_MAX = 2048
"""The most bytes that one CLAIM may add to the data when the storage quota is already used up."""

_KEYS_USAGE = "key linekey ticketkey"
_SPACES = (
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007"
    "\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"
)
"""
The characters that separate the names in a queue: the white space of Unicode 14.

They are listed here so that they do not depend on the version of Python.
"""
_WAITER_NAME = re.compile(f"[^{_SPACES}]+")

COMMANDS = DeclarationTable()


def would_wait(entries: Entries, command: Command) -> bool:
    """
    Return whether *command*, an ACQUIRE or LOCK, requests a lock that is held exclusively.

    This does not check whether the holder's lease has expired.
    """
    lock_value = value_at_time(0, entries.get(command[1])) or ""  # At time 0, nothing has expired.
    return lock_value.startswith(HELD_PREFIX)


def is_related_key(name: str, lock_keys: Container[str]) -> bool:
    """Return whether *name* is in *lock_keys*, or could be their fencing counter or queue entry."""
    lock_key = name.removesuffix(TOKEN_COUNTER_SUFFIX)
    possible_queue_keys = accumulate(name.split("/"), "{}/{}".format)
    return lock_key in lock_keys or any(map(lock_keys.__contains__, possible_queue_keys))


def wakeup_notifications(
    before: Entries, after: Entries, command: Command, features: VersionFeatures = CURRENT_FEATURES
) -> tuple[Change, ...]:
    """
    Return the key changes that notify the next waiter, if *command* has handed it the lock.

    The changes report that its wake-up key was set to the waiter's name and then deleted, although
    that key is never really stored.
    """
    as_text = features.as_text
    _, key, queue_key, _, lock_value, *free_value = map(as_text, command)
    old, new = (unpack(value_at_time(0, entries.get(key))) for entries in (before, after))
    was_held_by_caller = (old and as_text(old)) == lock_value
    if not was_held_by_caller or (new and as_text(new)) in (None, lock_value, *free_value):
        return ()
    old_waiters, new_waiters = (
        as_text(unpack(value_at_time(0, entries.get(queue_key)) or ""))
        for entries in (before, after)
    )
    next_waiter = old_waiters.removesuffix(new_waiters).rstrip(_SPACES).rpartition(" ")[2]
    wakeup = features.append_suffix(key, wakeup_key("", next_waiter))
    return ((wakeup, next_waiter), (wakeup, None)) if next_waiter else ()


# is_cheap: the command needs no cost estimate. may_delay: when it may wait to be batched.
@COMMANDS.writes(f"ACQUIRE {_KEYS_USAGE} value milliseconds", is_cheap=True, may_delay=would_wait)
def _acquire(
    keyspace: Keyspace, key: str, queue_key: str, entry_key: str, lock_value: str, lease: TimeToLive
) -> Result:
    """
    Take the lock if it is free and nobody waits for it, or else join its queue.

    Return True if the caller got the lock. If the caller has joined the queue and can expect to be
    handed the lock directly, return the number of waiters ahead of it. Otherwise return None.

    *entry_key* is an expiring key that shows that the caller is still waiting. The key *queue_key*
    is made to live at least as long as *entry_key*.
    """
    lease_expiry = keyspace.expiry_after(lease)
    queue_expiry = keyspace.expiry(queue_key)
    is_free = keyspace.get(key) is None
    result = _acquire_or_enqueue(
        keyspace, key, queue_key, entry_key, lock_value, lease_expiry, is_free=is_free
    )
    if result is not True:
        new_queue_expiry: Expiry = lease_expiry
        if keyspace.time_until(queue_expiry):
            # An Expiry is a tuple that begins with the time, or is empty for "never".
            new_queue_expiry = max(lease_expiry, queue_expiry[:1])
        keyspace.expire(queue_key, new_queue_expiry)
    return result


@COMMANDS.writes(
    f"RELEASE {_KEYS_USAGE} value",
    is_cheap=True,
    is_quota_exempt=True,
    notifications=wakeup_notifications,
)
def _release(
    keyspace: Keyspace, key: str, queue_key: str, entry_key: str, lock_value: str
) -> Result:
    """Hand the lock straight to the first waiter if possible, or else delete the lock's key."""
    if not keyspace.has_value(key, lock_value):
        return False
    expiry = keyspace.expiry(queue_key)
    if not _hand_off(keyspace, key, queue_key, entry_key):
        keyspace.delete(key)
    if keyspace.get(queue_key):
        keyspace.expire(queue_key, expiry)
    else:
        keyspace.delete(queue_key)
    return True


@COMMANDS.writes(f"LOCK {_KEYS_USAGE} value milliseconds", is_cheap=True, may_delay=would_wait)
def _lock(
    keyspace: Keyspace, key: str, queue_key: str, entry_key: str, lock_value: str, lease: TimeToLive
) -> Result:
    """
    Take the lock if it is free and nobody waits for it, or else join its queue.

    This is the older form of ACQUIRE, for a lock whose key exists even while the lock is free. The
    value of a free lock is a record without an owner. The queue key gets no expiry.
    """
    record = _read_string(keyspace, key)
    # Old versions of the state machine also accept digits outside ASCII.
    can_parse = record.isascii() or keyspace.features.uses_unicode_tables
    is_free = can_parse and recipe_formats.is_free(record)
    lease_expiry = keyspace.expiry_after(lease)
    return _acquire_or_enqueue(
        keyspace, key, queue_key, entry_key, lock_value, lease_expiry, is_free=is_free
    )


@COMMANDS.writes(
    f"UNLOCK {_KEYS_USAGE} value free",
    is_cheap=True,
    is_quota_exempt=True,
    notifications=wakeup_notifications,
)
def _unlock(
    keyspace: Keyspace, key: str, queue_key: str, entry_key: str, lock_value: str, free_value: str
) -> Result:
    """
    Hand the lock straight to the first waiter if possible, or else set *key* to *free_value*.

    This is the older form of RELEASE, which deletes the key of a free lock.
    """
    if not keyspace.has_value(key, lock_value):
        return False
    if not _hand_off(keyspace, key, queue_key, entry_key):
        keyspace.put(key, free_value)
    return True


@COMMANDS.writes("CLAIM key itemkey value milliseconds", is_cheap=True)
def _claim(
    keyspace: Keyspace, key: str, item_key: str, lock_value: str, lease: TimeToLive
) -> Result:
    """
    Claim an item of a work queue: set *key* if it is missing and the key *item_key* exists.

    This works even when the storage quota is used up. Otherwise workers could not free any space,
    because a worker must claim an item before it can remove it.

    Only clients of 0.14.0 and earlier send this command. It stays because stored links contain it.
    """
    if keyspace.get(key) is not None or keyspace.get(item_key) is None:
        return False
    growth = keyspace.growth_bytes
    keyspace.put(key, lock_value, keyspace.expiry_after(lease))
    keyspace.quota_exempt_bytes += min(max(0, keyspace.growth_bytes - growth), CLAIM_BYTES_MAX)
    return True


def _acquire_or_enqueue(
    keyspace: Keyspace,
    key: str,
    queue_key: str,
    entry_key: str,
    lock_value: str,
    lease_expiry: Expiry,
    *,
    is_free: bool,
) -> Result:
    waiters = _read_queue(keyspace, queue_key)
    current_value = _read_string(keyspace, key)
    if is_free and not waiters and not _has_token_counter(keyspace, key):
        keyspace.put(key, lock_value, lease_expiry)
        return True
    if waiters.count(" ").bit_count() == 1:
        # Search the whole queue for expired waiters only when its length is a power of two. That
        # keeps the average cost low.
        waiters = _drop_expired_waiters(keyspace, queue_key, waiters, only_leading=False)
    ahead = waiters.count(" ")
    escaped = keyspace.features.as_escaped  # Escapes the bytes that are not valid UTF-8.
    waiter_name = escaped(entry_key).removeprefix(f"{escaped(queue_key)}/")
    keyspace.put(queue_key, f"{waiters}{waiter_name} ")
    keyspace.put(entry_key, WAITING_PREFIX + keyspace.features.as_text(lock_value), lease_expiry)
    # The separator in a waiter's name shows that the waiter accepts a direct handoff.
    if current_value.startswith(HELD_PREFIX) and waiters.count(HANDOFF_SEPARATOR) == ahead:
        return ahead
    return None


def _hand_off(keyspace: Keyspace, key: str, queue_key: str, entry_key: str) -> bool:
    """
    Hand the lock to the first waiter if that is possible, and return whether it was handed over.

    In either case, delete *entry_key*, the key that marked the caller as waiting.
    """
    keyspace.delete(entry_key)
    waiters = _read_queue(keyspace, queue_key)
    first, _, later = waiters.partition(" ")
    first_entry_key = keyspace.features.append_suffix(queue_key, f"/{first}")
    lease_expiry = keyspace.expiry(first_entry_key)[:1]
    if (
        HANDOFF_SEPARATOR in first
        and has_own_time(lease_expiry)
        and not _has_token_counter(keyspace, key)
    ):
        next_lock_value = _read_queue_entry(keyspace, queue_key, first).removeprefix(WAITING_PREFIX)
        keyspace.put(queue_key, later)
        keyspace.put(key, next_lock_value, lease_expiry)
        return True
    if keyspace.entry(queue_key) is not None:
        keyspace.put(queue_key, waiters)
    return False


def _read_queue(keyspace: Keyspace, queue_key: str) -> str:
    """Return the value of the key *queue_key*, without the expired waiters at its front."""
    waiters = _read_string(keyspace, queue_key)
    keyspace.add_cost(cost_to_copy(waiters))
    return _drop_expired_waiters(keyspace, queue_key, waiters, only_leading=True)


def _drop_expired_waiters(
    keyspace: Keyspace, queue_key: str, waiters: str, *, only_leading: bool
) -> str:
    """
    Return *waiters*, a list of waiters' names, without those that are no longer waiting.

    With *only_leading*, remove names only from the front. If the search takes too long, it stops
    early and leaves the remaining names for the next command to check.
    """
    still_waiting: list[str] = []
    cost_max = keyspace.total_cost + keyspace.features.waiter_search_cost_max
    for name in _WAITER_NAME.finditer(waiters):
        is_waiting = _read_queue_entry(keyspace, queue_key, name[0])
        if (is_waiting and only_leading) or keyspace.total_cost > cost_max:
            return "".join(still_waiting) + waiters[name.start() :]
        if is_waiting:
            still_waiting.append(f"{name[0]} ")
    return "".join(still_waiting)


def _has_token_counter(keyspace: Keyspace, key: str) -> bool:
    """Return whether the lock has a counter for fencing tokens, which a handoff would bypass."""
    return keyspace.entry(keyspace.features.append_suffix(key, TOKEN_COUNTER_SUFFIX)) is not None


def _read_queue_entry(keyspace: Keyspace, queue_key: str, name: str) -> str:
    keyspace.add_cost(PATTERN_MATCH_COST + len(queue_key))
    return _read_string(keyspace, keyspace.features.append_suffix(queue_key, f"/{name}"))


def _read_string(keyspace: Keyspace, key: str) -> str:
    """Return the value of *key* as text that can be split, decoding it if stored in base64."""
    value = keyspace.get(key) or ""
    keyspace.add_cost(ESCAPE_COST * len(value) if is_base64(value) else 0)
    return keyspace.features.as_text(value)
