"""
Recent changes of the state, kept for *watchers*: clients that follow the changes of keys.

A change's *position* is the number of its link and its zero-based index within that link. Positions
are the same on all servers, so a watcher can resume on another server.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from operator import itemgetter
from typing import NamedTuple, TypeAlias

from immutables import Map

from multipaxos.chain.effects import Applied, Changes
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines.keyspace.databases import only, split_name
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.flat import flat
from multipaxos.machines.keyspace.quota import ROUTINE_CHARACTERS, size_of
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.pieces import characters_in
from multipaxos.machines.state_machine import Change, State, changes_of
from multipaxos.machines.texts import spelled
from multipaxos.machines.versions.conversions import told_by

CHANGES_MAX = 10_000
"""The maximum number of changes kept."""
CHARACTERS_MAX = 16 * 2**20
"""The approximate limit on the total size of the kept changes, in characters."""
WORDS_PER_CHANGE = 8
"""A long command is estimated to make one change for every this many arguments."""

Follower: TypeAlias = Callable[[Changes | Applied, Collection[str] | None], None]
"""
A callback that is called after each entry of the replicated log is applied.

It is also called when the server skips log entries by copying a peer's state. Its second argument
is the keys that appear in the log entry's commands, or None if any key may have changed.
"""
Wake: TypeAlias = Callable[[int, int], None]
"""
A callback that wakes a watcher after an entry of the replicated log has been applied.

Its first argument is the sequence number of the first change that the entry made. Its second
argument is the number of watchers that are woken together.
"""


class Position(NamedTuple):
    """
    Where a change occurred in the replicated log.

    *link* is the number of the log entry. *place* is the index of the change within that entry.
    """

    link: int
    place: int


@dataclass(frozen=True, slots=True)
class PlacedChange:
    """The change at *position*: *key* now has *value*."""

    position: Position
    key: str | None
    """The key that changed, or None if the state machine has no keys."""
    value: State
    pushes: dict[tuple[int, bool], bytes] = field(default_factory=dict, compare=False)
    """
    The change as an encoded push message, cached so that all watchers share it.

    It is indexed by the version of Redis' protocol, and by whether the client takes binary values
    in base64.
    """


class ChangesMissingError(Exception):
    """Some requested changes are unavailable. The message names the last log entry affected."""


def is_watched(changed: str | None, key: str | None, prefix: str, database: int = 0) -> bool:
    """
    Tell whether a watch on *key* or *prefix* in *database* covers the key *changed*.

    *changed* is the key's name as it is stored, which includes its database.
    """
    found, changed = (0, None) if changed is None else split_name(changed)
    if found != database:
        return False
    if prefix and changed is not None:
        return spelled(changed).startswith(spelled(prefix))
    return key in (None, changed)


class ChangeLog:
    """
    Keeps recent changes, and wakes watchers when new ones arrive.

    Changes are made by *links*, the entries of the replicated log. To *examine* a link is to
    compute its changes. That costs as much as applying the link, so it is put off until somebody
    asks for the changes.

    Each change has a sequence number as well as a position in the replicated log. Sequence numbers
    count from this server's start, so they differ between servers.
    """

    def __init__(self, instance: int, free: Callable[[State], None] = lambda _: None) -> None:
        """
        Create an empty change log that starts at entry number *instance* of the replicated log.

        When FLUSHDB or FLUSHALL drops a large database, *free* is called to release its memory.
        """
        self._free = free
        self._complete_after = Position(instance - 1, END_OF_LINK)
        """The log has every change after this position. Earlier changes may be missing."""
        self._applied: deque[tuple[Applied, int, int]] = deque()
        """
        The applied log entries whose changes have not been computed yet.

        Each comes with two estimates: the number of its changes, and their size in characters.
        """
        self._applied_commands = self._applied_characters = 0
        self._changes: deque[PlacedChange] = deque()
        """The computed changes, oldest first."""
        self._first = 0
        """The sequence number of the oldest change in *_changes*."""
        self._examined_link = instance - 1
        self._characters = 0
        self._wake: dict[str | None, dict[object, Wake]] = {}
        """
        The watchers' wake-up callbacks, grouped by the watched key.

        Watchers that are not limited to a single key are listed under None.
        """
        self._listeners: dict[object, Callable[[Changes], None]] = {}
        """The callbacks that receive the changes of each log entry as soon as it is applied."""
        self.followers: tuple[Follower, ...] = ()
        """The callbacks that need to know which keys a log entry touches, but not their values."""
        self.feeds: set[object] = set()
        """
        The open watches that need every change, including those that lag behind at the moment.
        """
        self.is_closed = False

    def take(self, news: Changes | Applied) -> None:
        """
        Record that an entry of the replicated log was applied.

        *news* may instead say that the server has skipped entries by copying a peer's state. In
        that case, record that their changes are missing.
        """
        keys = news.keys
        if keys is None and isinstance(news, Applied) and not news.cleared:
            keys = news.machine.keys_of_all(news.commands)
        for follower in self.followers:
            follower(news, keys)
        if keys is None and isinstance(news, Applied) and (large := _large_ones(_cleared(news))):
            for entries in large:
                self._free(entries)
            # The flush has deleted more keys than the change log can hold. Unless a listener needs
            # these changes, do not compute them, and just record that they are missing.
            if not self._listeners:
                news = Changes(link=news.link, changes=None)
        if isinstance(news, Changes):
            if news.changes is None:
                self._applied.clear()
            self._examine_all()
            self._remember(news)
            self._announce(news)
        else:
            self._defer(news, keys)
            if self._listeners or self._wake or self.feeds:
                self._announce(self._examine_all())

    def close(self) -> None:
        """Close the log and wake all watchers."""
        self.is_closed = True
        self._wake_those(self._wake, self.next_number)

    @property
    def has_watchers(self) -> bool:
        """Whether anybody is watching, so that new changes must be computed without delay."""
        return bool(self._listeners or self._wake or self.feeds)

    @property
    def is_examined(self) -> bool:
        """Whether all changes are computed, so that the other methods return quickly."""
        return not self._applied

    def examine(self) -> Steps[None]:
        """Compute all changes, and yield before each link, so that other work can be done."""
        while left := len(self._applied):
            yield
            while len(self._applied) >= left:
                self._examine_oldest()

    @property
    def complete_after(self) -> Position:
        """A position such that the log has every later change. Earlier changes may be missing."""
        self._examine_all()
        return self._complete_after

    @property
    def next_number(self) -> int:
        """The sequence number that the next change will have."""
        if self._applied:
            self._examine_all()
        return self._first + len(self._changes)

    def number_after(self, position: Position) -> int:
        """
        Return the sequence number of the first change after *position*.

        That change may not have happened yet. Raises ChangesMissingError if a change after
        *position* may be missing from the log.
        """
        if position < self.complete_after:
            raise ChangesMissingError(
                f"the changes up to link {self.complete_after.link} are not known to this server"
            )
        # Search backwards: most callers want only the newest changes.
        number = self.next_number
        for change in reversed(self._changes):
            if change.position <= position:
                break
            number -= 1
        return number

    def since(self, number: int) -> Iterator[PlacedChange]:
        """
        Yield the changes from sequence number *number* onwards.

        Raises ChangesMissingError if the first of them is no longer kept.
        """
        count = self.next_number - number
        if number < self._first:
            raise ChangesMissingError(
                f"the changes up to link {self.complete_after.link} are no longer kept"
            )
        # Copy first: the consumer may cause more changes.
        yield from reversed([*islice(reversed(self._changes), max(0, count))])

    def applied_after(self, link: int) -> list[Applied] | None:
        """
        Return the applied entries of the replicated log that follow entry number *link*.

        Return None if any of them is no longer kept. An entry is dropped once its changes have been
        computed, or to save memory.
        """
        if link < max(self._examined_link, self._complete_after.link):
            return None
        return [applied for applied, _, _ in self._applied if applied.link > link]

    def wake(self, who: object, action: Wake | None, key: str | None = None) -> None:
        """
        Register *action* to be called after each log entry that changes *key*.

        If *key* is None, *action* is called after every log entry. *who* identifies the watcher.
        Pass None as *action* to unregister the watcher. A watcher of one key does not slow down
        changes to other keys.
        """
        if action is not None:
            self._wake.setdefault(key, {})[who] = action
        elif key in self._wake:
            self._wake[key].pop(who, None)
            if not self._wake[key]:
                del self._wake[key]

    def listen(self, who: object, listener: Callable[[Changes], None] | None) -> None:
        """
        Register *listener* to receive all future changes.

        *who* identifies the registration. Pass None as *listener* to cancel it.
        """
        if listener is None:
            self._listeners.pop(who, None)
        else:
            self._listeners[who] = listener

    def _defer(self, applied: Applied, keys: Iterable[str] | None) -> None:
        """
        Queue an applied log entry, so that its changes can be computed later.

        If the queue grows too large, drop its oldest entries.
        """
        commands = applied.commands
        # Limit the number of changes as well as their size, because each change keeps about a
        # kilobyte of the previous state in memory. At this point the number can only be estimated.
        count = max(len(commands), sum(map(len, commands)) // WORDS_PER_CHANGE)
        characters = sum(map(characters_in, commands)) if count <= CHANGES_MAX else 0
        if not applied.is_routine and count <= CHANGES_MAX:
            characters = max(characters, _replaced_by(applied, keys) + applied.page_bytes)
        if applied.found:
            characters += sum(len(v) for _, v in applied.found[:CHANGES_MAX] if type(v) is str)
        self._applied.append((applied, count, characters))
        self._applied_commands += count
        self._applied_characters += characters
        while (
            self._applied_commands > CHANGES_MAX or self._applied_characters > CHARACTERS_MAX
        ) and len(self._applied) > 1:
            forgotten, count, characters = self._applied.popleft()
            self._applied_commands -= count
            self._applied_characters -= characters
            self._leave_gap(forgotten.link)

    def _examine_all(self) -> Changes:
        """Compute the changes of all queued log entries, and return the last entry's changes."""
        newest = Changes(link=0, changes=())
        while self._applied:
            newest = self._examine_oldest()
        self._applied_commands = self._applied_characters = 0
        return newest

    def _examine_oldest(self) -> Changes:
        applied, count, characters = self._applied.popleft()
        self._applied_commands -= count
        self._applied_characters -= characters
        self._remember(changes := Changes(link=applied.link, changes=_changes_in(applied)))
        return changes

    def _remember(self, changes: Changes) -> None:
        self._examined_link = changes.link
        if changes.changes is None:
            self._leave_gap(changes.link)
        else:
            # The log holds only CHANGES_MAX changes, so skip the older ones. Append one change too
            # many on purpose: the log then overflows, and so records which changes are missing.
            skipped = max(0, len(changes.changes) - CHANGES_MAX - 1)
            self._first += skipped
            for place, (key, value) in enumerate(changes.changes[skipped:], skipped):
                self._append(PlacedChange(Position(changes.link, place), key, value))

    def _leave_gap(self, link: int) -> None:
        """Drop all changes, and record that they are missing up to log entry number *link*."""
        # Skip one sequence number, so that even an up-to-date watcher notices the gap.
        self._first += len(self._changes) + 1
        self._changes.clear()
        self._characters, self._complete_after = 0, Position(link, END_OF_LINK)

    def _announce(self, news: Changes) -> None:
        for listener in tuple(self._listeners.values()):
            listener(news)
        if news.changes is None:
            self._wake_those(self._wake, self.next_number - 1)
        else:
            changes = news.changes if len(self._wake) > (None in self._wake) else ()
            keys = {None, *filter(self._wake.__contains__, map(itemgetter(0), changes))}
            self._wake_those(keys, self.next_number - len(news.changes))

    def _wake_those(self, keys: Iterable[str | None], first: int) -> None:
        woken = [wake for key in keys if key in self._wake for wake in self._wake[key].values()]
        for wake in woken:
            wake(first, len(woken))

    def _append(self, change: PlacedChange) -> None:
        self._changes.append(change)
        self._characters += _characters(change)
        while len(self._changes) > CHANGES_MAX or self._characters > CHARACTERS_MAX:
            # Drop the oldest change. The log is then complete only after that change's position.
            oldest = self._changes.popleft()
            self._complete_after = max(self._complete_after, oldest.position)
            self._characters -= _characters(oldest)
            self._first += 1


def with_changes(applied: Applied) -> Applied:
    """
    Return a copy of the log entry *applied* that includes its computed changes.

    If the entry has flushed too many keys to list, return it unchanged. Any thread may call this.
    """
    is_gap = applied.keys is None and _large_ones(_cleared(applied))
    return applied if is_gap else applied._replace(found=_changes_in(applied))


def _changes_in(applied: Applied) -> tuple[Change, ...]:
    if applied.found is not None:
        return applied.found
    machine = applied.machine.at(applied.time)
    found: tuple[Change, ...] = told_by(
        machine, changes_of(applied.commands, applied.before, machine, applied.after)
    )
    return found


def _replaced_by(applied: Applied, keys: Iterable[str] | None) -> int:
    """
    Return the size of the old data that the log entry *applied* may have replaced.

    Count the old values of *keys*. If *keys* is None, count all values in the flushed databases.
    """
    before = applied.before
    if type(before) is not Map or not applied.machine.is_keyed:
        return 0
    if keys is None:
        return sum(sum(map(_size_of_entry, entries.values())) for entries in _cleared(applied))
    return sum(map(_size_of_entry, map(flat(before).get, keys)))


def _cleared(applied: Applied) -> list[Entries]:
    """Return the former contents of the databases that the log entry *applied* has flushed."""
    # The older machines have only one database.
    return [only(applied.before, number) for number in applied.cleared or (0,)]


def _size_of_entry(entry: State) -> int:
    """Estimate the size of *entry*. For a long text, count characters to avoid encoding it."""
    text = entry[0] if type(entry) is tuple and entry else entry
    return len(text) if type(text) is str and len(text) > ROUTINE_CHARACTERS else size_of(entry)


def _large_ones(databases: list[Entries]) -> list[Entries]:
    """Return the non-empty *databases* if together they have over CHANGES_MAX keys; else []."""
    return [*filter(None, databases)] if sum(map(len, databases)) > CHANGES_MAX else []


def _characters(change: PlacedChange) -> int:
    value = change.value
    return len(change.key or "") + (len(value) if isinstance(value, str | tuple) else 8)
