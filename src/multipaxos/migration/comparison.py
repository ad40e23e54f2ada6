"""
Finds out whether the target of a migration already has the source's keys and values.

A value is compared in *parts*, each small enough for one request; see ``parts``.
"""

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Any

from multipaxos.migration.parts import Elements, Part, String
from multipaxos.migration.reading import MISSING, Entry, expiry_times, strings_at
from multipaxos.migration.store import Command, RefusedError, Store, is_error
from multipaxos.system.clock import boot_seconds

SLACK_SECONDS = 5.0
"""
The most by which two expiry times may differ and still count as equal. They are never exact,
because a reply to PTTL takes time to arrive.
"""
DIFFERENCES = ("WRONGTYPE", "NOGROUP", "ERR no such key")
"""
The error prefixes which show that the target's key differs from the source's. Any other error says
nothing about the key.
"""


class Found(Enum):
    """What the target has at a key of the source."""

    NOTHING = auto()
    THE_SAME = auto()
    ANOTHER = auto()


def compare(batch: Sequence[Entry], source: Store, target: Store) -> list[Found]:
    """Return what *target* has at each key of *batch*."""
    if not batch:
        return []
    if batch[0].whole is None:
        return [_compare_long(batch[0], source, target)]
    keys = [entry.key for entry in batch]
    # The target often has none of these keys. Check for that first, with cheap commands.
    # An ACL may refuse DBSIZE. The target then counts as not empty, and EXISTS decides.
    is_empty = [*target.replies([(b"DBSIZE",)])] == [0]
    if is_empty or not any(target.ask(b"EXISTS", *some) for some in (keys[:1], keys)):
        return [Found.NOTHING] * len(batch)
    ttls = target.ttls_of(keys)
    expiries = expiry_times(ttls)
    equal = {*_equal_strings(batch, target), *_equal_collections(batch, target)}
    return [
        _classify(entry, ttl, expiry, has_value=entry.key in equal)
        for entry, ttl, expiry in zip(batch, ttls, expiries, strict=True)
    ]


def is_explained_by_expiry(entry: Entry, source: Store, target: Store) -> bool:
    """Tell whether *entry* differs only because it has just expired at the source or the target."""
    if entry.expires_at is None or entry.expires_at >= boot_seconds() + SLACK_SECONDS:
        return False
    return not (target.ask(b"EXISTS", entry.key) and source.ask(b"EXISTS", entry.key))


def _equal_strings(batch: Sequence[Entry], target: Store) -> Iterator[bytes]:
    values = {one.key: one.whole.texts for one in batch if isinstance(one.whole, String)}
    found = zip(values, strings_at(target, [*values]), strict=True)
    return (key for key, value in found if [value] == values[key])


def _equal_collections(batch: Sequence[Entry], target: Store) -> Iterator[bytes]:
    values = {one.key: one.whole for one in batch if isinstance(one.whole, Elements)}
    questions = [
        command
        for key, one in values.items()
        for command in (one.question(key), (one.length_command, key))
    ]
    replies = _answers(questions, target)
    found = zip(values.items(), replies, replies, strict=True)
    return (
        key for (key, one), reply, count in found if one.is_shown_by(reply) and count == len(one)
    )


def _answers(questions: Sequence[Command], target: Store) -> Iterator[Any]:
    """
    Send the commands in *questions* to the target, and yield the replies.

    An error reply is yielded if it only shows that the key differs (see DIFFERENCES). Any other
    error reply raises RefusedError.
    """
    for question, reply in zip(questions, target.replies(questions), strict=True):
        is_difference = is_error(reply) and str(reply).startswith(DIFFERENCES)
        yield reply if is_difference else target.checked(reply, question[0])


def _has_part(part: Part, key: bytes, target: Store) -> bool:
    """
    Tell whether the target's value at *key* contains *part*.

    If the target refuses the request, split the part in two and check each half.
    """
    try:
        (reply,) = _answers([part.question(key)], target)
    except RefusedError:
        if not (halves := part.halves()):
            raise
        return all(_has_part(half, key, target) for half in halves)
    return part.is_shown_by(reply)


def _compare_long(entry: Entry, source: Store, target: Store) -> Found:
    assert entry.length_command is not None, "keys of unknown types are not compared"
    key = entry.key
    ttl = target.ask(b"PTTL", key)
    found = _classify(entry, ttl, *expiry_times([ttl]), has_value=True)
    if found is not Found.THE_SAME:
        return found
    if [*_answers([(entry.length_command, key)], target)] != [
        source.ask(entry.length_command, key)
    ]:
        return Found.ANOTHER
    shown = (_has_part(part, key, target) for part in entry.parts(source))
    return Found.THE_SAME if all(shown) else Found.ANOTHER


def _classify(entry: Entry, ttl: int, expires_at: float | None, *, has_value: bool) -> Found:
    """Classify the target's key by its PTTL, its expiry time, and whether its value is equal."""
    if ttl == MISSING:
        return Found.NOTHING
    if expires_at is None or entry.expires_at is None:
        expires_alike = expires_at == entry.expires_at
    else:
        expires_alike = abs(expires_at - entry.expires_at) <= SLACK_SECONDS
    return Found.THE_SAME if has_value and expires_alike else Found.ANOTHER
