"""
Access control for Redis clients. The rights that a command needs follow from its keys.

A read needs the right to read each key that it names, and a write needs the right to write them.
Each right is a key prefix. So if a command derives further keys by adding a suffix to a named key,
the same right covers them too.

A command that names no key needs the right to all keys. If an argument limits such a command to a
prefix, the right to that prefix is enough.

Prefixes apply only in the databases that the user was given. Channels belong to no database.
"""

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
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.databases import (
    DATABASE_MARKER,
    DATABASES,
    FLUSHALL,
    split_database,
    split_qualified_key,
)
from multipaxos.machines.keyspace.lock_revocation import SESSION_KEY_PREFIX
from multipaxos.machines.state_machine import Command, CommandFailedError, StateMachine
from multipaxos.machines.texts import bytes_of, from_python_string
from multipaxos.machines.texts.patterns import fixed_start
from multipaxos.trace import printable

EVERY_KEY = ""
"""The empty prefix, which matches all keys."""
SHOWN_CHARACTERS_MAX = 128

_SIMPLE_FORMS = frozenset(
    (name, declaration.fast_path_length)
    for name, declaration in COMMANDS.items()
    if declaration.fast_path_length
)
"""
The simplest command forms, as pairs of a name and an arity, such as ``("GET", 2)``. In these
forms, the only key directly follows the command's name.
"""
_SIMPLE_READ_FORMS = frozenset(
    (name, arity) for name, arity in _SIMPLE_FORMS if COMMANDS[name].is_read
)
_name = itemgetter(0)
_first_argument = itemgetter(1)

PREFIX_EXTRACTORS: Mapping[str, Callable[[str], str]] = {
    "pattern": fixed_start,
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
    def from_user(cls, name: str, user: User) -> Self:
        """
        Return the rights of *user*.

        The right to write a key includes the right to read it, because many writes reveal a value.
        """
        write = tuple(map(from_python_string, user.write))
        if write:
            # The client library keeps a user's session leases under this prefix.
            write += (f"{SESSION_KEY_PREFIX}{name}/",)
        read = (*write, *map(from_python_string, user.read))
        return cls(name, read, write, user.admin, user.databases)

    def refusal(self, command: Command, machine: StateMachine) -> str | None:
        """
        Return a NOPERM error if the user may not run *command*, or else None.

        If *command* is a pipeline or a transaction, all its commands and conditions are checked.
        """
        commands = _commands_to_authorize(command, machine)
        forms = {*zip(map(_name, commands), map(len, commands), strict=True)}
        if machine.is_built_in and forms <= _SIMPLE_FORMS and 0 in self.databases:
            # A shortcut for the usual case: each command has one key, right after its name.
            prefixes = self.read if forms <= _SIMPLE_READ_FORMS else self.write
            keys = [*map(_first_argument, commands)]
            are_allowed = all(map(str.startswith, keys, repeat(prefixes)))
            # A key outside database 0 is prefixed with DATABASE_MARKER and the database's number.
            if are_allowed and DATABASE_MARKER not in "".join(keys):
                return None
        for inner_command in commands:
            if refusal := self._refusal_of_command(inner_command, machine):
                return refusal
        return None

    def restrict_flushall(self, command: Command, machine: StateMachine) -> Command:
        """
        Return *command*, with FLUSHDB in place of FLUSHALL if the user has only one database.

        This lets such a user send FLUSHALL without needing the right to use the other databases.
        """
        if FLUSHALL not in command or len(self.databases) != 1 or not machine.is_built_in:
            return command
        if command[0] in pipelines.PIPELINE_NAMES:
            return pipelines.map_commands(
                command, lambda inner_command: self.restrict_flushall(inner_command, machine)
            )
        if command[0] == FLUSHALL:
            _, database = split_database(command)
            if database in self.databases:
                return ("FLUSHDB", *command[1:])
        return command

    def refusal_of_databases(self, databases: Iterable[int]) -> str | None:
        """Return a NOPERM error unless the user may use all of *databases*."""
        for database in databases:
            if database not in self.databases:
                return self._noperm_error(f"use database {database}")
        return None

    def refusal_of_stored_keys(self, stored_keys: Iterable[str], *, reads: bool) -> str | None:
        """
        Return a NOPERM error unless the user may access all keys in *stored_keys*.

        A stored key identifies both a database and a key in it. If *reads* is true, the right to
        read is checked; otherwise the right to write.
        """
        for database, key in map(split_qualified_key, stored_keys):
            if refusal := self.refusal_of_databases([database]):
                return refusal
            if refusal := self.refusal_of_keys([key], reads=reads):
                return refusal
        return None

    def refusal_of_keys(self, keys: Iterable[str], *, reads: bool) -> str | None:
        """
        Return a NOPERM error unless the user may access all of *keys*, which may also be channels.

        If *reads* is true, the right to read is checked; otherwise the right to write. The right to
        use a database is not checked here.
        """
        allowed_prefixes = self.read if reads else self.write
        for key in keys:
            if not key.startswith(allowed_prefixes):
                verb = "read" if reads else "write"
                target = f"the key {_quote(key)}" if key else "all keys"
                return self._noperm_error(f"{verb} {target}")
        return None

    def refusal_of_prefix(self, prefix: str, *, reads: bool) -> str | None:
        """Check a read or a write of all keys that begin with *prefix*."""
        allowed_prefixes = self.read if reads else self.write
        if prefix.startswith(allowed_prefixes):
            return None
        verb = "read" if reads else "write"
        qualifier = f" that begin with {_quote(prefix)}" if prefix else ""
        return self._noperm_error(f"{verb} all keys{qualifier}")

    def refusal_to_administer(self) -> str | None:
        """Check that the user is an administrator."""
        return None if self.admin else self._noperm_error("administer")

    def refusal_of_rights(self, other: "Rights") -> str | None:
        """Check that the user has every right that *other* has."""
        refusals = [self.refusal_to_administer()] if other.admin else []
        refusals += [self.refusal_of_prefix(prefix, reads=False) for prefix in other.write]
        refusals += [self.refusal_of_prefix(prefix, reads=True) for prefix in other.read]
        if other.read:
            refusals.append(self.refusal_of_databases(other.databases))
        return next(filter(None, refusals), None)

    def _refusal_of_command(self, command: Command, machine: StateMachine) -> str | None:
        # machine.forms has the syntax of each of the state machine's commands, by name.
        if command == pipelines.PLACEHOLDER_COMMAND and command[0] not in machine.forms:
            # It replaces an invalid command in a batch, and always fails.
            return None
        if command[0] == MULTIPAXOS:  # It changes the cluster's configuration.
            return self.refusal_to_administer()
        declaration = COMMANDS.get(command[0]) if machine.is_built_in else None
        keys = machine.keys(command)
        reads = machine.is_read(command)
        if keys and not (declaration and declaration.scans_keys):
            prefixes = declaration.prefixes_read_by(command) if declaration else ()
            refusals = (self.refusal_of_prefix(prefix, reads=True) for prefix in prefixes)
            key_refusal = self.refusal_of_stored_keys(keys, reads=reads)
            return key_refusal or next(filter(None, refusals), None)
        command, database = split_database(command)
        used_databases: Iterable[int] = [database]
        if declaration and command[0] == FLUSHALL:
            used_databases = DATABASES
        prefix = EVERY_KEY
        if declaration and not keys:
            prefix = _key_prefix(command, declaration)
        if declaration and declaration.publishes:
            used_databases = []  # Channels belong to no database.
        prefix_refusal = self.refusal_of_prefix(prefix, reads=reads)
        return prefix_refusal or self.refusal_of_databases(used_databases)

    def _noperm_error(self, right: str) -> str:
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
ANY_USER = Rights("any user")
"""The rights needed for a command that any user may send after logging in."""
READ_ALL_KEYS = Rights("a reader of all keys", read=(EVERY_KEY,))
"""The rights needed for a command that may reveal any key."""
ADMIN = Rights("an administrator", admin=True)
"""The rights needed for a command that only an administrator may send."""


def _commands_to_authorize(command: Command, machine: StateMachine) -> tuple[Command, ...]:
    """
    Return the commands that the user needs the rights for in order to run *command*.

    An ordinary command is returned by itself. For a pipeline or a transaction, the result has the
    commands in it. It also has the read commands that check its conditions, such as those of WATCH.
    """
    if command[0] not in pipelines.PIPELINE_NAMES or command[0] in machine.forms:
        return (command,)
    conditions, commands = pipelines.split_request(command)
    return (*filter(None, map(pipelines.read_for_condition, conditions)), *commands)


def _key_prefix(command: Command, declaration: Declaration) -> str:
    """
    Return the key prefix to which *command* is restricted, such as ``a`` for ``KEYS a*``.

    If no argument restricts the command, return the empty prefix, EVERY_KEY.
    """
    syntax = declaration.syntax
    if syntax.repeated:
        return EVERY_KEY
    # The parser returns the required arguments, and then a value for each bracketed option group.
    names = dict(enumerate(syntax.required))
    names |= {
        len(syntax.required) + option.bracket_index: "".join(option.names)
        for option in syntax.options.values()
    }
    with suppress(CommandFailedError):
        for index, argument in enumerate(syntax.parse(command)):
            if names.get(index) in PREFIX_EXTRACTORS and argument is not None:
                return PREFIX_EXTRACTORS[names[index]](argument)
    return EVERY_KEY


def _quote(text: str) -> str:
    readable = bytes_of(text).decode(errors="backslashreplace")
    return f"'{printable(readable, length_max=SHOWN_CHARACTERS_MAX)}'"
