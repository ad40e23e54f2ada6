"""
Parses a command by its usage line (such as ``GET key``), and derives its arity and key positions.

A *kind*, or converter, is a function that checks and converts one argument. The argument's name in
the usage line decides which converter is used. A name that ends with ``key`` is treated as a key.
The names in :data:`KINDS` get the converters listed there. Other arguments are passed as they are.

Brackets hold options, an optional argument, or a repetition. ``numkeys`` counts the keys that
follow it.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, cycle, islice, takewhile
from operator import call
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.usage import (
    Parts,
    Repetition,
    Usage,
    all_names,
    brackets_in,
    leading_names,
    needed_names,
    words_max,
)
from multipaxos.machines.keyspace.databases import DATABASES, split_name
from multipaxos.machines.keyspace.entries import INTEGER_MAX, MILLISECOND, SECOND, TIME_MAX, Span
from multipaxos.machines.state_machine import Command, CommandForm, FailedError, Failure
from multipaxos.machines.texts import as_escaped, as_value
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX

KEY_CHARACTERS_MAX = 4096
KEY_AND_VALUE = 3
"""The number of words in a command that has only its name, a key and a value."""
WORDS_FEW = 16
"""For commands with fewer words than this, the parser precomputes how to convert each argument."""

NOW = "NOW"
"""
The keyword in ``NOW <current time>``, which a server adds to a command that has an absolute time.

The replicated state machine does not know the time of day, so the server that receives the command
supplies it from its own clock. For an expiry, the key's time to live is then the absolute time
minus the time after NOW.
"""

DRAW = "DRAW"
"""
The keyword before the random number that the receiving server appends to a command such as SPOP.

With it, all servers pick the same elements.
"""
NUMKEYS = "numkeys key [key ...]"
"""
The part of a usage line that stands for a count followed by that many keys.

The parser treats it as one argument. The function ``KINDS[NUMKEYS]`` checks the count.
"""
MISSING_KEYS = "missing keys"
"""
A special key in ``kinds``, the dictionary of functions that convert a command's arguments.

The function stored under this key is called if the command has fewer keys than ``numkeys`` says. It
may raise its own error, which then replaces the usual syntax error.
"""
CAPITALS = "in capitals"
"""
A special key in ``kinds``, the dictionary of functions that convert a command's arguments.

The function stored under this key converts a word to capitals, so that the word can be compared
with the keywords of options.
"""

NO_INTEGER = Failure("ERR value is not an integer or out of range")
NO_TIME_OF_DAY = "ERR the time of day is missing, which only a server that is asked can add"
SYNTAX = "ERR syntax error"

_ELEMENTS = ("element", "pivot", "member", "field")
_INTEGER = re.compile(r"0|-?[1-9][0-9]{,18}")


def capitals(word: str) -> str:
    """
    Return *word* in capitals if it is ASCII, or else unchanged.

    Other words are left alone because ``str.upper`` would turn some of them into valid keywords.

    >>> capitals("get"), capitals("\N{LATIN SMALL LIGATURE FI}rst") == "FIRST"
    ('GET', False)
    """
    return word.upper() if word.isascii() else word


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


def at_least(
    least: int, error: str, parse: Callable[[str], int | None] = integer
) -> Callable[[str], int]:
    """
    Return a converter for an integer argument that must be *least* or more.

    The converter reads the argument with *parse*. It raises FailedError with the text *error* if
    the number is too low, or if *parse* returns None.
    """

    def checked(word: str) -> int:
        number = parse(word)
        if number is None or number < least:
            raise FailedError(error)
        return number

    return checked


def database_number(word: str, databases: range = DATABASES) -> int:
    """Parse the number of one of the *databases*, or raise FailedError."""
    if whole(word) not in databases:
        raise FailedError("ERR DB index is out of range")
    return int(word)


class Time(NamedTuple):
    """Describes how to convert an argument that gives an expiry."""

    unit: int
    """The microseconds in one unit of the argument."""
    is_absolute: bool = False
    """Whether the argument is a Unix time, and not a duration."""
    may_be_negative: bool = False
    """Whether zero and negative numbers are valid."""
    may_overflow: bool = False
    """
    Whether to accept a Unix time that does not fit into 64 bits when converted to milliseconds. Old
    versions of the commands accepted such times.
    """

    def span(self, word: str, name: str, now: int | None) -> Span:
        """
        Convert *word*, an argument of the command *name*, into a time to live.

        *now* is the Unix time in milliseconds, which an absolute time needs.
        """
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
"""A converter for an argument. It raises FailedError if the argument is invalid."""
_Word: TypeAlias = tuple[Kind, Any]
"""A converter and its input, which is a word, a tuple of words, or None for an omitted option."""


def short(what: str, characters_max: int, unpacked: Callable[[str], str] = str) -> Kind:
    """
    Return a converter that refuses a text with more than *characters_max* characters.

    A text may be longer in its encoded form than it really is. So a text that seems too long is
    decoded with the function *unpacked*, and measured again. *what* names the argument in the error
    message.
    """

    def checked(text: str) -> str:
        if len(text) > characters_max and len(unpacked(text)) > characters_max:
            raise FailedError(f"ERR a {what} has at most {characters_max} characters")
        return text

    return checked


KINDS: Mapping[str, Kind] = {
    "key": short("key", KEY_CHARACTERS_MAX, lambda name: as_escaped(split_name(name)[1])),
    "database": database_number,
    "pattern": short("pattern", PATTERN_CHARACTERS_MAX, as_escaped),
    "seconds": Time(SECOND),
    "milliseconds": Time(MILLISECOND),
    "unix-seconds": Time(SECOND, is_absolute=True),
    "unix-milliseconds": Time(MILLISECOND, is_absolute=True),
    **dict.fromkeys(("increment", "start", "end", "stop", "draw"), whole),
    NUMKEYS: at_least(1, "ERR numkeys should be greater than 0"),
    **dict.fromkeys(_ELEMENTS, as_value),
    CAPITALS: capitals,
}
"""The converters that many commands share, by the argument's name in the usage line."""
VALUES = ("value", "expected", "new", "message", *_ELEMENTS)
"""The names of the arguments that are values. Binary data in these arguments is held in base64."""
SUPPLIED = ("now", "draw", "bytes_max")
"""The names of the optional last arguments that the receiving server fills in."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CountingForm(CommandForm):
    """Describes a command in which one argument says how many keys follow it."""

    numkeys: int
    """The position of the ``numkeys`` argument among the command's arguments, counted from 0."""

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        before, rest = command[1:][self.first_key : self.numkeys], command[1 + self.numkeys :]
        count = max(0, integer(rest[0]) or 0) if rest else 0
        return tuple(dict.fromkeys((*before, *rest[1 : 1 + count])))


class Option(NamedTuple):
    """One option in a usage line, such as ``EX seconds``."""

    place: int
    """Which pair of brackets it stands in, counted from 0."""
    names: list[str]
    """The names of the arguments that follow its keyword."""
    is_per_key: bool
    """Whether its argument comes once for each key that ``numkeys`` counts, as with WEIGHTS."""


class Syntax:
    """
    Parses the commands that one usage line describes.

    >>> from multipaxos.machines.declaring.usage import read_usage
    >>> def parse(line, command):
    ...     return Syntax(read_usage(line)).parse(tuple(command.split()))
    >>> parse("SET key value [NX | XX] [EX seconds]", "SET k v ex 1")
    ['k', 'v', None, Span(microseconds=1000000, moment=None)]
    >>> parse("POP numkeys key [key ...] LEFT|RIGHT", "POP 2 a b left")
    [('a', 'b'), 'LEFT']
    >>> parse("POP key [key ...] end", "POP a b 1")
    ['a', 'b', 1]
    """

    is_dated_first = False
    """
    Whether a server inserts the time of day right after the key, and not at the end.

    XADD needs that, because any words at its end could be the client's data.
    """

    def __init__(
        self,
        usage: Usage,
        kinds: Mapping[str, Kind] = KINDS,
        check: Callable[[Command], None] | None = None,
    ) -> None:
        """
        Set up a parser for the syntax in *usage*, with the argument converters in *kinds*.

        If the function *check* is given, the options are not parsed but passed on as they are.
        *check* then gets the whole command, and must raise FailedError if it is invalid.
        """
        self.usage, self.name, self.kinds, self.check = usage, usage.name, kinds, check
        self.capitals: Callable[[str], str] = self._kind(CAPITALS)
        parts = _with_counted_keys(usage.variants[0])
        brackets = [one.alternatives for one in brackets_in(parts)]
        self.needed = needed_names(parts)
        """The names of the required arguments."""
        self.lead = len(leading_names(parts))
        """How many of the required arguments come before the first brackets."""
        self.repeated = next((one.names for one in parts if isinstance(one, Repetition)), [])
        """The names of the arguments that may be repeated, if there are any."""
        self._brackets = [str(alternatives[0][0]) for alternatives in brackets]
        self.optional = next(filter(str.islower, self._brackets), None)
        """The name of an argument that may be left out and has no keyword, if there is one."""
        self.supplied = self.optional if self.optional in SUPPLIED else None
        """The name of the optional argument if servers fill it in; otherwise None."""
        self.options = {
            str(word): Option(place, needed_names(rest), Repetition in map(type, rest))
            for place, alternatives in enumerate(brackets)
            for word, *rest in alternatives
            if word != self.optional
        }
        """The options, by their keywords."""
        self.draws = self.supplied == "draw" or DRAW in self.options
        """Whether the command needs a random number from the server."""
        self._words_max = words_max(parts)
        self._numkeys = self.needed.index(NUMKEYS) if NUMKEYS in self.needed else None
        self._positional = [self._kind(name) for name in self.needed]
        self._further = [self._kind(name) for name in self.repeated or [self.optional or ""]]
        used = map(self._kind, all_names(parts))
        self.takes_moment = any(isinstance(kind, Time) and kind.is_absolute for kind in used)
        """
        Whether an argument may be an absolute time, so that the command needs the time of day.
        """
        is_plain = self._positional in ([kinds["key"]], [kinds["key"], str])
        is_whole = not (check or self.supplied == "now")
        self.plain_words = 1 + len(self.needed) if is_plain and is_whole else 0
        """
        The number of words in the command's simplest form: 2 for ``NAME key``, 3 for
        ``NAME key value``, and 0 if it has neither form. In these forms, only the key's length
        needs checking.
        """
        has_times = any(isinstance(kind, Time) for kind in self._positional)
        self._is_by_place = is_whole and self._numkeys is None and not has_times
        is_last = self.lead == len(self.needed) or self._numkeys is not None
        assert is_last or self._is_by_place, "only plain arguments may follow a repetition"
        self._unused = [None] * len(self._brackets) if self.repeated else []
        self._kinds_by_words = [self._kinds_for(words) for words in range(WORDS_FEW)]

    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        """Return the command's arity and the positions of its keys, for clients and tools."""
        keys = [place for place, name in enumerate(self.needed) if name.endswith("key")]
        step = len(self.repeated) if "key" in self.repeated else None
        common = {"usage": self.usage.line, "reads": reads, "tells_time": tells_time}
        if self._numkeys is not None:
            first = min([*keys, self._numkeys + 1])
            return CountingForm(
                arguments_min=len(self.needed) + 1,
                arguments_max=None,
                first_key=first,
                last_key=first,
                numkeys=self._numkeys,
                **common,  # type: ignore[arg-type]
            )
        return CommandForm(
            arguments_min=len(self.needed),
            arguments_max=None if self.repeated else int(self._words_max),
            first_key=keys[0] if keys else None,
            last_key=self.lead - len(self.needed) - step if step else max(keys, default=0),
            key_step=step or 1,
            **common,  # type: ignore[arg-type]
        )

    def is_value(self, place: int) -> bool:
        """Tell whether the argument at index *place* is a data value, as opposed to, say, a key."""
        if self.repeated and self.options:
            # This also reports options and numbers as values. That does no harm, because ASCII text
            # is encoded in the same way whether it is a value or not.
            return place >= self.lead
        further = place - len(self.needed)
        if further < 0:
            return self.needed[place] in VALUES
        return bool(self.repeated) and self.repeated[further % len(self.repeated)] in VALUES

    def undated(self, command: Command) -> tuple[Command, int | None]:
        """Remove ``NOW <time of day>`` from *command*; return the rest and that time (or None)."""
        is_dated = self.takes_moment and command[1 + len(self.needed) :][-2:-1] == (NOW,)
        now = integer(command[-1]) if is_dated else None
        return (command, None) if now is None else (command[:-2], now)

    def with_draw(self, command: Command, draw: int) -> Command:
        """Return *command* with the random number *draw* appended, unless it already has one."""
        rest = command[1 + len(self.needed) :]
        if self.supplied:
            return command if rest else (*command, str(draw))
        lacks_draw = len(command) > len(self.needed) and DRAW not in map(self.capitals, rest)
        return (*command, DRAW, str(draw)) if lacks_draw else command

    def given(self, command: Command) -> list[str]:
        """
        Return the optional parts that the valid *command* has.

        Each is named by the first word in its brackets in the usage line.
        """
        is_bare = len(command) == 1 + len(self.needed)
        found = zip(
            self._brackets, () if is_bare else self.parse(command)[self.lead :], strict=False
        )
        return [name for name, argument in found if argument is not None]

    def parse(self, command: Command) -> Sequence[Any]:
        """
        Return the arguments of *command*, converted; raise FailedError if it is invalid.

        Each pair of brackets in the usage line gives one item of the result:

        - None, if the option was left out;
        - the option's keyword, if the option has no arguments;
        - the option's argument, if it has one;
        - a tuple of the option's arguments, if it has several.

        The keys that ``numkeys`` counts are returned together as one tuple.
        """
        if len(command) == self.plain_words and len(command[1]) <= KEY_CHARACTERS_MAX:
            return command[1:]
        words = len(command)
        kinds = self._kinds_by_words[words] if words < WORDS_FEW else self._kinds_for(words)
        if kinds and not (self._unused and self.capitals(command[1 + self.lead]) in self.options):
            # A shortcut for a command without options, whose arguments are converted by position.
            arguments: list[Any] = [*map(call, kinds, command[1:])]
            if self._unused:
                arguments[self.lead : self.lead] = self._unused
            return arguments
        command, now = self.undated(command) if self.takes_moment else (command, None)
        arguments = []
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

    def _kinds_for(self, words: int) -> list[Any]:
        """
        Return the converter for each argument of a command that has this number of *words*.

        Return an empty list if the converters depend on more than the positions of the words, for
        example on options.
        """
        further = words - 1 - len(self.needed)
        count, rest = divmod(further, len(self.repeated)) if self.repeated else (0, further)
        if not self._is_by_place or count < 0 or rest:
            return []
        lead = self.lead
        return self._positional[:lead] + self._further * count + self._positional[lead:]

    def _words_in(self, command: Command) -> Iterable[_Word]:
        """Return a (converter, input) pair for each argument, in the order of the usage line."""
        if len(command) <= len(self.needed) + (self._numkeys is not None):
            raise self._wrong_number()
        if self._numkeys is not None:
            return self._counted_words_in(command, 1 + self._numkeys)
        needed = zip(self._positional[: self.lead], command[1:], strict=False)
        if self.repeated and self.options:
            return chain(needed, self._options_before_repetition(command[1 + self.lead :]))
        rest = command[1 + len(self.needed) :]
        if len(rest) % len(self.repeated) if self.repeated else len(command) > 1 + self._words_max:
            raise self._wrong_number()
        if self.supplied == "now" and not rest:
            raise FailedError(NO_TIME_OF_DAY)
        if not rest:
            return needed
        if self.options and self.check is None:
            return chain(needed, self._options_in(rest))
        return chain(needed, zip(cycle(self._further), rest))

    def _counted_words_in(self, command: Command, place: int) -> Iterable[_Word]:
        count = self._kind(NUMKEYS)(command[place])
        end, after = place + 1 + count, len(self.needed) - place
        if len(command) < end + after:
            self._kind(MISSING_KEYS)(command[place])
            raise FailedError(SYNTAX)
        return [
            *zip(self._positional, command[1:place], strict=False),
            (partial(_each, [self._kind("key")]), command[place + 1 : end]),
            *zip(self._positional[place:], command[end:], strict=False),
            *self._options_in(command[end + after :], count),
        ]

    def _options_before_repetition(self, words: Command) -> Iterable[_Word]:
        options = tuple(takewhile(self.options.__contains__, map(self.capitals, words)))
        rest = words[len(options) :]
        if not rest or len(rest) % len(self.repeated):
            raise FailedError(SYNTAX)
        return chain(self._options_in(options), zip(cycle(self._further), rest))

    def _options_in(self, words: Command, numkeys: int = 0) -> list[_Word]:
        """
        Parse the options in *words* into a list of (converter, input) pairs.

        The list has one item for each bracketed group in the usage line. An option that takes one
        argument per key, such as WEIGHTS, consumes *numkeys* arguments.
        """
        chosen: list[_Word] = [(str, None)] * len(self._brackets)
        left = iter(words)
        if self.optional and self.capitals(words[0]) != DRAW:
            chosen[0] = self._further[0], next(left)
        for word in map(self.capitals, left):
            if word not in self.options:
                raise FailedError(SYNTAX)
            place, names, is_per_key = self.options[word]
            count = numkeys if is_per_key else len(names)
            arguments = tuple(islice(left, count))
            if len(arguments) < count or chosen[place][1] is not None:
                raise FailedError(SYNTAX)
            if is_per_key or count > 1:
                chosen[place] = partial(_each, [*map(self._kind, names)]), arguments
            else:
                chosen[place] = (self._kind(names[0]), arguments[0]) if names else (str, word)
        return chosen

    def _kind(self, name: str) -> Any:
        if "|" in name:
            return partial(self._one_of, name.split("|"))
        return self.kinds.get("key" if name.endswith("key") else name, str)

    def _one_of(self, choices: Sequence[str], word: str) -> str:
        """Return *word* in capitals, or raise FailedError unless it is among the *choices*."""
        if (chosen := self.capitals(word)) not in choices:
            raise FailedError(SYNTAX)
        return chosen

    def _wrong_number(self) -> FailedError:
        return FailedError(f"ERR wrong number of arguments for '{self.name.lower()}' command")


def _with_counted_keys(parts: Parts) -> Parts:
    """Return *parts* with ``numkeys`` and its keys merged into the single part :data:`NUMKEYS`."""
    for place in range(len(parts)):
        if parts[place : place + 2] == ["numkeys", Repetition(["key"], least=1)]:
            return [*parts[:place], NUMKEYS, *parts[place + 2 :]]
    return parts


def _each(kinds: Sequence[Callable[[str], Any]], words: Command) -> tuple[Any, ...]:
    return tuple([kind(word) for kind, word in zip(cycle(kinds), words)])
