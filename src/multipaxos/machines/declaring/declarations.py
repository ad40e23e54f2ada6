"""
A command is declared once, by a usage line (its syntax, such as ``GET key``) and one function.

Everything else is derived from the declaration: the command's parser, its cost, its row in the
manual, which keys must be saved and reported to watching clients, and what a script that calls the
command depends on.

The function gets the keyspace and the parsed arguments. It may change only the keys that the usage
line names, unless it clears whole databases, as FLUSHDB does. If it fails, or stores a value that
is too large, its writes are undone.

A function that may visit all keys is a generator, which may be paused at each ``yield``.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from inspect import isgeneratorfunction
from typing import Any, TypeAlias, TypeVar

from multipaxos.machines.declaring.command_parser import CONVERTERS, CommandParser, Converter
from multipaxos.machines.declaring.reply_shapes import PLAIN, ReplyShape
from multipaxos.machines.declaring.usage import parse_usage
from multipaxos.machines.keyspace.databases import DATABASE_MARKER, split_database
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.keyspace.injected_arguments import split_size_limit
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.legacy_cost_limits import MANY_ARGUMENTS
from multipaxos.machines.keyspace.version_features import VersionFeatures
from multipaxos.machines.state_machine import (
    Change,
    Command,
    CommandFailedError,
    CommandForm,
    Result,
)
from multipaxos.machines.texts.sizes import SIZE_LIMIT_PREFIX

_INJECTED_PREFIXES = SIZE_LIMIT_PREFIX, DATABASE_MARKER
"""The prefixes of the arguments that a server appends to a client's command."""

F = TypeVar("F", bound=Callable[..., Result | Steps[Result]])


@dataclass(slots=True, kw_only=True)
class Declaration:
    """
    All that is known about one command.

    Only *usage*, *function* and *is_read* are required. The defaults of the other fields are
    correct for most commands, though not always the fastest choice.
    """

    usage: str
    """Its usage line, such as ``GET key``: see :mod:`.usage`."""
    function: Callable[..., Any]
    """Runs the command. It gets the keyspace, and then the parsed arguments."""
    is_read: bool
    """Whether it never changes the state."""
    converters: Mapping[str, Converter] = field(default_factory=dict)
    """
    Functions that check and convert its arguments, by argument name.

    They add to or replace the shared converters in :data:`~.command_parser.CONVERTERS`.
    """
    check: Callable[[Command], None] | None = None
    """A function that validates the whole command, in place of the usual parsing of its options."""
    parser_class: type[CommandParser] = CommandParser
    """The class that parses it. An irregular usage line needs a subclass of the default."""
    is_cheap: bool = False
    """
    Whether the command is cheap: it neither copies a value nor visits all keys.

    For a cheap command, the server skips two things: the dry run that estimates the cost, and
    appending the maximum value size to the command.

    In return, the command's function must follow two rules:

    - It must do all its checks before it writes, because its writes are not undone if it fails.
    - It must access a collection only through a class such as ``List`` or ``Hash``. The raw stored
      value may not yet include the changes made by preceding cheap commands.
    """
    keeps_long_result_for_retry: bool = False
    """
    Whether the command returns a value that it replaces or removes, as GETSET and LPOP do.

    Servers keep the results of writes in order to answer retries. For these commands they allow a
    kept result to be larger than usual, because the client could not read the value again.
    """
    is_local: bool = False
    """
    Whether it is a listing that only runs at the server that is asked, and never in a link.

    Such a command can be added without a new version of the machine, because no peer sees it.
    """
    depends_on_time: bool = False
    """Whether its result depends on the time."""
    reply_shape: ReplyShape = PLAIN
    """The RESP types of the reply. The default covers strings, integers and arrays of them."""
    reply_shape_by_option: Mapping[str, ReplyShape] = field(default_factory=dict)
    """
    The RESP types of the reply when certain options, such as WITHSCORES, are given.

    Each key of this mapping is one option, or several separated by spaces. The first entry whose
    options are all present in the command is used. If no entry matches, ``reply_shape`` is used.
    """
    is_quota_exempt: bool = False
    """
    Whether the command is exempt from the memory quota, as one that releases a lock is.
    """
    publishes: bool = False
    """Whether it publishes a message. It then changes no key, but is replicated like a write."""
    extra_read_prefixes: Callable[..., list[str]] | None = None
    """
    A function that gets the command's arguments, and returns the prefixes of the keys that the
    command reads without naming them.
    """
    may_delay: Callable[[Entries, Command], bool] | None = None
    """
    A function that returns whether the command may be delayed a little, because its client must
    wait for another client anyway. An example is a request for a lock that is held.
    """
    notifications: (
        Callable[[Entries, Entries, Command, VersionFeatures], tuple[Change, ...]] | None
    ) = None
    """
    A function that returns extra notifications for clients that watch keys. They are sent along
    with the usual notifications about the keys that the command has changed.
    """

    run_batch: Callable[[Keyspace, str, list[Sequence[Any]]], Sequence[Result] | None] | None = None
    """
    A function that runs several of these commands on one key together, and returns their results.

    It gets the keyspace, the key, and the further arguments of each command. If it returns None
    or raises CommandFailedError, the commands run one by one, so it must not have written anything.
    """

    syntax: CommandParser = field(init=False)
    form: CommandForm = field(init=False)
    """Its arity and key positions."""
    scans_keys: bool = field(init=False)
    """Whether its function is a generator that may visit all keys, and can be paused."""
    builds_values: bool = field(init=False)
    """Whether it may store a long value that is not one of its arguments, as APPEND does."""
    fast_path_length: int = field(init=False)
    """
    The length of a form of the command that is simple enough to skip the parser: 2 for
    ``GET key``, 3 for ``SET key value``. It is 0 if the command must always be parsed.
    """
    has_one_key: bool = field(init=False)
    """Whether its first argument is its only key."""
    crosses_databases: bool = field(init=False)
    """Whether an argument of the command can name another database, as in COPY and MOVE."""
    flushes: bool = field(init=False)
    """Whether it changes keys without naming them, as FLUSHDB does."""

    def __post_init__(self) -> None:
        """Compute the derived fields."""
        converters = {**CONVERTERS, **self.converters}
        self.syntax = self.parser_class(parse_usage(self.usage), converters, self.check)
        self.form = self.syntax.form(reads=self.is_read, tells_time=self.depends_on_time)
        self.scans_keys = isgeneratorfunction(self.function)
        self.builds_values = not (self.is_read or self.is_cheap)
        if self.is_quota_exempt or self.builds_values:
            self.fast_path_length = 0
        else:
            self.fast_path_length = self.syntax.fast_path_length
        self.crosses_databases = " database" in self.usage
        self.has_one_key = not self.crosses_databases and (
            self.form.first_key == self.form.last_key == 0 and type(self.form) is CommandForm
        )
        self.flushes = not (self.is_read or self.publishes) and self.form.first_key is None

    def is_ready_to_parse(self, command: Command) -> bool:
        """
        Return whether *command* can go to the parser as it is.

        Two conditions must hold. First, no required argument is missing (clients may omit the key
        if the state machine holds only one value). Second, the server has not appended a size limit
        or a database number.
        """
        if len(command) <= len(self.syntax.required):
            return False
        return not command[-1].startswith(_INJECTED_PREFIXES)

    def prefixes_read_by(self, command: Command) -> list[str]:
        """Return the prefixes of the keys that *command* reads without naming them."""
        if self.extra_read_prefixes is not None:
            with suppress(CommandFailedError):
                command, _ = split_database(command)
                command, _ = split_size_limit(command)
                return self.extra_read_prefixes(*self.syntax.parse(command))
        return []

    def reply_shape_for(self, command: Command) -> ReplyShape:
        """Return the RESP types of the reply to *command*, which must be valid."""
        if not self.reply_shape_by_option:
            return self.reply_shape
        command, _ = split_database(command)
        command, _ = split_size_limit(command)
        present_options = {*self.syntax.present_options(command)}
        if present_options:
            for options, shape in self.reply_shape_by_option.items():
                if present_options.issuperset(options.split()):
                    return shape
        return self.reply_shape

    def run(self, keyspace: Keyspace, command: Command, size_max: int | None = None) -> Result:
        """
        Run *command* on *keyspace* to its end, and undo its writes if it raises CommandFailedError.

        *size_max* replaces the default limit on the size of values.
        """
        growth = keyspace.growth_bytes
        written = len(keyspace.written_keys)
        keyspace.undo_log = []
        keyspace.size_max = size_max or keyspace.features.size_max
        if (
            len(command) > MANY_ARGUMENTS
            and self.is_cheap
            and keyspace.features.allows_large_requests
        ):
            # Older versions limit each command's estimated processor time. Raise that limit, so
            # that the arguments alone do not exceed it.
            keyspace.credit_arguments(command)
        try:
            result: Any = self.function(keyspace, *self.syntax.parse(command))
            if self.scans_keys:
                result = run_to_completion(result)
        except CommandFailedError:
            keyspace.undo()
            del keyspace.written_keys[written:]
            raise
        finally:
            keyspace.undo_log = None
            keyspace.size_max = keyspace.features.size_max
        if self.is_quota_exempt:
            keyspace.quota_exempt_bytes += max(0, keyspace.growth_bytes - growth)
        return result  # type: ignore[no-any-return]


Declarations: TypeAlias = Mapping[str, Declaration]
"""Declarations by name."""


class DeclarationTable(dict[str, Declaration]):
    """Collects the declarations of a module. One function may have several usage lines."""

    def reads(self, *usages: str, **fields: Any) -> Callable[[F], F]:
        """Declare a function that changes nothing; *fields* are those of :class:`Declaration`."""
        return self._decorator(usages, is_read=True, **fields)

    def writes(self, *usages: str, **fields: Any) -> Callable[[F], F]:
        """Declare a function that may change keys; *fields* are those of :class:`Declaration`."""
        return self._decorator(usages, is_read=False, **fields)

    def _decorator(self, usages: tuple[str, ...], **fields: Any) -> Callable[[F], F]:
        def declare(function: F) -> F:
            for usage in usages:
                declaration = Declaration(usage=usage, function=function, **fields)
                self[declaration.syntax.name] = declaration
            return function

        return declare


def run_to_completion(steps: Steps[Result]) -> Result:
    """Run the generator *steps* to its end, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        result: Result = stop.value
        return result
