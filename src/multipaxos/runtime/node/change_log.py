"""
Keeps the recent changes of the state for clients that watch keys.

A change's position is the number of its link and its zero-based index within that link. Positions
are the same on all servers, so a watcher can resume on another server.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from operator import itemgetter
from typing import NamedTuple, TypeAlias

from multipaxos.chain.effects import AppliedCommands, Changes
from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.commands.publishing import PUBLISH_COMMANDS
from multipaxos.machines.keyspace.databases import isolate_database, split_qualified_key
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.flat_view import flatten_databases
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.keyspace.quota import SHORT_VALUE_CHARACTERS_MAX, size_of
from multipaxos.machines.keyspace.valkey_index import KEEPERS_KEY
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import EXPIRED, Change, Command, State, changes_of
from multipaxos.machines.texts import as_latin1

CHANGES_MAX = 10_000
"""The maximum number of changes kept."""
CHARACTERS_MAX = 16 * 2**20
"""The approximate limit on the total size of the kept changes, in characters."""
ARGUMENTS_PER_CHANGE = 8
"""A long command is estimated to make one change for every this many arguments."""
_NOT_WRITES = frozenset({EXPIRED, *PUBLISH_COMMANDS})

KeyListener: TypeAlias = Callable[[Changes | AppliedCommands, Collection[str] | None], None]
"""
A callback that is called after each link is applied.

It is also called when the server skips links by copying a peer's state. Its second argument is the
keys that appear in the link's commands, or None if any key may have changed.
"""
WakeCallback: TypeAlias = Callable[[int, int], None]
"""
A callback that wakes a watcher after a link has been applied.

Its first argument is the sequence number of the first change that the link made. Its second
argument is the number of watchers that are woken together.
"""


class ChangePosition(NamedTuple):
    """Where a change occurred: the number of its link, and its index within that link."""

    link: int
    offset: int


@dataclass(frozen=True, slots=True)
class LoggedChange:
    """The change at *position*: *key* now has *value*."""

    position: ChangePosition
    key: str | None
    """The key that changed, or None if the state machine holds one value instead of keys."""
    value: State
    encoded_pushes: dict[tuple[int, bool], bytes] = field(default_factory=dict, compare=False)
    """
    The change as an encoded push message, cached so that all watchers share it.

    It is indexed by the version of Redis' protocol, and by whether the client takes binary values
    in base64.
    """


class ChangesMissingError(Exception):
    """Some requested changes are unavailable. The message names the last link affected."""


def is_watched(changed_key: str | None, key: str | None, prefix: str, database: int = 0) -> bool:
    """
    Return whether a watch on *key* or *prefix* in *database* covers the key *changed_key*.

    *changed_key* is the key's name as it is stored, which includes its database.
    """
    key_database = 0
    if changed_key is not None:
        key_database, changed_key = split_qualified_key(changed_key)
    if key_database != database:
        return False
    if prefix and changed_key is not None:
        return as_latin1(changed_key).startswith(as_latin1(prefix))
    return key in (None, changed_key)


class ChangeLog:
    """
    Keeps recent changes, and wakes watchers when new ones arrive.

    Computing a link's changes costs as much as applying the link, so it is deferred until the
    changes are requested.

    Each change has a sequence number as well as a position in the chain. Sequence numbers count
    from this server's start, so they differ between servers.
    """

    def __init__(
        self, instance: int, free_memory: Callable[[State], None] = lambda _: None
    ) -> None:
        """
        Create an empty change log that starts at link number *instance*.

        When FLUSHDB or FLUSHALL drops a large database, *free_memory* is called to release its
        memory.
        """
        self._free_memory = free_memory
        self._complete_after = ChangePosition(instance - 1, END_OF_LINK)
        """The log has every change after this position. Earlier changes may be missing."""
        self._pending: deque[tuple[AppliedCommands, int, int]] = deque()
        """
        The applied links whose changes have not been computed yet.

        Each comes with two estimates: the number of its changes, and their size in characters.
        """
        self._pending_changes = self._pending_characters = 0
        self._changes: deque[LoggedChange] = deque()
        """The computed changes, oldest first."""
        self._first_number = 0
        """The sequence number of the oldest change in *_changes*."""
        self._characters = 0
        self._wake_callbacks: dict[str | None, dict[object, WakeCallback]] = {}
        """
        The watchers' wake-up callbacks, grouped by the watched key.

        Watchers that are not limited to a single key are listed under None.
        """
        self._listeners: dict[object, Callable[[Changes], None]] = {}
        """The callbacks that receive the changes of each link as soon as it is applied."""
        self.key_listeners: tuple[KeyListener, ...] = ()
        """The callbacks that need to know which keys a link touches, but not their values."""
        self.open_watches: set[object] = set()
        """
        The open watches that need every change, including those that lag behind at the moment.
        """
        self.is_closed = False
        self.last_write_link = instance - 1
        """The newest link in which a client other than a keeper may have written a key."""

    def record(self, event: Changes | AppliedCommands) -> None:
        """
        Record that a link was applied.

        *event* may instead report that the server has skipped links by installing a peer's
        snapshot. In that case, record that their changes are missing.
        """
        if _may_have_written(event):
            self.last_write_link = event.link
        keys = event.keys
        if keys is None and isinstance(event, AppliedCommands) and not event.flushed_databases:
            keys = event.machine.keys_of_all(event.commands)
        for listener in self.key_listeners:
            listener(event, keys)
        if keys is None and isinstance(event, AppliedCommands):
            large_databases = _databases_if_large(_flushed_databases(event))
            for entries in large_databases:
                self._free_memory(entries)
            # A large flush deletes more keys than the change log can hold. Unless a listener needs
            # these changes, do not compute them, and just record that they are missing.
            if large_databases and not self._listeners:
                event = Changes(link=event.link, changes=None)
        if isinstance(event, Changes):
            if event.changes is None:
                self._pending.clear()
            self._compute_all()
            self._store(event)
            self._notify(event)
        else:
            self._defer(event, keys)
            # A deferred link holds all that it has deleted, until a later link displaces it.
            holds_much = self._pending_characters > CHARACTERS_MAX
            if holds_much or self._listeners or self._wake_callbacks or self.open_watches:
                self._notify(self._compute_all())

    def close(self) -> None:
        """Close the log and wake all watchers."""
        self.is_closed = True
        self._wake_watchers(self._wake_callbacks, self.next_number)

    @property
    def has_watchers(self) -> bool:
        """Whether anybody is watching, so that new changes must be computed without delay."""
        return bool(self._listeners or self._wake_callbacks or self.open_watches)

    @property
    def is_computed(self) -> bool:
        """Whether all changes are computed, so that the other methods return quickly."""
        return not self._pending

    def compute_in_steps(self) -> Steps[None]:
        """Compute all changes, and yield before each link, so that other work can be done."""
        while pending_count := len(self._pending):
            yield
            while len(self._pending) >= pending_count:
                self._compute_oldest()

    @property
    def complete_after(self) -> ChangePosition:
        """A position such that the log has every later change. Earlier changes may be missing."""
        self._compute_all()
        return self._complete_after

    @property
    def next_number(self) -> int:
        """The sequence number that the next change will have."""
        if self._pending:
            self._compute_all()
        return self._first_number + len(self._changes)

    def number_after(self, position: ChangePosition) -> int:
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

    def changes_since(self, number: int) -> Iterator[LoggedChange]:
        """
        Yield the changes from sequence number *number* onwards.

        Raises ChangesMissingError if the first of them is no longer kept.
        """
        count = self.next_number - number
        if number < self._first_number:
            raise ChangesMissingError(
                f"the changes up to link {self.complete_after.link} are no longer kept"
            )
        # Copy first: the consumer may cause more changes.
        yield from reversed([*islice(reversed(self._changes), max(0, count))])

    def set_wake_callback(
        self, owner: object, action: WakeCallback | None, key: str | None = None
    ) -> None:
        """
        Register *action* to be called after each link that changes *key*.

        If *key* is None, *action* is called after every link. *owner* identifies the watcher. Pass
        None as *action* to unregister the watcher. A watcher of one key does not slow down changes
        to other keys.
        """
        if action is not None:
            self._wake_callbacks.setdefault(key, {})[owner] = action
        elif key in self._wake_callbacks:
            self._wake_callbacks[key].pop(owner, None)
            if not self._wake_callbacks[key]:
                del self._wake_callbacks[key]

    def set_listener(self, owner: object, listener: Callable[[Changes], None] | None) -> None:
        """
        Register *listener* to receive all future changes.

        *owner* identifies the registration. Pass None as *listener* to cancel it.
        """
        if listener is None:
            self._listeners.pop(owner, None)
        else:
            self._listeners[owner] = listener

    def remove_key_listener(self, listener: KeyListener) -> None:
        """Remove *listener* from :attr:`key_listeners`, if it is there."""
        self.key_listeners = tuple(other for other in self.key_listeners if other != listener)

    def _defer(self, applied: AppliedCommands, keys: Iterable[str] | None) -> None:
        """
        Queue an applied link, so that its changes can be computed later.

        If the queue grows too large, drop its oldest links.
        """
        commands = applied.commands
        # Limit the number of changes as well as their size, because each change keeps about a
        # kilobyte of the previous state in memory. At this point the number can only be estimated.
        count = max(len(commands), sum(map(len, commands)) // ARGUMENTS_PER_CHANGE)
        characters = sum(map(count_characters, commands)) if count <= CHANGES_MAX else 0
        if not applied.has_only_small_overwrites and count <= CHANGES_MAX:
            replaced_size = _overwritten_size(applied, keys) + applied.replaced_page_bytes
            characters = max(characters, replaced_size)
        if applied.precomputed_changes:
            characters += sum(
                len(value)
                for _, value in applied.precomputed_changes[:CHANGES_MAX]
                if type(value) is str
            )
        self._pending.append((applied, count, characters))
        self._pending_changes += count
        self._pending_characters += characters
        while (
            self._pending_changes > CHANGES_MAX or self._pending_characters > CHARACTERS_MAX
        ) and len(self._pending) > 1:
            dropped, count, characters = self._pending.popleft()
            self._pending_changes -= count
            self._pending_characters -= characters
            self._record_gap(dropped.link)

    def _compute_all(self) -> Changes:
        """Compute the changes of all queued links, and return the last link's changes."""
        newest = Changes(link=0, changes=())
        while self._pending:
            newest = self._compute_oldest()
        self._pending_changes = self._pending_characters = 0
        return newest

    def _compute_oldest(self) -> Changes:
        applied, count, characters = self._pending.popleft()
        self._pending_changes -= count
        self._pending_characters -= characters
        changes = Changes(link=applied.link, changes=_compute_changes(applied))
        self._store(changes)
        return changes

    def _store(self, changes: Changes) -> None:
        if changes.changes is None:
            self._record_gap(changes.link)
        else:
            # The log holds only CHANGES_MAX changes, so skip the older ones. Append one change too
            # many on purpose: the log then overflows, and so records which changes are missing.
            skipped = max(0, len(changes.changes) - CHANGES_MAX - 1)
            self._first_number += skipped
            for offset, (key, value) in enumerate(changes.changes[skipped:], skipped):
                self._append(LoggedChange(ChangePosition(changes.link, offset), key, value))

    def _record_gap(self, link: int) -> None:
        """Drop all changes, and record that they are missing up to link number *link*."""
        # Skip one sequence number, so that even an up-to-date watcher notices the gap.
        self._first_number += len(self._changes) + 1
        self._changes.clear()
        self._characters = 0
        self._complete_after = ChangePosition(link, END_OF_LINK)

    def _notify(self, event: Changes) -> None:
        for listener in tuple(self._listeners.values()):
            listener(event)
        if event.changes is None:
            self._wake_watchers(self._wake_callbacks, self.next_number - 1)
        else:
            # Scan the changes only if some watcher is registered under a specific key.
            has_key_watchers = len(self._wake_callbacks) > (None in self._wake_callbacks)
            changes = event.changes if has_key_watchers else ()
            keys = {None, *filter(self._wake_callbacks.__contains__, map(itemgetter(0), changes))}
            self._wake_watchers(keys, self.next_number - len(event.changes))

    def _wake_watchers(self, keys: Iterable[str | None], first_number: int) -> None:
        callbacks = [
            wake
            for key in keys
            if key in self._wake_callbacks
            for wake in self._wake_callbacks[key].values()
        ]
        for wake in callbacks:
            wake(first_number, len(callbacks))

    def _append(self, change: LoggedChange) -> None:
        self._changes.append(change)
        self._characters += _change_size(change)
        while len(self._changes) > CHANGES_MAX or self._characters > CHARACTERS_MAX:
            # Drop the oldest change. The log is then complete only after that change's position.
            oldest = self._changes.popleft()
            self._complete_after = max(self._complete_after, oldest.position)
            self._characters -= _change_size(oldest)
            self._first_number += 1


def attach_changes(applied: AppliedCommands) -> AppliedCommands:
    """
    Return a copy of the link *applied* that includes its computed changes.

    If the link has flushed too many keys to list, return it unchanged. Any thread may call this.
    """
    if applied.keys is None and _databases_if_large(_flushed_databases(applied)):
        return applied
    return applied._replace(precomputed_changes=_compute_changes(applied))


def _may_have_written(event: Changes | AppliedCommands) -> bool:
    if isinstance(event, Changes):
        return True
    if event.after is not event.before:
        for command in event.commands:  # any() would slow down every write.
            if command[0] not in _NOT_WRITES and not _is_from_keeper(command, event):
                return True
    return False


def _is_from_keeper(command: Command, applied: AppliedCommands) -> bool:
    """Return whether *command* names only keys that keepers write, which they do even when idle."""
    is_alone = len(applied.commands) == 1
    keys = applied.keys if is_alone else applied.machine.keys_of_all([command])
    for key in keys or ():
        if not KEEPERS_KEY.fullmatch(split_qualified_key(key)[1]):
            return False
    return bool(keys)


def _compute_changes(applied: AppliedCommands) -> tuple[Change, ...]:
    if applied.precomputed_changes is not None:
        return applied.precomputed_changes
    machine = applied.machine.at(applied.time)  # The state machine, with its clock at that time.
    return changes_of(applied.commands, applied.before, machine, applied.after)


def _overwritten_size(applied: AppliedCommands, keys: Iterable[str] | None) -> int:
    """
    Return the size of the old data that the link *applied* may have replaced.

    Count the old values of *keys*. If *keys* is None, count all values in the flushed databases.
    """
    before = applied.before
    if type(before) is not Map or not applied.machine.is_keyed:
        return 0
    if keys is None:
        databases = _flushed_databases(applied)
        return sum(sum(map(_size_of_entry, entries.values())) for entries in databases)
    return sum(map(_size_of_entry, map(flatten_databases(before).get, keys)))


def _flushed_databases(applied: AppliedCommands) -> list[Entries]:
    """Return the former contents of the databases that the link *applied* has flushed."""
    # Older versions of the state machine have only database 0.
    numbers = applied.flushed_databases or (0,)
    return [isolate_database(applied.before, number) for number in numbers]


def _size_of_entry(entry: State) -> int:
    """Estimate the size of *entry*. For a long string, count characters to avoid encoding it."""
    value = entry
    if type(entry) is tuple and entry:
        value = entry[0]  # The rest is metadata, such as the expiry time.
    if type(value) is str and len(value) > SHORT_VALUE_CHARACTERS_MAX:
        return len(value)
    return size_of(entry)


def _databases_if_large(databases: list[Entries]) -> list[Entries]:
    """Return the non-empty *databases* if together they have over CHANGES_MAX keys; else []."""
    if sum(map(len, databases)) > CHANGES_MAX:
        return [*filter(None, databases)]
    return []


def _change_size(change: LoggedChange) -> int:
    value = change.value
    value_size = len(value) if isinstance(value, str | tuple) else 8
    return len(change.key or "") + value_size
