"""
The base class of the built-in state machines, which run Redis commands.

There are two built-in machines. The *dictionary* stores values by key. The *register* does the
same, and also has one value that clients can access without naming a key. Commands run in a
*keyspace*, which is a working copy of the state.

Before a server puts a client's command into the replicated log, it may append two words (arguments)
that no client can send: the server's limit on the size of values, and then the *tag* that names the
command's database. See :mod:`multipaxos.machines.keyspace.additions`.
"""

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from itertools import groupby, repeat
from operator import itemgetter
from typing import ClassVar, Self

from immutables import Map
from typing_extensions import override

from multipaxos.machines.commands import (
    hashes,
    lists,
    sets,
    sorted_sets,
    stream_groups,
    streams,
    table,
)
from multipaxos.machines.declaring.declarations import Commands
from multipaxos.machines.declaring.syntax import (
    KEY_AND_VALUE,
    KEY_CHARACTERS_MAX,
    NO_TIME_OF_DAY,
    NOW,
    integer,
)
from multipaxos.machines.internal_errors import contain, contain_in_link
from multipaxos.machines.keyspace.additions import Additions, with_additions, without_limit
from multipaxos.machines.keyspace.codings import ESCAPED, TODAY, Coding
from multipaxos.machines.keyspace.databases import (
    DATABASES,
    FLUSHALL,
    TAG,
    TAGS,
    databases_in,
    entries_of,
    key_counts,
    others_in,
    runs_of,
    split_name,
    stored_name,
    untagged,
)
from multipaxos.machines.keyspace.entries import Entries, by_key, due, text_at
from multipaxos.machines.keyspace.flat import flat
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import HIDDEN
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.keyspace.work import BRIEF_WORK, NOT_BRIEF, TOO_COSTLY, TooCostlyError
from multipaxos.machines.state_machine import (
    Change,
    Command,
    CommandForm,
    End,
    FailedError,
    Failure,
    Result,
    State,
    StateMachine,
)
from multipaxos.machines.texts.sizes import LIMIT
from multipaxos.machines.version_gates import Since
from multipaxos.machines.versions import earlier
from multipaxos.machines.versions.conversions import converted

COMMANDS: Commands = table.COMMANDS
"""The commands of the newest version of the built-in state machines, by name."""

WALKING = frozenset(name for name, declared in COMMANDS.items() if declared.walks)
"""The names of the commands that visit all keys, such as KEYS and SCAN."""
READING_MORE = frozenset(name for name, declared in COMMANDS.items() if declared.also_reads)
"""The names of the commands that may read more keys than they name, such as SORT."""
HEAVY = frozenset(name for name, declared in COMMANDS.items() if not declared.is_light)
"""The names of the commands whose work may grow with the size of the state."""
CLEARING = frozenset(name for name, declared in COMMANDS.items() if declared.clears)
"""The names of the commands that change keys without naming them, such as FLUSHDB."""
ANNOUNCING = frozenset(name for name, declared in COMMANDS.items() if declared.announces)
"""
The names of the commands that send clients a notification besides reporting changed values.

For example, UNLOCK notifies the lock's next holder.
"""
TAKING = frozenset(name for name, declared in COMMANDS.items() if declared.returns_old)
"""The names of the commands that return a value that they remove or replace, such as LPOP."""
DRAWN = frozenset(name for name, declared in COMMANDS.items() if declared.syntax.draws)
"""The names of the commands that need a random number, which must be the same on all servers."""
IN_SERIES = frozenset(name for name, declared in COMMANDS.items() if declared.series)
"""
The names of the commands that can run as a *series*: consecutive ones on one key change it once.
"""
_ON_TREES = frozenset(
    name
    for module in (hashes, lists, sets, sorted_sets, streams, stream_groups)
    for name, declared in module.COMMANDS.items()
    if declared.is_light
)
"""
The names of the cheap commands on collections (hashes, lists, sets, sorted sets and streams).

Each collection is stored as a B+ tree, and these commands access the state only through those
trees. So consecutive commands can share a loaded tree, which is written back once after the last.
"""
_QUICKER_TOGETHER = _ON_TREES | IN_SERIES
OPEN_TREES_COMMANDS_MIN = 3
"""
The minimum length of a series of commands on collections for which write-back is deferred.

In such a series, each collection's B+ tree stays loaded ("open"). It is written back to the state
once at the end, and not after each command.
"""
_last, _name_and_key = itemgetter(-1), itemgetter(slice(2))


def declared_in(machine: StateMachine) -> Commands:
    """
    Return the declarations of those built-in commands that *machine* has.

    If a user's machine defines its own command under a built-in name, that name is left out.
    """
    return {name: one for name, one in COMMANDS.items() if machine.forms.get(name) is one.form}


class KeyedMachine(StateMachine):
    """A state machine that stores values by key, and runs the Redis commands in ``commands``."""

    is_keyed = True
    keeps_time = True
    commands: ClassVar[Commands] = COMMANDS
    """The commands of this version, by name."""
    coding: ClassVar[Coding] = TODAY
    """How this version represents bytes as text, and the limits that it applies."""
    is_ours: ClassVar[bool]
    """Whether this class is one of the built-in machines, and not a user's subclass of one."""
    _takes_limit: ClassVar[bool]
    """Whether a command may end with a word that gives the limit on the size of values."""

    time = 0
    """
    The time at which this instance applies commands, in microseconds.

    It comes from the replicated log, so it is the same on all servers.
    """
    is_brief = False
    """Whether this instance only reads, and gives up with NOT_BRIEF on a read that takes long."""

    @override
    def __init_subclass__(cls) -> None:
        """Give a new subclass the commands and the text conversions (``coding``) of its version."""
        super().__init_subclass__()
        cls.is_ours = cls.__module__.startswith(__package__)
        cls._takes_limit = cls.is_ours and cls.version >= Since.VALUE_LIMITS
        if cls.is_ours:
            cls.commands, cls.coding = earlier.VERSIONS[cls.version - 1]
            cls.forms = cls.forms_of(cls.commands)
        elif any(
            cls.commands is one.commands for one in earlier.VERSIONS[Since.FINGERPRINTS - 1 :]
        ):
            # A user's subclass keeps the behaviour of our third release. The subclass has its own
            # version number, which does not rise when we change a command. So the servers would
            # have no way to switch to the new behaviour together.
            ours = cls.commands
            inherited = {name for name in ours if cls.forms.get(name) is ours[name].form}
            # Our third release had no collections, so remove the commands on collections.
            unknown = inherited - earlier.FIFTH.keys()
            cls.forms = {name: form for name, form in cls.forms.items() if name not in unknown}
            new = {name: one for name, one in ours.items() if name in inherited - unknown}
            cls.commands, cls.coding = new | earlier.OF_SUBCLASSES, ESCAPED

    @classmethod
    def succeed(cls, known: "type[StateMachine]") -> None:
        """
        Create the classes for the machine's versions that have no hand-written class.

        These are the versions after that of *known* and before that of *cls*, the newest. The
        attribute ``earlier`` of each class is set to the class of the previous version.
        """
        for version in range(known.version + 1, cls.version):
            fields = {"version": version, "earlier": known, "__module__": cls.__module__}
            known = type(f"{cls.__name__}{version}", (cls,), fields)
        cls.earlier = known

    @property
    def own_keyed(self) -> Self | None:
        """The machine itself if it is built in; None for a user's subclass of one."""
        return self if self.is_ours else None

    # -- what the register overrides ---------------------------------------------------------------

    @staticmethod
    def forms_of(commands: Commands) -> dict[str, CommandForm]:
        """Return the syntax of *commands*."""
        return {name: declared.form for name, declared in commands.items()}

    def state_of(self, entries: Entries) -> State:
        """Return the state that has these *entries*."""
        return entries

    def with_key(self, command: Command) -> Command:
        """
        Return *command* with its key filled in, if the client has omitted the key.

        Only the Register subclass lets a client omit the key, so here there is nothing to do.
        """
        return command

    # -- the words that a server appends: the limit on values, then the database's tag -------------

    def _untagged(self, command: Command) -> tuple[Command, int]:
        return untagged(command) if self.coding.has_databases else (command, 0)

    def _as_declared(self, command: Command) -> tuple[Command, int | None]:
        """
        Return *command* in its documented syntax, and its limit on the size of values (or None).

        A server may have appended that limit and a database marker to the command. Both are
        removed. If the client has omitted the key, as the Register subclass allows, it is added.
        """
        limit = None
        if self._takes_limit and command[-1].startswith((LIMIT, TAG)):
            command, limit = without_limit(self._untagged(command)[0])
        return self.with_key(command), limit

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        """
        Return the keys that *command* names, each once.

        A key outside database 0 is returned with a prefix (a "tag") that identifies its database.
        """
        command, database = self._untagged(command)
        command, _ = self._as_declared(command)
        keys, declared = super().keys(command), self.commands.get(command[0])
        if declared is not None and declared.crosses:
            try:
                numbers = (one for one in declared.syntax.parse(command) if type(one) is int)
                target = stored_name(next(numbers, database), keys[-1])
                return tuple(dict.fromkeys((stored_name(database, keys[0]), target)))
            except FailedError:
                pass
            except Exception as error:  # noqa: BLE001 - the command fails in the same way
                contain_in_link(error)
        return tuple(map(TAGS[database].__add__, keys)) if database else keys

    def erases_valkey(self, before: SizedState, commands: Iterable[Command]) -> bool:
        """Tell whether *commands* would flush a stored Valkey, as versions before 10 do."""
        if self.coding.spares_valkeys or not self.is_built_in:
            return False
        cleared = {database for command in commands for database in self.cleared_by(command)}
        return before.has_valkey(cleared, self.time)

    def cleared_by(self, command: Command) -> Sequence[int]:
        """Return the databases whose keys *command* changes without naming them."""
        declared = self.commands.get(command[0])
        if declared is None or not declared.clears:
            return ()
        return DATABASES if command[0] == FLUSHALL else (self._untagged(command)[1],)

    # -- before a command is proposed --------------------------------------------------------------

    @override
    def refusal(self, command: Command) -> str | None:
        """Return the error text if *command* or its options are malformed, or else None."""
        command, _ = self._as_declared(command)
        declared = self.commands.get(command[0])
        if declared is None:
            return super().refusal(command)
        try:
            declared.syntax.parse(command)
        except FailedError as error:
            return str(error)
        except Exception as error:  # noqa: BLE001 - it is contained
            return contain_in_link(error).text
        return None

    @override
    def dated(self, command: Command, wall_milliseconds: int) -> Command:
        """
        Return *command* with the time of day added, if it needs that, as EXPIREAT does.

        If the command already carries a time of day, that time is replaced.
        """
        declared = self.commands.get(command[0])
        if declared is None:
            return command
        if self._untagged(command)[1] or (
            declared.builds and without_limit(command)[1] is not None
        ):
            return (*self.dated(command[:-1], wall_milliseconds), command[-1])
        syntax, now = declared.syntax, str(wall_milliseconds)
        if syntax.supplied == "now" and declared.form.fits(len(command) - 1):
            return (*command[: 1 + len(syntax.needed)], now)
        if syntax.is_dated_first:
            rest = command[4:] if command[2:3] == (NOW,) else command[2:]
            return (*command[:2], NOW, now, *rest) if "*" in rest else command
        undated, _ = syntax.undated(command)
        is_absolute = syntax.takes_moment and self.refusal(undated) == NO_TIME_OF_DAY
        return (*undated, NOW, now) if is_absolute else command

    @override
    def bounded(self, command: Command, bytes_max: int) -> Command:
        """
        Return *command* with *bytes_max* added as the limit on the size of values.

        A command that cannot make a value grow is returned unchanged.
        """
        declared = self.commands.get(command[0])
        if declared is None or not declared.builds:
            return command
        if declared.syntax.supplied != "bytes_max":
            is_usual = bytes_max == self.coding.size_max or not self._takes_limit
            return (
                command
                if is_usual
                else with_additions(without_limit(command)[0], Additions(bytes_max=bytes_max))
            )
        words = 1 + len(declared.syntax.needed)
        is_over = len(command) == words + 1 and (integer(command[-1]) or 0) > bytes_max
        return (*command[:words], str(bytes_max)) if is_over or len(command) == words else command

    @override
    def can_wait(self, state: State, command: Command) -> bool:
        """
        Tell whether *command* may be delayed briefly, because it asks for a lock that is held.

        The delay does no harm, since the client has to wait for the lock in any case.
        """
        declared = self.commands.get(command[0])
        if declared is None or declared.waits is None or not self.is_built_in:
            return False
        command, database = self._untagged(command)
        entries = entries_of(state, database)
        try:
            return declared.form.fits(len(command) - 1) and declared.waits(entries, command)
        except Exception as error:  # noqa: BLE001 - it is contained
            contain(error)
            return False

    # -- applying ----------------------------------------------------------------------------------

    @override
    def at(self, time: int) -> Self:
        """Return a copy of the machine that applies commands at *time*."""
        there = copy(self)
        there.time = time
        return there

    def keyspace_of(self, state: State, sized: SizedState | None = None) -> Keyspace:
        """
        Return a working copy of *state*, which commands can change.

        If the size of *state* is already known, the caller passes it in *sized*.
        """
        return Keyspace(state, self.time, self.coding, sized)

    def state_after(self, state: State, keys: Keyspace) -> State:
        """Return the state after commands have run in *keys*, a working copy of *state*."""
        entries = keys.finish()
        return state if entries is None else self.state_of(entries)

    def result_in(self, keys: Keyspace, command: Command) -> Result:
        """
        Run *command* in *keys*, a working copy of the state, and return the command's result.

        Every command passes through here, whether it comes alone, in a pipeline or from a script.
        """
        declared = self.commands.get(command[0])
        keys.command, keys.charged = command, 0
        try:
            if (
                declared is None
                or len(command) != (words := declared.plain_words)
                or len(command[1]) > KEY_CHARACTERS_MAX
            ):
                if declared is not None and declared.is_as_declared(command):
                    return declared.run(keys, command)
                return self._parse_and_run(keys, command)
            # Most commands have just a key, or a key and a value, and so need no parsing. The two
            # calls are written out, because unpacking the arguments with * takes twice as long.
            function: Callable[..., Result] = declared.function
            if words == KEY_AND_VALUE:
                return function(keys, command[1], command[2])
            return function(keys, command[1])
        except FailedError as error:
            return Failure(str(error))

    def results_in(self, keys: Keyspace, commands: Iterable[Command]) -> list[Result]:
        """Run *commands* in *keys*, a working copy of the state, and return their results."""
        commands = tuple(commands)
        has_tags = any(map(str.startswith, map(_last, commands), repeat(TAG)))
        if not (has_tags and self.coding.has_databases):
            return self._results_in_selected(keys, commands)
        results = []
        for database, some in runs_of(commands):
            keys.select(database)
            results += self._results_in_selected(keys, some)
        keys.select(0)
        return results

    def _results_in_selected(self, keys: Keyspace, commands: Sequence[Command]) -> list[Result]:
        if len(commands) < OPEN_TREES_COMMANDS_MIN or _QUICKER_TOGETHER.isdisjoint(
            map(itemgetter(0), commands)
        ):
            return [self.result_in(keys, command) for command in commands]
        results = []
        for are_on_trees, (*some,) in groupby(commands, lambda command: command[0] in _ON_TREES):
            if not are_on_trees:
                results += self._results_off_trees(keys, some)
                continue
            together = len(some) >= OPEN_TREES_COMMANDS_MIN and self._run_on_open_trees(keys, some)
            results += together or [self.result_in(keys, command) for command in some]
        return results

    def _results_off_trees(self, keys: Keyspace, commands: Sequence[Command]) -> list[Result]:
        """Run *commands*, none of which is a cheap command on a collection."""
        if IN_SERIES.isdisjoint(map(itemgetter(0), commands)):
            return [self.result_in(keys, command) for command in commands]
        results: list[Result] = []
        for _, (*some,) in groupby(commands, _name_and_key):
            found = len(some) > 1 and self._run_series(keys, some)
            results += found or [self.result_in(keys, command) for command in some]
        return results

    def _run_on_open_trees(
        self, keys: Keyspace, commands: Iterable[Command]
    ) -> list[Result] | None:
        """
        Run *commands*, and write each collection back to the state only once, at the end.

        Until then, each collection's B+ tree stays loaded ("open"), and the changes of a single
        command cannot be undone. So if any command fails, undo all the commands and return None.
        The caller then runs them one by one.
        """
        take_back, results = keys.checkpoint(), list[Result]()
        keys.open_trees = {}
        try:
            for _, (*some,) in groupby(commands, _name_and_key):
                if len(some) > 1 and (found := self._run_series(keys, some)):
                    results += found
                    continue
                for command in some:
                    results.append(result := self.result_in(keys, command))
                    if type(result) is Failure:
                        take_back()
                        return None
            for tree in keys.open_trees.values():
                tree.store()
        except Exception as error:  # noqa: BLE001 - it is contained
            # Undo everything, so that the caller retries the commands one by one. The retry matters
            # if the commands are a script's writes. They have already succeeded one by one on the
            # server that ran the script, so they must succeed on this server too.
            contain_in_link(error)
            take_back()
            return None
        keys.open_trees = None
        return results

    def _run_series(self, keys: Keyspace, commands: Sequence[Command]) -> Sequence[Result] | None:
        """
        Run *commands*, which have the same name and key, as one change of that key.

        Return None if they must run one by one, as when any of them would fail.
        """
        declared = self.commands.get(commands[0][0])
        if not (declared and declared.series and self.coding.runs_series) or keys.repeats_script:
            return None
        limit = None
        if not all(map(declared.is_as_declared, commands)):
            commands, limits = zip(*map(without_limit, commands), strict=True)
            if len({*limits}) > 1:
                return None
            limit = limits[0]
        keys.size_max = limit or self.coding.size_max
        try:
            series = [declared.syntax.parse(command)[1:] for command in commands]
            return declared.series(keys, commands[0][1], series)
        except FailedError:
            return None
        finally:
            keys.size_max = self.coding.size_max

    def continues(self, earlier: Command, later: Command) -> bool:
        """Tell whether two consecutive commands may belong to a series, which runs as one."""
        return later[0] in IN_SERIES and later[:2] == earlier[:2] and self.coding.runs_series

    def _parse_and_run(self, keys: Keyspace, command: Command) -> Result:
        command, database = self._untagged(command)
        if database:
            keys.select(database)
            result = self.result_in(keys, command)
            keys.select(0)
            return result
        command, limit = self._as_declared(command)
        declared = self.commands.get(command[0])
        if declared is None:
            raise FailedError(f"ERR unknown command '{command[0]}'")
        return declared.run(keys, command, limit)

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        """Apply *command*."""
        keys = self.keyspace_of(state)
        if self.is_brief:
            keys.work_max = BRIEF_WORK
        try:
            result = self.result_in(keys, command)
            return self.state_after(state, keys), result
        except TooCostlyError:
            return state, NOT_BRIEF if self.is_brief else TOO_COSTLY
        except Exception as error:
            if not self.is_ours:
                raise  # The wrapper in guard.py handles the errors of a user's machine.
            return state, contain(error)

    @override
    def apply_all(
        self, state: State, commands: Iterable[Command]
    ) -> tuple[State, tuple[Result, ...]]:
        """
        Apply all *commands* to a single working copy of *state*.

        If a subclass overrides :meth:`apply`, call that method for each command instead.
        """
        if type(self).apply is not KeyedMachine.apply:
            return super().apply_all(state, commands)
        keys, commands = self.keyspace_of(state), tuple(commands)
        if self.is_brief:
            keys.work_max = BRIEF_WORK
        try:
            results = self.results_in(keys, commands)
            return self.state_after(state, keys), tuple(results)
        except TooCostlyError:
            pass  # Each command has limits of its own.
        except Exception as error:  # noqa: BLE001 - it is contained
            failure = contain(error)
            if len(commands) == 1:
                return state, (failure,)
        # Run them one by one, so that only the command that is at fault fails.
        return super().apply_all(state, commands)

    @override
    def upgraded(self, state: State) -> State:
        """Convert *state* from the previous version of the machine to this one."""
        return self._converted(self.version - 1, state) if self.is_ours else state

    @override
    def upgraded_from(self, version: int, state: State) -> State:
        """
        Convert *state* from an older *version* of the machine to this one.

        A built-in machine converts in one pass, which is quicker than one version at a time.
        """
        convert = self._converted if self.is_ours else super().upgraded_from
        return convert(version, state)

    def _converted(self, version: int, state: State) -> State:
        entries = by_key(state)
        after = converted(entries, old=version, new=self.version)
        return state if after is entries else self.state_of(after)

    # -- what has changed --------------------------------------------------------------------------

    @override
    def keys_of_all(self, commands: Iterable[Command]) -> tuple[str, ...] | None:
        """
        Return the keys that *commands* name, each once.

        Return None if a command may change keys that it does not name, as FLUSHDB does.
        """
        keys: dict[str, None] = {}
        find, tags = self.commands.get, TAGS[1:] if self.coding.has_databases else ()
        for command in commands:
            declared = find(command[0])
            if declared is not None and len(command) == declared.plain_words:
                keys[command[1]] = None
            elif declared is not None and declared.has_one_key and command[-1] in tags:
                keys[command[-1] + command[1]] = None
            elif declared is not None and declared.has_one_key and declared.is_as_declared(command):
                keys[command[1]] = None
            elif declared is not None and declared.clears:
                return None
            else:
                keys.update(dict.fromkeys(self.keys(command)))
        return tuple(keys)

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """
        Return (key, new value) for each key that *command* changed.

        These pairs are sent to the clients that have subscribed to changes. Any extra notifications
        from :meth:`announcements` are appended to them.
        """
        found = self.differences(before, after, command)
        return found + self.announcements(before, after, command) if found else found

    def differences(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """Return the keys of *command* whose values have changed, each with its new value."""
        keys = self.keys(command) or [
            stored_name(database, key)
            for database in self.cleared_by(command)
            for key in sorted(entries_of(before, database))
        ]
        before, after = flat(by_key(before)), flat(by_key(after))
        found, heads = [], self.coding.heads
        for key in keys:
            old, new = text_at(0, before.get(key)), text_at(0, after.get(key))
            # Only string values are reported to clients that subscribe to changes. So treat a key
            # that holds a collection as missing.
            old = None if old and old.startswith(heads) else old
            new = None if new and new.startswith(heads) else new
            if old != new:
                found.append((key, new))
        return tuple(found)

    def announcements(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        """
        Return the notifications that *command* sends to clients, apart from changes of values.

        For example, releasing a lock notifies its next holder.
        """
        declared = self.commands.get(command[0])
        if declared is None or declared.announces is None or self.refusal(command) is not None:
            return ()
        database, (command, _) = self._untagged(command)[1], self._as_declared(command)
        before, after = entries_of(before, database), entries_of(after, database)
        try:
            told = declared.announces(before, after, command, self.coding)
        except Exception as error:  # noqa: BLE001 - it is contained
            contain(error)
            # Only the extra notifications are lost. The command stays applied, and the values that
            # it changed are still reported to clients.
            return ()
        return tuple([(stored_name(database, key or ""), value) for key, value in told])

    @override
    def ends(self, state: State, keys: Iterable[str] | None = None) -> Sequence[End]:
        """
        Return (expiry time, key) for each key in *keys* that has an expiry.

        If *keys* is None, look at all keys of *state*.
        """
        if not isinstance(state, Map):
            return ()
        if not others_in(state):
            return _ends_in(state, keys)
        named: dict[int, list[str]] = {}
        for database, key in map(split_name, keys or ()):
            named.setdefault(database, []).append(key)
        return [
            (TAGS[database] + end if isinstance(end, str) else end, TAGS[database] + key)
            for database in (databases_in(state) if keys is None else named)
            for end, key in _ends_in(entries_of(state, database), named.get(database))
        ]

    @override
    def summary(self, state: State) -> str | None:
        """Return how many keys there are."""
        count = sum(key_counts(by_key(state)).values())
        return f"{count} {'key' if count == 1 else 'keys'}"


def _ends_in(entries: Entries, keys: Iterable[str] | None) -> list[End]:
    find = entries.get
    return [
        (end, key)
        for key in (entries if keys is None else keys)
        if type(entry := find(key)) is tuple
        and entry[1] != HIDDEN
        and (end := due(find, entry)) is not None
    ]
