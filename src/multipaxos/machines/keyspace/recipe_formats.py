"""
The formats of our locks, schedules, queues and dicts that the servers must know too.

Both the servers and the library's recipes read and write these values only through this module.
While a lock is held, its key has a value whose last field, ``hold``, is the unique id of the
acquisition. FLUSHDB revokes a held lock by renaming that field to ``lost``, instead of deleting the
key. A free lock normally has no key. The exception is a lock that an older version of the library
has used: its key remains, and stores counters.

>>> text = held_lock_value('"ann"', since=17, acquisition_id="5f")
>>> text
'{"holder": "ann", "since": "17", "hold": "5f"}'
>>> mark_lost(add_field(text, "taken", '"job"'))
'{"holder": "ann", "since": "17", "taken": "job", "lost": "5f"}'
>>> is_free(legacy_lock_value(7)), is_free(legacy_lock_value(7, owner='"ann"'))
(True, False)

Both kinds of value are JSON, but the servers' state machine never parses JSON. It accepts exactly
the layout that this module writes, and the replay of old logs depends on that. Callers must pass
names and keys already quoted as JSON strings.
"""

HELD_PREFIX = '{"holder"'
"""The prefix of the value of a lock that is held."""
WAITING_PREFIX = "waiting"
"""
The prefix of a queue entry's value. A queue entry is the expiring key of a client awaiting a lock.

If the lock can be handed directly to that client, the rest of the value becomes the lock's value at
the handoff.
"""
HANDOFF_SEPARATOR = ":"
"""
The separator in the name of a waiter to which the lock can be handed directly.

The part before the separator identifies the waiter's wake-up key. The rest is the waiter's id.
"""
WAKEUP_INFIX = "#bell/"
"""The middle of a wake-up key, which a waiter watches to learn that it was handed the lock."""
TOKEN_COUNTER_SUFFIX = "#token"  # noqa: S105 - a fencing token is not a password
"""
The suffix of the key in which some locks keep a counter for their fencing tokens.

A lock with such a counter is never handed straight to a waiter. A handoff would bypass the
counter, because the new owner would use the position in the replicated log as its token.
"""
LAST_RUN_SUFFIX = "#last"
"""The suffix of the key in which a scheduled job's last run is recorded by its lock's holder."""
QUEUE_WAKE_SUFFIX = "/#wake"
"""The suffix of the key that is set whenever an item of our library's queue is added or moved."""
NEW_ITEM_PREFIX = "new "
"""The value of that key begins like this if the item is new."""
RESERVATION_SUFFIX = ":multipaxos-claim"
"""The suffix of the key with which an atomic function reserves a busy key. A dict hides it."""


def wakeup_key(key: str, waiter: str) -> str:
    """Return the key that *waiter* watches to learn that it was handed the lock *key*."""
    wakeup_id = waiter.partition(HANDOFF_SEPARATOR)[0]
    return f"{key}{WAKEUP_INFIX}{wakeup_id}"


def held_lock_value(holder: str, *, since: int, acquisition_id: str) -> str:
    """Return the value for a lock that *holder* has held since the Unix time *since*."""
    leading_fields = f'{HELD_PREFIX}: {holder}, "since": "{since}"'
    return _append_last_field(leading_fields, "hold", acquisition_id)


def add_field(value: str, field_name: str, key: str) -> str:
    """
    Return *value*, the value of a held lock, with one more JSON field.

    *field_name* is the name of the new field, and *key* is its value. The new field is inserted
    before the last field, because FLUSHDB recognizes a held lock by its last field.
    """
    leading_fields, comma, last = value.rpartition(", ")
    return f'{leading_fields}, "{field_name}": {key}{comma}{last}'


def mark_lost(value: str) -> str | None:
    """
    Mark a lock's *value* as lost, by renaming its last field from ``hold`` to ``lost``.

    Return the new value, or *value* itself if it is marked already. Return None if *value* is not
    the value of a held or lost lock.
    """
    leading_fields, _, last = value.rpartition(", ")
    acquisition_id = last.removesuffix('"}').rpartition('"')[2]
    has_holder = (
        leading_fields.endswith('"')
        and leading_fields[:-1].startswith(f'{HELD_PREFIX}: "')
        and "\n" not in leading_fields
    )
    is_hexadecimal = acquisition_id and not acquisition_id.strip("0123456789abcdef")
    if not (has_holder and is_hexadecimal):
        return None
    lost = _append_last_field(leading_fields, "lost", acquisition_id)
    held = _append_last_field(leading_fields, "hold", acquisition_id)
    return lost if value in (lost, held) else None


def _append_last_field(leading_fields: str, state: str, acquisition_id: str) -> str:
    return f'{leading_fields}, "{state}": "{acquisition_id}"}}'


def legacy_lock_value(token: int | str, *, owner: str = "null", renewals: int | str = 0) -> str:
    """
    Return a lock's value in the format that older versions of the client library use.

    The lock is free unless an *owner* is given.
    """
    return f'{{"token": {token}, "owner": {owner}, "renewals": {renewals}}}'


def is_free(value: str) -> bool:
    """Return whether *value* represents a free lock, in the format of older library versions."""
    token = value.partition(",")[0].rpartition(" ")[2]
    renewals = value.rpartition(" ")[2].removesuffix("}")
    has_counters = token.isdecimal() and renewals.isdecimal()
    return has_counters and value == legacy_lock_value(token, renewals=renewals)
