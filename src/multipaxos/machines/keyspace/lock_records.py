"""
The format of the values that our client library stores in a lock's key.

Both the servers and the library's recipes (its locks, elections and so on) read and write these
values only through this module. While a lock is *held*, the value of its key is a text that is
unique to this one acquisition. Such an acquisition is called a *hold*. FLUSHDB renames the last
field of that text to ``lost``. A free lock normally has no key. The exception is a lock that an
older version of the library has used: its key remains, and stores a *record* with counters.

>>> text = held_text('"ann"', since=17, hold_id="5f")
>>> text
'{"holder": "ann", "since": "17", "hold": "5f"}'
>>> revoked(marked(text, "taken", '"job"'))
'{"holder": "ann", "since": "17", "taken": "job", "lost": "5f"}'
>>> is_free(record_text(7)), is_free(record_text(7, owner='"ann"'))
(True, False)

Both kinds of value are JSON, but the servers' state machine never parses JSON. It accepts exactly
the layout that this module writes, and the replay of old logs depends on that. Callers must pass
names and keys already quoted as JSON strings.
"""

HELD = '{"holder"'
"""The prefix of the value of a lock that is held."""
WAITING = "waiting"
"""
The start of the value of a ticket, the expiring key that shows that a client still awaits a lock.

If the lock can be handed straight to that client, the rest of the ticket's value is what the lock's
key is set to at the hand-over.
"""
HEIR = ":"
"""
The separator in the name of an heir: a waiter to which the lock can be handed directly.

The part before the separator identifies the key that the heir watches to learn of the hand-over.
The part after it is the heir's own id.
"""
BELL = "#bell/"
"""The middle part of the key that a waiter watches to learn that it was handed the lock."""
COUNTER = "#token"
"""
The suffix of the key in which some locks keep a counter for their fencing tokens.

A lock with such a counter is never handed straight to a waiter. A hand-over would bypass the
counter, because the new owner would use the position in the replicated log as its token.
"""
SCHEDULE_RECORD = "#last"
"""The suffix of the key in which the holder of a schedule's lock records its run."""


def bell_key(key: str, heir: str) -> str:
    """Return the key that the waiter *heir* watches to learn that it was handed the lock *key*."""
    return f"{key}{BELL}{heir.partition(HEIR)[0]}"


def held_text(holder: str, *, since: int, hold_id: str) -> str:
    """Return the value for a lock that *holder* has held since the Unix time *since*."""
    return _ended(f'{HELD}: {holder}, "since": "{since}"', "hold", hold_id)


def marked(text: str, mark: str, key: str) -> str:
    """
    Return *text*, the value of a held lock, with one more JSON field.

    *mark* is the name of the new field, and *key* is its value. The new field is inserted before
    the last field, because FLUSHDB recognizes a held lock by its last field.
    """
    head, comma, last = text.rpartition(", ")
    return f'{head}, "{mark}": {key}{comma}{last}'


def revoked(text: str) -> str | None:
    """
    Mark a lock's value *text* as lost, by renaming its last field from ``hold`` to ``lost``.

    Return the new value, or *text* itself if it is marked already. Return None if *text* is not the
    value of a held or lost lock.
    """
    head, _, last = text.rpartition(", ")
    hold_id = last.removesuffix('"}').rpartition('"')[2]
    has_holder = head.endswith('"') and head[:-1].startswith(f'{HELD}: "') and "\n" not in head
    is_hexadecimal = hold_id and not hold_id.strip("0123456789abcdef")
    if not (has_holder and is_hexadecimal):
        return None
    lost = _ended(head, "lost", hold_id)
    return lost if text in (lost, _ended(head, "hold", hold_id)) else None


def _ended(head: str, state: str, hold_id: str) -> str:
    return f'{head}, "{state}": "{hold_id}"}}'


def record_text(token: int | str, *, owner: str = "null", renewals: int | str = 0) -> str:
    """
    Return a lock's value in the format that older versions of the client library use.

    The lock is free unless an *owner* is given.
    """
    return f'{{"token": {token}, "owner": {owner}, "renewals": {renewals}}}'


def is_free(text: str) -> bool:
    """Tell whether *text* is the value of a free lock, in the format of older library versions."""
    token = text.partition(",")[0].rpartition(" ")[2]
    renewals = text.rpartition(" ")[2].removesuffix("}")
    is_counted = token.isdecimal() and renewals.isdecimal()
    return is_counted and text == record_text(token, renewals=renewals)
