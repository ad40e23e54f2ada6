"""
Usage lines that are too irregular for :class:`Syntax`, as those of streams are.

Brackets may be nested and stand anywhere, and `` | `` outside them separates subcommands. Two
repetitions in a row have the same length. The command's function gets what was given by name.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import takewhile
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.syntax import KINDS, NOW, SYNTAX, VALUES, Kind, Syntax
from multipaxos.machines.internal_errors import contain_in_link
from multipaxos.machines.state_machine import Command, CommandForm, FailedError

Given: TypeAlias = dict[str, Any]
"""The arguments by name, and True for each literal word. A repetition has its first name."""
WHOLE = "whole command"
"""The kind of this name checks all that was given, and may convert more of it."""
UNBALANCED = "unbalanced"
"""The kind of this name turns the command's name into the error if two repetitions differ."""

_TOKENS = re.compile(r"[\[\]]|[^\[\] ]+")


class Repetition(NamedTuple):
    """Arguments with these *names*, at least once."""

    names: list[str]


class Options(dict[str, list["Part"]]):
    """Neighbouring brackets, by their first word. Those that begin with an argument have none."""


Part: TypeAlias = str | Repetition | Options


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchingForm(CommandForm):
    """The form of a command whose keys only its *grammar* can find."""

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
    Parses a command that has one of the *variants*, which *usage* shows.

    >>> Grammar("CUT key [AT [~] start] field [field ...]").parse(("CUT", "k", "at", "1", "f"))
    [{'key': 'k', 'AT': True, 'start': 1, 'field': ('f',)}]
    """

    def __init__(
        self,
        usage: str,
        kinds: Mapping[str, Kind] = KINDS,
        _check: Callable[[Command], None] | None = None,
    ) -> None:
        """Take the arguments before the first brackets as the needed ones."""
        name, *tokens = _TOKENS.findall(usage)
        self.variants = _alternatives(iter(tokens))
        self._subcommands = {parts[0]: parts for parts in self.variants if self.variants[1:]}
        lead = ["subcommand", "key"] if self._subcommands else takewhile("[".__ne__, tokens)
        super().__init__(" ".join([name, *lead]), kinds)
        self.usage, self.plain_words, self.takes_moment = usage, 0, NOW in tokens
        self.is_dated_first = tokens[:3] == ["key", "[", NOW]
        self._has_values = any(token in VALUES for token in tokens)
        self._least = min(map(_least_of, self.variants))

    @override
    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        common: dict[str, Any] = {"usage": self.usage, "reads": reads, "tells_time": tells_time}
        common |= {"arguments_min": self._least, "arguments_max": None}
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
        """Return the names and literal words of the valid *command*, the last one first."""
        return [*reversed(self.split(command))]

    @override
    def parse(self, command: Command) -> Sequence[Any]:
        """Return what *command* has given, converted, as the only argument."""
        given = self.split(command)
        kinds: Mapping[str, Any] = self.kinds
        for name, word in given.items():
            if kind := kinds.get(name):
                given[name] = tuple(map(kind, word)) if type(word) is tuple else kind(word)
        if WHOLE in kinds:
            kinds[WHOLE](given)
        return [given]

    def split(self, command: Command) -> Given:
        """Return the words of *command* by name; raise FailedError if they do not fit."""
        if len(command) <= self._least:
            raise self._wrong_number()
        given: Given = {}
        if self._match(self._variant_of(command), command, 1, given) < len(command):
            raise FailedError(SYNTAX)
        return given

    def _variant_of(self, command: Command) -> list[Part]:
        if not self._subcommands:
            return self.variants[0]
        parts = self._subcommands.get(self.capitals(command[1]))
        if parts is None:
            raise FailedError(f"ERR unknown subcommand '{command[1][:128]}'. Try {self.name} HELP.")
        further = len(command) - 1 - _least_of(parts)
        if further < 0 or (further and isinstance(parts[-1], str)):
            name = f"{self.name}|{parts[0]}".lower()
            raise FailedError(f"ERR wrong number of arguments for '{name}' command")
        return parts

    def _match(self, parts: list[Part], words: Command, at: int, given: Given) -> int:
        """Add to *given* the *words* from *at* on that belong to *parts*; return where they end."""
        for place, part in enumerate(parts):
            if isinstance(part, str):
                if at == len(words) or part in given:
                    raise FailedError(SYNTAX)
                given[part] = words[at]
                if not part.islower():
                    given[self._one_of(part.split("|"), words[at])] = True
                at += 1
            elif isinstance(part, Options):
                while at < len(words) and (option := part.get(self._word(words[at]))):
                    at = self._match(option, words, at, given)
                if "" in part and at < len(words):
                    at = self._match(part[""], words, at, given)
            else:
                given[part.names[0]] = taken = self._repeated(words[at:], *parts[place + 1 :][:1])
                if len(part.names) > 1 and (not taken or len(taken) % len(part.names)):
                    raise self._wrong_number()
                at += len(taken)
        return at

    def _repeated(self, words: Command, following: Part | None = None) -> Command:
        """Return the first *words*, which a repetition takes before the *following* part."""
        if isinstance(following, Options):
            return tuple(takewhile(lambda word: self._word(word) not in following, words))
        if following and (not words or len(words) % 2):
            raise FailedError(self._kind(UNBALANCED)(self.name))
        return words[: len(words) // 2] if following else words

    def _word(self, text: str) -> str:
        """Return the literal word that *text* may be. None is empty or long."""
        return self.capitals(text[:32]) or " "


class Unordered(Grammar):
    """
    Parses a command whose options may also precede its first literal word.

    >>> Unordered("CUT key AT start [ALL]").parse(("CUT", "k", "all", "at", "1"))
    [{'key': 'k', 'ALL': True, 'AT': True, 'start': 1}]
    """

    @override
    def _variant_of(self, command: Command) -> list[Part]:
        return self._parts

    @cached_property
    def _parts(self) -> list[Part]:
        (parts,) = self.variants
        first = next(at for at, one in enumerate(parts) if isinstance(one, str) and one.isupper())
        *_, options = (one for one in parts if isinstance(one, Options))
        return [*parts[:first], options, *parts[first:]]


def _alternatives(tokens: Iterator[str]) -> list[list[Part]]:
    """Take *tokens* up to a closing bracket, and return the parts of each alternative."""
    found: list[list[Any]] = [[]]
    for token in takewhile("]".__ne__, tokens):
        parts = found[-1]
        if token == "|":  # noqa: S105 - no password
            found.append([])
        elif token != "[":  # noqa: S105 - nor this
            parts.append(token)
        elif (inner := _alternatives(tokens))[0][-1] == "...":
            names = parts[1 - len(inner[0]) :]
            parts[-len(names) :] = [Repetition(names)]
        else:
            if not (parts and isinstance(parts[-1], Options)):
                parts.append(Options())
            for one in inner:
                first = one[0] if isinstance(one[0], str) and not one[0].islower() else ""
                parts[-1] |= dict.fromkeys(first.split("|"), one)
    return found


def _least_of(parts: list[Part]) -> int:
    """Return how many words *parts* take at least."""
    return sum(len(one.names) if isinstance(one, Repetition) else type(one) is str for one in parts)
