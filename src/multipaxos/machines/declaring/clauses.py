"""Parses commands like BITFIELD, in which options may be repeated and their order matters."""

from collections.abc import Iterator, Sequence
from itertools import islice
from operator import call
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.grammar import Given, Grammar, SearchingForm
from multipaxos.machines.declaring.syntax import SYNTAX
from multipaxos.machines.state_machine import Command, CommandForm, FailedError

Clause: TypeAlias = tuple[Any, ...]
"""One option of a command as it was given: its name in capitals, then its converted arguments."""


class Clauses(Grammar):
    """
    Parses a command that has some fixed arguments, followed by any number of options.

    The command's function gets the fixed arguments, and then a :data:`Clause` for each option. It
    must check by itself which options are required, and which exclude each other.

    >>> from multipaxos.machines.declaring.usage import read_usage
    >>> usage = read_usage("CUT key [AT start] [ALL]")
    >>> Clauses(usage).parse(("CUT", "k", "at", "1", "all", "at", "2"))
    ['k', ('AT', 1), ('ALL',), ('AT', 2)]
    """

    @override
    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        return SearchingForm(
            usage=self.usage.line,
            reads=reads,
            tells_time=tells_time,
            arguments_min=self._least,
            arguments_max=None,
            first_key=0,
            grammar=self,
        )

    @override
    def is_value(self, place: int) -> bool:
        """Treat no argument as a value: any of them may be a key, which is encoded differently."""
        return False

    @override
    def parse(self, command: Command) -> Sequence[Any]:
        clauses = [
            (word, *(self._kind(name)(argument) for name, argument in arguments))
            for word, arguments in self._clauses_in(command)
        ]
        return [*map(call, self._positional, command[1:]), *clauses]

    @override
    def split(self, command: Command) -> Given:
        """
        Return a dictionary that maps each argument's name to its word in *command*.

        If an option is repeated, its last occurrence counts. In addition, the keyword of each
        option that is present maps to True, and ``key`` maps to a list of all the command's keys.
        """
        given: Given = dict(zip(self.needed, command[1:], strict=False))
        for word, pairs in self._clauses_in(command):
            given |= {word: True, **dict(pairs)}
        return {**given, "key": [given[name] for name in given if name.endswith("key")]}

    def _clauses_in(self, command: Command) -> Iterator[tuple[str, list[tuple[str, str]]]]:
        if len(command) <= self._least:
            raise self._wrong_number()
        last: Any = self.usage.variants[0][-1]
        options = last.by_word
        left = iter(command[1 + len(self.needed) :])
        for word in map(self.capitals, left):
            names = options.get(word, ())[1:]
            arguments = [*zip(names, islice(left, len(names)), strict=False)]
            if word not in options or len(arguments) < len(names):
                raise FailedError(SYNTAX)
            yield word, arguments
