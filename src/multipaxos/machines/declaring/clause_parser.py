"""Parses commands like BITFIELD, in which options may be repeated and their order matters."""

from collections.abc import Iterator, Sequence
from itertools import islice
from operator import call
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR
from multipaxos.machines.declaring.grammar_parser import (
    GrammarParser,
    MovableKeysForm,
    ParsedArguments,
)
from multipaxos.machines.state_machine import Command, CommandFailedError, CommandForm

Clause: TypeAlias = tuple[Any, ...]
"""One option of a command as it was given: its name in upper case, then its converted arguments."""


class ClauseParser(GrammarParser):
    """
    Parses a command that has some fixed arguments, followed by any number of options.

    The command's function gets the fixed arguments, and then a :data:`Clause` for each option. It
    must check by itself which options are required, and which exclude each other.

    >>> from multipaxos.machines.declaring.usage import parse_usage
    >>> usage = parse_usage("CUT key [AT start] [ALL]")
    >>> ClauseParser(usage).parse(("CUT", "k", "at", "1", "all", "at", "2"))
    ['k', ('AT', 1), ('ALL',), ('AT', 2)]
    """

    @override
    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        """Return the command's arity and keys. *tells_time*: its result depends on the time."""
        return MovableKeysForm(
            usage=self.usage.line,
            reads=reads,
            tells_time=tells_time,
            arguments_min=self._arguments_min,
            arguments_max=None,
            first_key=0,
            grammar=self,
        )

    @override
    def is_value(self, index: int) -> bool:
        """Treat no argument as a value: any of them may be a key, which is encoded differently."""
        return False

    @override
    def parse(self, command: Command) -> Sequence[Any]:
        clauses = [
            (keyword, *(self._converter(name)(argument) for name, argument in arguments))
            for keyword, arguments in self._split_clauses(command)
        ]
        return [*map(call, self._required_converters, command[1:]), *clauses]

    @override
    def split(self, command: Command) -> ParsedArguments:
        """
        Return a dictionary that maps each argument's name to its string in *command*.

        If an option is repeated, its last occurrence counts. In addition, the keyword of each
        option that is present maps to True, and ``key`` maps to a list of all the command's keys.
        """
        parsed: ParsedArguments = dict(zip(self.required, command[1:], strict=False))
        for keyword, pairs in self._split_clauses(command):
            parsed |= {keyword: True, **dict(pairs)}
        return {**parsed, "key": [parsed[name] for name in parsed if name.endswith("key")]}

    def _split_clauses(self, command: Command) -> Iterator[tuple[str, list[tuple[str, str]]]]:
        if len(command) <= self._arguments_min:
            raise self._arity_error()
        # The usage line has one variant (no subcommands), whose last element holds the options.
        option_group: Any = self.usage.variants[0][-1]
        options = option_group.by_keyword
        remaining = iter(command[1 + len(self.required) :])
        for keyword in map(self.to_upper, remaining):
            names = options.get(keyword, ())[1:]
            arguments = [*zip(names, islice(remaining, len(names)), strict=False)]
            if keyword not in options or len(arguments) < len(names):
                raise CommandFailedError(SYNTAX_ERROR)
            yield keyword, arguments
