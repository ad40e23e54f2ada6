"""
Parses the commands that are too irregular for :class:`Syntax`, such as those on streams.

In their usage lines, brackets may be nested and stand anywhere, and there may be subcommands. Two
repetitions in a row must have the same length, like the keys and ids of XREAD. The command's
function gets one dictionary with all arguments by name.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.syntax import KINDS, NOW, SYNTAX, VALUES, Kind, Syntax
from multipaxos.machines.declaring.usage import (
    Options,
    Part,
    Parts,
    Usage,
    all_names,
    leading_names,
    words_min,
)
from multipaxos.machines.internal_errors import contain_in_link
from multipaxos.machines.state_machine import Command, CommandForm, FailedError

Given: TypeAlias = dict[str, Any]
"""
A parsed command: a dictionary from each argument's name to its value.

Each keyword that is present maps to True. The words of a repetition such as ``field value [field
value ...]`` form one tuple, which is stored under the first name (``field``).
"""
WHOLE = "whole command"
"""
A special key in ``kinds``, the dictionary of functions that convert a command's arguments.

The function stored under this key is called last, with all parsed arguments. It can check them
against each other, or convert them further.
"""
UNBALANCED = "unbalanced"
"""
A special key in ``kinds``, the dictionary of functions that convert a command's arguments.

The function stored under this key is called if two lists of arguments must be equally long but are
not, such as the keys and ids of XREAD. It gets the command's name, and returns the error text.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchingForm(CommandForm):
    """Describes a command whose keys have no fixed positions, so they must be found by parsing."""

    grammar: "Grammar"

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        try:
            return tuple(dict.fromkeys(self.grammar.split(command)["key"]))
        except FailedError:
            return ()
        except Exception as error:  # noqa: BLE001 - the command fails in the same way
            contain_in_link(error)
            return ()


class Grammar(Syntax):
    """
    Parses a command by matching its words against a usage line, which gives the command's syntax.

    If the command has subcommands, each of them has its own usage line.

    >>> from multipaxos.machines.declaring.usage import read_usage
    >>> usage = read_usage("CUT key <AT [~] start> [ALL] field [field ...]")
    >>> Grammar(usage).parse(("CUT", "k", "at", "1", "f"))
    [{'key': 'k', 'AT': True, 'start': 1, 'field': ('f',)}]
    """

    def __init__(
        self,
        usage: Usage,
        kinds: Mapping[str, Kind] = KINDS,
        _check: Callable[[Command], None] | None = None,
    ) -> None:
        """
        Set up a parser for the syntax in *usage*.

        The base class is told only about the arguments that come before the first bracket.
        """
        variants = usage.variants
        self._subcommands = {parts[0]: parts for parts in variants if variants[1:]}
        lead = ["subcommand", "key"] if self._subcommands else leading_names(variants[0])
        super().__init__(usage._replace(variants=[[*lead]]), kinds)
        names = [name for parts in variants for name in all_names(parts)]
        self.usage, self.plain_words, self.takes_moment = usage, 0, NOW in names
        self.is_dated_first = names[:2] == ["key", NOW]
        self._has_values = any(name in VALUES for name in names)
        self._least = min(map(words_min, variants))

    @override
    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        common: dict[str, Any] = {"usage": self.usage.line, "reads": reads}
        common |= {"tells_time": tells_time, "arguments_min": self._least, "arguments_max": None}
        if "key" in self.needed:
            place = self.needed.index("key")
            return CommandForm(first_key=place, last_key=place, **common)
        place = len(self.needed) + 1
        return SearchingForm(first_key=place, last_key=place, grammar=self, **common)

    @override
    def is_value(self, place: int) -> bool:
        return self._has_values and place >= len(self.needed)

    @override
    def given(self, command: Command) -> list[str]:
        """Return the names of the arguments and the keywords that the valid *command* has."""
        return [*self.split(command)]

    @override
    def parse(self, command: Command) -> Sequence[Any]:
        """Return a list with one item: a dictionary of the converted arguments of *command*."""
        given = self.split(command)
        kinds: Mapping[str, Any] = self.kinds
        for name, word in given.items():
            if kind := kinds.get(name):
                given[name] = tuple(map(kind, word)) if type(word) is tuple else kind(word)
        if WHOLE in kinds:
            kinds[WHOLE](given)
        return [given]

    def split(self, command: Command) -> Given:
        """Return the arguments of *command* by name, unconverted; raise FailedError if invalid."""
        if len(command) <= self._least:
            raise self._wrong_number()
        given: Given = {}
        if self._match(self._variant_of(command), command, 1, given) < len(command):
            raise FailedError(SYNTAX)
        return given

    def _variant_of(self, command: Command) -> Parts:
        if not self._subcommands:
            return self.usage.variants[0]
        parts = self._subcommands.get(self.capitals(command[1]))
        if parts is None:
            raise FailedError(f"ERR unknown subcommand '{command[1][:128]}'. Try {self.name} HELP.")
        further = len(command) - 1 - words_min(parts)
        if further < 0 or (further and isinstance(parts[-1], str)):
            name = f"{self.name}|{parts[0]}".lower()
            raise FailedError(f"ERR wrong number of arguments for '{name}' command")
        return parts

    def _match(self, parts: Parts, words: Command, at: int, given: Given) -> int:
        """
        Match *parts* of the usage line against *words*, from the index *at* on.

        Add what matches to *given*, and return the index of the first word that is left.
        """
        for place, part in enumerate(parts):
            if isinstance(part, str):
                if at == len(words) or part in given:
                    raise FailedError(SYNTAX)
                given[part] = words[at]
                if not part.islower():
                    given[self._one_of(part.split("|"), words[at])] = True
                at += 1
            elif isinstance(part, Options):
                at = self._match_options(part, words, at, given)
            else:
                given[part.names[0]] = taken = self._repeated(words[at:], *parts[place + 1 :][:1])
                if len(part.names) > 1 and (not taken or len(taken) % len(part.names)):
                    raise self._wrong_number()
                at += len(taken)
        return at

    def _match_options(self, options: Options, words: Command, at: int, given: Given) -> int:
        by_word = options.by_word
        while at < len(words) and (option := by_word.get(self._word(words[at]))):
            at = self._match(option, words, at, given)
        for alternatives, is_needed in options.brackets:
            if is_needed and not any(one[0] in given for one in alternatives):
                raise FailedError(SYNTAX)
        if "" in by_word and at < len(words):
            return self._match(by_word[""], words, at, given)
        return at

    def _repeated(self, words: Command, following: Part | None = None) -> Command:
        """
        Return the leading *words* that match a repetition, such as ``key [key ...]``.

        *following* is the next part of the usage line. If it is a group of options, the repetition
        ends at the first word that is one of their keywords. If it is another repetition, each of
        the two gets half of the words.
        """
        if isinstance(following, Options):
            return tuple(takewhile(lambda word: self._word(word) not in following.by_word, words))
        if following and (not words or len(words) % 2):
            raise FailedError(self._kind(UNBALANCED)(self.name))
        return words[: len(words) // 2] if following else words

    def _word(self, text: str) -> str:
        """
        Return *text* in capitals, to look it up among the keywords of options.

        A long text is cut short, since no keyword is long. An empty text becomes a space, so that
        it does not match an option without a keyword, which is listed under the empty string.
        """
        return self.capitals(text[:32]) or " "
