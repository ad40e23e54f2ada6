"""
A command's usage line is its grammar: it gives the number of arguments, the keys and the parser.

A word in capitals stands for itself. Any other word is an argument, whose name gives its *kind*:
one that ends with ``key`` is a key, those in :data:`KINDS` are checked and converted, and the rest
are passed as they are. Brackets hold options, which may come in any order, or a repetition.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain, cycle
from typing import Any, NamedTuple, TypeAlias

from multipaxos.machines.expiry import INTEGER_MAX, MILLISECOND, SECOND, TIME_MAX, Span
from multipaxos.machines.patterns import PATTERN_CHARACTERS_MAX
from multipaxos.machines.state_machine import Command, CommandForm, Failure
from multipaxos.machines.texts import PACKED, as_escaped

KEY_CHARACTERS_MAX = 4096
KEY_AND_VALUE = 3
"""The words of a command that has just these."""

NOW = "NOW"
"""
Precedes the time of day at the end of a command that has an absolute time.

The chain has no time of day. So the server that is asked adds its own, and the key lives for the
difference.
"""

LIMIT = f"{PACKED}<"
"""
Begins a last word with the limit on values, which a server adds if its own is not the default.

No bytes are packed like this, so it cannot be mistaken for an argument.
"""

NO_INTEGER = Failure("ERR value is not an integer or out of range")
NO_TIME_OF_DAY = "ERR the time of day is missing, which only a server that is asked can add"
SYNTAX = "ERR syntax error"

_BRACKETS = re.compile(r"\[([^\]]+)\]")
_INTEGER = re.compile(r"0|-?[1-9][0-9]{,18}")


class FailedError(Exception):
    """A command is invalid, or cannot be done. It has changed nothing; the message is its reply."""


def integer(text: str) -> int | None:
    """Parse *text* as an integer by Redis's rules; None if it is invalid."""
    number = int(text) if _INTEGER.fullmatch(text) else None
    return number if number is not None and -INTEGER_MAX - 1 <= number <= INTEGER_MAX else None


def whole(text: str) -> int:
    """Parse *text* as an integer, or raise FailedError."""
    number = integer(text)
    if number is None:
        raise FailedError(NO_INTEGER.text)
    return number


def without_limit(command: Command) -> tuple[Command, int | None]:
    """Return *command* without the limit on values at its end, and that limit if it has one."""
    limit = integer(command[-1][len(LIMIT) :]) if command[-1].startswith(LIMIT) else None
    return (command, None) if limit is None else (command[:-1], limit)


class Time(NamedTuple):
    """The kind of a time in some *unit*: a duration, or a Unix time if it *is_absolute*."""

    unit: int
    is_absolute: bool = False
    may_be_negative: bool = False
    may_overflow: bool = False

    def span(self, word: str, name: str, now: int | None) -> Span:
        """Return the time until *word*, an argument of the command *name*."""
        number = whole(word)
        moment = number * self.unit // MILLISECOND
        if self.is_absolute:
            is_too_long = not (self.may_overflow or -INTEGER_MAX - 1 <= moment <= INTEGER_MAX)
        else:
            is_too_long = abs(number) * self.unit > TIME_MAX
        if is_too_long or (number < 1 and not self.may_be_negative):
            raise FailedError(f"ERR invalid expire time in '{name.lower()}' command")
        if not self.is_absolute:
            return Span(number * self.unit)
        if now is None:
            raise FailedError(NO_TIME_OF_DAY)
        moment = min(moment, INTEGER_MAX)
        return Span(min(moment - now, TIME_MAX // MILLISECOND) * MILLISECOND, moment)


Kind: TypeAlias = Callable[[str], Any] | Time
"""Converts an argument, or raises FailedError."""


def short(what: str, characters_max: int, unpacked: Callable[[str], str] = str) -> Kind:
    """Return the kind of a text with at most *characters_max* when *unpacked*, called *what*."""

    def checked(text: str) -> str:
        if len(text) > characters_max and len(unpacked(text)) > characters_max:
            raise FailedError(f"ERR a {what} has at most {characters_max} characters")
        return text

    return checked


KINDS: Mapping[str, Kind] = {
    "key": short("key", KEY_CHARACTERS_MAX, as_escaped),
    "pattern": short("pattern", PATTERN_CHARACTERS_MAX, as_escaped),
    "seconds": Time(SECOND),
    "milliseconds": Time(MILLISECOND),
    "unix-seconds": Time(SECOND, is_absolute=True),
    "unix-milliseconds": Time(MILLISECOND, is_absolute=True),
    **dict.fromkeys(("increment", "start", "end", "draw"), whole),
}
"""The kinds that many commands share, by the argument's name."""
VALUES = ("value", "expected", "new")
"""The names of the arguments that may be packed: see :mod:`multipaxos.machines.texts`."""


class Syntax:
    """
    Parses the command that *usage* shows.

    *needed* and *repeated* are the names of its arguments. Each of the *options* has the place of
    its brackets, and the name of its argument, if any. *supplied* names a last, optional argument,
    which servers fill in. A command with *plain_words* words has one key, and needs no other check.

    >>> Syntax("SET key value [NX | XX] [EX seconds]").parse(("SET", "k", "v", "ex", "1"))
    ['k', 'v', None, Span(microseconds=1000000, moment=None)]
    """

    def __init__(
        self,
        usage: str,
        kinds: Mapping[str, Kind] = KINDS,
        check: Callable[[Command], None] | None = None,
    ) -> None:
        """With a *check*, which raises FailedError, the optional words are passed as they are."""
        self.usage, self.kinds, self.check = usage, kinds, check
        self.name, *self.needed = _BRACKETS.sub("", usage).split()
        groups = [[one.split() for one in each.split("|")] for each in _BRACKETS.findall(usage)]
        last = groups[-1][0] if groups else [""]
        self.repeated = last[:-1] if last[-1] == "..." else []
        self.supplied = last[0] if last[0].islower() and not self.repeated else None
        self.options = {
            word: (place, "".join(argument))
            for place, group in enumerate(groups)
            for word, *argument in group
            if word.isupper()
        }
        self._groups = len(groups)
        self._optional_max = sum(max(map(len, group)) for group in groups)
        self._positional = [self._kind(name) for name in self.needed]
        used = [*self._positional, *(self._kind(name) for _, name in self.options.values())]
        self.takes_moment = any(isinstance(kind, Time) and kind.is_absolute for kind in used)
        is_plain = self._positional in ([kinds["key"]], [kinds["key"], str])
        is_whole = not (check or self.supplied == "now")
        self.plain_words = 1 + len(self.needed) if is_plain and is_whole else 0

    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        """Return what clients and tools know of this syntax."""
        keys = [place for place, name in enumerate(self.needed) if name.endswith("key")]
        step = len(self.repeated) if "key" in self.repeated else None
        return CommandForm(
            usage=self.usage,
            arguments_min=len(self.needed),
            arguments_max=None if self.repeated else len(self.needed) + self._optional_max,
            reads=reads,
            first_key=keys[0] if keys else None,
            last_key=-step if step else max(keys, default=0),
            key_step=step or 1,
            tells_time=tells_time,
        )

    def is_value(self, place: int) -> bool:
        """Tell whether the argument at *place*, counted from 0, is a value."""
        further = place - len(self.needed)
        if further < 0:
            return self.needed[place] in VALUES
        return bool(self.repeated) and self.repeated[further % len(self.repeated)] in VALUES

    def undated(self, command: Command) -> tuple[Command, int | None]:
        """Return *command* without the time of day at its end, and that time if it has one."""
        is_dated = self.takes_moment and command[1 + len(self.needed) :][-2:-1] == (NOW,)
        now = integer(command[-1]) if is_dated else None
        return (command, None) if now is None else (command[:-2], now)

    def parse(self, command: Command) -> Sequence[Any]:
        """
        Return the arguments of *command*, converted; raise FailedError if it is invalid.

        Each pair of brackets gives one: None if it was left out, else its argument or its word.
        """
        if len(command) == self.plain_words and len(command[1]) <= KEY_CHARACTERS_MAX:
            return command[1:]
        command, now = self.undated(command) if self.takes_moment else (command, None)
        arguments: list[Any] = []
        for kind, word in self._words_in(command):
            if word is None or kind is str:
                arguments.append(word)
            else:
                arguments.append(
                    kind.span(word, self.name, now) if isinstance(kind, Time) else kind(word)
                )
        if now is not None and not any(
            type(one) is Span and one.moment is not None for one in arguments
        ):
            raise FailedError(SYNTAX)
        if self.check is not None:
            self.check(command)
        return arguments

    def _words_in(self, command: Command) -> Iterable[tuple[Kind, str | None]]:
        """Return the arguments of *command* in the order of the usage, each with its kind."""
        rest = command[1 + len(self.needed) :]
        is_odd = len(rest) % len(self.repeated) if self.repeated else len(rest) > self._optional_max
        if len(command) <= len(self.needed) or is_odd:
            raise FailedError(f"ERR wrong number of arguments for '{self.name.lower()}' command")
        if self.supplied == "now" and not rest:
            raise FailedError(NO_TIME_OF_DAY)
        needed = zip(self._positional, command[1:], strict=False)
        if not rest:
            return needed
        if self.options and self.check is None:
            return chain(needed, self._options_in(rest))
        kinds = map(self._kind, self.repeated or [self.supplied or ""])
        return chain(needed, zip(cycle(kinds), rest))

    def _options_in(self, words: Command) -> list[tuple[Kind, str | None]]:
        chosen: list[tuple[Kind, str | None]] = [(str, None)] * self._groups
        left = iter(words)
        for word in map(str.upper, left):
            place, name = self.options.get(word, (None, ""))
            argument = next(left, None) if name else word
            if place is None or argument is None or chosen[place][1] is not None:
                raise FailedError(SYNTAX)
            chosen[place] = self._kind(name), argument
        return chosen

    def _kind(self, name: str) -> Kind:
        return self.kinds.get("key" if name.endswith("key") else name, str)
