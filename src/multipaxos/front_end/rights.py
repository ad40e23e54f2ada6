"""
What a user may do. The rights that a command needs follow from the keys that it names.

A read needs the right to read each key that it names, and a write needs the right to write them.
Each right is a key prefix. So if a command derives further keys by adding a suffix to a named key,
the same right covers them too.

A command that names no key needs the right to all keys. If an argument limits such a command to a
prefix, the right to that prefix is enough.

Prefixes apply only in the databases that the user was given. Channels belong to no database.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import repeat
from operator import itemgetter
from typing import Self

from multipaxos.configuration.users import DEFAULT_USER, User
from multipaxos.machines import pipelines
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.declaring.declarations import Declaration
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.databases import DATABASES, FLUSHALL, TAG, split_name, untagged
from multipaxos.machines.keyspace.revocation import ANCHORS
from multipaxos.machines.state_machine import Command, FailedError, StateMachine
from multipaxos.machines.texts import bytes_of, text_from
from multipaxos.trace import printable

EVERY_KEY = ""
"""
The empty prefix, which matches all keys. The empty string is also the default key of the *register*
state machine (an alternative to the Redis-like one), which uses it when a command names no key.
"""
SHOWN_CHARACTERS_MAX = 128

_PLAIN = frozenset((name, one.plain_words) for name, one in COMMANDS.items() if one.plain_words)
"""
The simplest command forms, as pairs of a name and a word count, such as ``("GET", 2)``. In these
forms, the only key directly follows the command's name.
"""
_PLAIN_READS = frozenset(shape for shape in _PLAIN if COMMANDS[shape[0]].reads)
_name, _first_argument = itemgetter(0), itemgetter(1)
_LITERAL = re.compile(r"(?:\\.|[^*?\[\\])*", re.DOTALL)


def _before_wildcards(pattern: str) -> str:
    literal = _LITERAL.match(pattern)
    return re.sub(r"\\(.)", r"\1", literal[0] if literal else "", flags=re.DOTALL)


LIMITING: Mapping[str, Callable[[str], str]] = {
    "pattern": _before_wildcards,
    "prefix": str,
    "channel": str,
}
"""
The arguments that restrict a command such as KEYS, which names no key, to a key prefix.

The table maps the argument's name, as written in the command's syntax, to the function that
extracts the prefix from the argument's value.
"""


@dataclass(frozen=True, slots=True)
class Rights:
    """
    What one user may do.

    Each method whose name begins with ``refusal`` returns a NOPERM error that names the missing
    right, or None if the user has all the rights that are needed.
    """

    user: str
    read: tuple[str, ...] = ()
    """The prefixes of the keys that the user may read."""
    write: tuple[str, ...] = ()
    """The prefixes of the keys that the user may write."""
    admin: bool = False
    databases: tuple[int, ...] = (0,)

    @classmethod
    def of(cls, name: str, user: User) -> Self:
        """
        Return the rights of *user*.

        The right to write a key includes the right to read it, because many writes reveal a value.
        """
        write = tuple(map(text_from, user.write))
        write += (f"{ANCHORS}{name}/",) if write else ()
        return cls(name, (*write, *map(text_from, user.read)), write, user.admin, user.databases)

    def refusal(self, command: Command, machine: StateMachine) -> str | None:
        """
        Return a NOPERM error if the user may not run *command*, or else None.

        If *command* is a pipeline or a transaction, all its commands and conditions are checked.
        """
        commands = _parts_of(command, machine)
        shapes = {*zip(map(_name, commands), map(len, commands), strict=True)}
        if machine.is_built_in and shapes <= _PLAIN and 0 in self.databases:
            # A shortcut for the usual case: each command has one key, right after its name.
            prefixes = self.read if shapes <= _PLAIN_READS else self.write
            keys = [*map(_first_argument, commands)]
            if all(map(str.startswith, keys, repeat(prefixes))) and TAG not in "".join(keys):
                return None
        return next(filter(None, map(self._refusal_of_one, commands, repeat(machine))), None)

    def narrowed(self, command: Command, machine: StateMachine) -> Command:
        """
        Return *command*, with FLUSHDB in place of FLUSHALL if the user has only one database.

        This lets such a user send FLUSHALL without needing the right to use the other databases.
        """
        if FLUSHALL not in command or len(self.databases) != 1 or not machine.is_built_in:
            return command
        if command[0] in pipelines.NAMES:
            return pipelines.each_in(command, lambda one: self.narrowed(one, machine))
        is_own = command[0] == FLUSHALL and untagged(command)[1] in self.databases
        return ("FLUSHDB", *command[1:]) if is_own else command

    def refusal_of_databases(self, databases: Iterable[int]) -> str | None:
        """Return a NOPERM error unless the user may use all of *databases*."""
        lacking = (one for one in databases if one not in self.databases)
        return next((self._lacks(f"use database {one}") for one in lacking), None)

    def refusal_of_names(self, names: Iterable[str], *, reads: bool) -> str | None:
        """
        Return a NOPERM error unless the user may access all keys in *names*.

        Each name identifies both a database and a key in it. If *reads* is true, the right to read
        is checked; otherwise the right to write.
        """
        for database, key in map(split_name, names):
            if fault := self.refusal_of_databases([database]) or self.refusal_of_keys(
                [key], reads=reads
            ):
                return fault
        return None

    def refusal_of_keys(self, keys: Iterable[str], *, reads: bool) -> str | None:
        """
        Return a NOPERM error unless the user may access all of *keys*, which may also be channels.

        If *reads* is true, the right to read is checked; otherwise the right to write. The right to
        use a database is not checked here.
        """
        for key in keys:
            if not key.startswith(self.read if reads else self.write):
                what = f"the key {_shown(key)}" if key else "all keys"
                return self._lacks(f"{'read' if reads else 'write'} {what}")
        return None

    def refusal_of_prefix(self, prefix: str, *, reads: bool) -> str | None:
        """Check a read or a write of all keys that begin with *prefix*."""
        if prefix.startswith(self.read if reads else self.write):
            return None
        which = f" that begin with {_shown(prefix)}" if prefix else ""
        return self._lacks(f"{'read' if reads else 'write'} all keys{which}")

    def refusal_to_administer(self) -> str | None:
        """Check that the user is an administrator."""
        return None if self.admin else self._lacks("administer")

    def refusal_of_any(self, other: "Rights") -> str | None:
        """Check that the user has every right that *other* has."""
        faults = [self.refusal_to_administer()] if other.admin else []
        faults += [self.refusal_of_prefix(prefix, reads=False) for prefix in other.write]
        faults += [self.refusal_of_prefix(prefix, reads=True) for prefix in other.read]
        faults += [self.refusal_of_databases(other.databases)] if other.read else []
        return next(filter(None, faults), None)

    def _refusal_of_one(self, command: Command, machine: StateMachine) -> str | None:
        if command == pipelines.LEFT_OUT and command[0] not in machine.forms:
            return None
        if command[0] == MULTIPAXOS:
            return self.refusal_to_administer()
        declared = COMMANDS.get(command[0]) if machine.is_built_in else None
        keys, reads = machine.keys(command), machine.is_read(command)
        if keys and not (declared and declared.walks):
            prefixes = declared.prefixes_read_by(command) if declared else ()
            faults = (self.refusal_of_prefix(prefix, reads=True) for prefix in prefixes)
            return self.refusal_of_names(keys, reads=reads) or next(filter(None, faults), None)
        command, database = untagged(command)
        used = DATABASES if declared and command[0] == FLUSHALL else [database]
        prefix = _prefix_of(command, declared) if declared and not keys else EVERY_KEY
        return self.refusal_of_prefix(prefix, reads=reads) or self.refusal_of_databases(
            () if declared and declared.publishes else used
        )

    def _lacks(self, right: str) -> str:
        return f"NOPERM user {self.user} lacks the right to {right}"


NO_RIGHTS = Rights("")
"""The rights of a client that has not logged in."""
ALL_RIGHTS = Rights(
    DEFAULT_USER, read=(EVERY_KEY,), write=(EVERY_KEY,), admin=True, databases=tuple(DATABASES)
)
"""
The rights of a client that gives the password in ``client_password_file``. If the server has no
password, all clients have these rights.
"""
LOGIN = Rights("any user")
"""The rights needed for a command that any user may send after logging in."""
READING_ALL = Rights("a reader of all keys", read=(EVERY_KEY,))
"""The rights needed for a command that may reveal any key."""
ADMIN = Rights("an administrator", admin=True)
"""The rights needed for a command that only an administrator may send."""


def _parts_of(command: Command, machine: StateMachine) -> tuple[Command, ...]:
    """
    Return the commands that the user needs the rights for in order to run *command*.

    An ordinary command is returned by itself. For a pipeline or a transaction, the result has the
    commands in it. It also has the read commands that check its conditions, such as those of WATCH.
    """
    if command[0] not in pipelines.NAMES or command[0] in machine.forms:
        return (command,)
    conditions, commands = pipelines.parts_of(command)
    return (*filter(None, map(pipelines.read_of, conditions)), *commands)


def _prefix_of(command: Command, declared: Declaration) -> str:
    """
    Return the key prefix to which *command* is restricted, such as ``a`` for ``KEYS a*``.

    If no argument restricts the command, return the empty prefix, EVERY_KEY.
    """
    syntax = declared.syntax
    names = dict(enumerate(syntax.needed))
    names |= {len(syntax.needed) + one.place: "".join(one.names) for one in syntax.options.values()}
    with suppress(FailedError):
        for place, argument in enumerate(() if syntax.repeated else syntax.parse(command)):
            if names.get(place) in LIMITING and argument is not None:
                return LIMITING[names[place]](argument)
    return EVERY_KEY


def _shown(text: str) -> str:
    readable = bytes_of(text).decode(errors="backslashreplace")
    return f"'{printable(readable, length_max=SHOWN_CHARACTERS_MAX)}'"
