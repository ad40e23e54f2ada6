"""
What the dictionary does for the keys that recipes hold.

A session ties its many keys to one, and renews only that. FLUSHDB revokes a held key instead of
deleting it: its holder finds that the text has changed, but nobody else can take the key before the
holder has released it or its lease is over.
"""

import re

from immutables import Map

from multipaxos.machines.expiry import TIED, Entries, ExpiryCommand, anchor_of, end_of, text_at
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.usage import form_of

READERS = "#readers/"
"""A reader holds a key that consists of the lock's key, this, and a name that the lock lists."""

_HELD = re.compile(r'\{"holder": ".*", "(hold|lost)": "[0-9a-f]+"\}')


def revoked(text: str) -> str | None:
    """
    Return what FLUSHDB leaves of a held key's *text*; None for any other text.

    >>> revoked('{"holder": "ann", "hold": "5f"}')
    '{"holder": "ann", "lost": "5f"}'
    """
    held = _HELD.fullmatch(text)
    return held and f"{text[: held.start(1)]}lost{text[held.end(1) :]}"


def flushed(time: int, entries: Entries) -> Entries:
    """Return what FLUSHDB leaves of *entries*: revoked keys, and the locks of revoked readers."""
    left = Map[str, object]().mutate()
    for key, entry in entries.items():
        if type(entry) is tuple and (text := revoked(entry[0])):
            anchor = anchor_of(entry)
            end = end_of(entry if anchor is None else entries.get(anchor))
            if end is not None and time < end < TIED:
                left[key] = (text, end)
                lock, is_reader, _ = key.rpartition(READERS)
                if is_reader and type(entries.get(lock)) is str:
                    left[lock] = entries[lock]
    return left.finish()


def _tie(time: int, entries: Entries, arguments: Command) -> tuple[Entries, Result]:
    key, anchor, text = arguments
    end = end_of(entries.get(anchor))
    if key == anchor or end in (None, TIED) or text_at(time, entries.get(key)) != text:
        return entries, 0
    return entries.set(key, (text, TIED, anchor)), 1


TIE = ExpiryCommand(
    form_of(
        "TIE key anchorkey value",
        returns="1, or 0 if not done",
        does="if the key has this value, lets it live as long as the expiring *anchorkey*",
    ),
    _tie,
)
