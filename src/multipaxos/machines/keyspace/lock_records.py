"""
The layout of what recipes store in a lock's key. Servers and recipes know it only from here.

A *held* key has a text that is unique to one hold. FLUSHDB changes its last field to ``lost``. A
lock that an older library has used has a *record* instead whenever it is free.

>>> text = held_text('"ann"', since=17, hold_id="5f")
>>> text
'{"holder": "ann", "since": "17", "hold": "5f"}'
>>> revoked(marked(text, "taken", '"job"'))
'{"holder": "ann", "since": "17", "taken": "job", "lost": "5f"}'
>>> is_free(record_text(7)), is_free(record_text(7, owner='"ann"'))
(True, False)

Both are JSON, but a state machine parses none: it accepts exactly what is written here, and the
replay of old links depends on that. So names and keys come in quoted.
"""

HELD = '{"holder"'
"""Begins the text of a held key."""


def held_text(holder: str, *, since: int, hold_id: str) -> str:
    """Return the text of a hold that *holder* has had *since* a Unix time."""
    return _ended(f'{HELD}: {holder}, "since": "{since}"', "hold", hold_id)


def marked(text: str, mark: str, key: str) -> str:
    """Add a *mark* that names *key* to the *text* of a hold, which FLUSHDB then still spares."""
    head, comma, last = text.rpartition(", ")
    return f'{head}, "{mark}": {key}{comma}{last}'


def revoked(text: str) -> str | None:
    """Return what FLUSHDB leaves of a held key's *text*; None for any other text."""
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
    """Return an older library's record of a lock, which is free unless it has an *owner*."""
    return f'{{"token": {token}, "owner": {owner}, "renewals": {renewals}}}'


def is_free(text: str) -> bool:
    """Tell whether *text* is a record without an owner."""
    token = text.partition(",")[0].rpartition(" ")[2]
    renewals = text.rpartition(" ")[2].removesuffix("}")
    is_counted = token.isdecimal() and renewals.isdecimal()
    return is_counted and text == record_text(token, renewals=renewals)
