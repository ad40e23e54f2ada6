"""
Parses a command by its usage line (such as ``GET key``), and derives its arity and key positions.

A converter checks and converts one argument. The argument's name in the usage line decides which
converter is used. A name that ends with ``key`` is treated as a key. The names in
:data:`CONVERTERS` get the converters listed there. Other arguments are passed as they are.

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
    CommandUsage,
    Repetition,
    SyntaxElements,
    all_names,
    arguments_max,
    leading_names,
    outer_brackets,
    required_names,
)
from multipaxos.machines.keyspace.databases import DATABASES, split_qualified_key
from multipaxos.machines.keyspace.entries import (
    INTEGER_MAX,
    MILLISECOND,
    SECOND,
    TTL_MICROSECONDS_MAX,
    TimeToLive,
)
from multipaxos.machines.state_machine import Command, CommandFailedError, CommandForm, Failure
from multipaxos.machines.texts import as_escaped, as_value
from multipaxos.machines.texts.patterns import PATTERN_CHARACTERS_MAX

KEY_CHARACTERS_MAX = 4096
KEY_VALUE_COMMAND_LENGTH = 3
"""The length of a command that has only its name, a key and a value."""
PRECOMPUTED_LENGTHS = 16
"""For commands shorter than this, the parser precomputes how to convert each argument."""

NOW_KEYWORD = "NOW"
"""
The keyword in ``NOW <current time>``, which a server adds to a command that has an absolute time.

The replicated state machine does not know the time of day, so the server that receives the command
supplies it from its own clock. For an expiry, the key's time to live is then the absolute time
minus the time after NOW.
"""

SEED_KEYWORD = "DRAW"
"""
The keyword before the random number that the receiving server appends to a command such as SPOP.

With it, all servers pick the same elements.
"""
NUMKEYS = "numkeys key [key ...]"
"""
The part of a usage line that stands for a count followed by that many keys.

The parser treats it as one argument. The function ``CONVERTERS[NUMKEYS]`` checks the count.
"""
MISSING_KEYS = "missing keys"
"""
A special key in ``converters``, the dictionary of functions that convert a command's arguments.

The function stored under this key is called if the command has fewer keys than ``numkeys`` says. It
may raise its own error, which then replaces the usual syntax error.
"""
UPPERCASE_KEYWORD = "in capitals"
"""
A special key in ``converters``, the dictionary of functions that convert a command's arguments.

The function stored under this key converts an argument to upper case, so that the argument can be
compared with the keywords of options.
"""

NOT_AN_INTEGER = Failure("ERR value is not an integer or out of range")
NO_TIME_OF_DAY = "ERR the time of day is missing, which only a server that is asked can add"
SYNTAX_ERROR = "ERR syntax error"

_ELEMENT_ARGUMENTS = ("element", "pivot", "member", "field")
_INTEGER = re.compile(r"0|-?[1-9][0-9]{,18}")


def ascii_upper(argument: str) -> str:
    """
    Return *argument* in upper case if it is ASCII, or else unchanged.

    Other arguments are left alone because ``str.upper`` would turn some of them into valid
    keywords.

    >>> ascii_upper("get"), ascii_upper("\N{LATIN SMALL LIGATURE FI}rst") == "FIRST"
    ('GET', False)
    """
    return argument.upper() if argument.isascii() else argument


def try_parse_int(text: str) -> int | None:
    """Parse *text* as an integer by Redis's rules; None if it is invalid."""
    number = int(text) if _INTEGER.fullmatch(text) else None
    if number is not None and -INTEGER_MAX - 1 <= number <= INTEGER_MAX:
        return number
    return None


def parse_int(text: str) -> int:
    """Parse *text* as an integer, or raise CommandFailedError."""
    number = try_parse_int(text)
    if number is None:
        raise CommandFailedError(NOT_AN_INTEGER.text)
    return number


def int_at_least(
    minimum: int, error: str, parse: Callable[[str], int | None] = try_parse_int
) -> Callable[[str], int]:
    """
    Return a converter for an integer argument that must be *minimum* or more.

    The converter reads the argument with *parse*. It raises CommandFailedError with the message
    *error* if the number is too low, or if *parse* returns None.
    """

    def convert(argument: str) -> int:
        number = parse(argument)
        if number is None or number < minimum:
            raise CommandFailedError(error)
        return number

    return convert


def parse_database(argument: str, databases: range = DATABASES) -> int:
    """Parse the number of one of the *databases*, or raise CommandFailedError."""
    if parse_int(argument) not in databases:
        raise CommandFailedError("ERR DB index is out of range")
    return int(argument)


class ExpiryConverter(NamedTuple):
    """Describes how to convert an argument that gives an expiry."""

    unit_microseconds: int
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

    def parse_ttl(self, argument: str, name: str, now: int | None) -> TimeToLive:
        """
        Convert *argument*, an argument of the command *name*, into a time to live.

        *now* is the Unix time in milliseconds, which an absolute time needs.
        """
        number = parse_int(argument)
        unix_ms = number * self.unit_microseconds // MILLISECOND
        if self.is_absolute:
            is_too_long = not (self.may_overflow or -INTEGER_MAX - 1 <= unix_ms <= INTEGER_MAX)
        else:
            is_too_long = abs(number) * self.unit_microseconds > TTL_MICROSECONDS_MAX
        if is_too_long or (number < 1 and not self.may_be_negative):
            raise CommandFailedError(f"ERR invalid expire time in '{name.lower()}' command")
        if not self.is_absolute:
            return TimeToLive(number * self.unit_microseconds)
        if now is None:
            raise CommandFailedError(NO_TIME_OF_DAY)
        unix_ms = min(unix_ms, INTEGER_MAX)
        ttl_ms = min(unix_ms - now, TTL_MICROSECONDS_MAX // MILLISECOND)
        return TimeToLive(ttl_ms * MILLISECOND, unix_ms)


Converter: TypeAlias = Callable[[str], Any] | ExpiryConverter
"""A converter for an argument. It raises CommandFailedError if the argument is invalid."""
_Conversion: TypeAlias = tuple[Converter, Any]
"""A converter and its input: an argument, a tuple of arguments, or None for an omitted option."""


def length_limited(
    argument_name: str, characters_max: int, decode: Callable[[str], str] = str
) -> Converter:
    """
    Return a converter that refuses a string with more than *characters_max* characters.

    A string may be longer in its encoded form than it really is. So a string that seems too long is
    decoded with the function *decode*, and measured again. *argument_name* names the argument in
    the error message.
    """

    def convert(text: str) -> str:
        if len(text) > characters_max and len(decode(text)) > characters_max:
            raise CommandFailedError(
                f"ERR a {argument_name} has at most {characters_max} characters"
            )
        return text

    return convert


CONVERTERS: Mapping[str, Converter] = {
    # A key is measured without its database prefix, and with one character for each non-UTF-8 byte.
    "key": length_limited(
        "key", KEY_CHARACTERS_MAX, lambda name: as_escaped(split_qualified_key(name)[1])
    ),
    "database": parse_database,
    "pattern": length_limited("pattern", PATTERN_CHARACTERS_MAX, as_escaped),
    "seconds": ExpiryConverter(SECOND),
    "milliseconds": ExpiryConverter(MILLISECOND),
    "unix-seconds": ExpiryConverter(SECOND, is_absolute=True),
    "unix-milliseconds": ExpiryConverter(MILLISECOND, is_absolute=True),
    **dict.fromkeys(("increment", "start", "end", "stop", "draw"), parse_int),
    NUMKEYS: int_at_least(1, "ERR numkeys should be greater than 0"),
    **dict.fromkeys(_ELEMENT_ARGUMENTS, as_value),  # Converts binary data to base64.
    UPPERCASE_KEYWORD: ascii_upper,
}
"""The converters that many commands share, by the argument's name in the usage line."""
VALUE_ARGUMENTS = ("value", "expected", "new", "message", *_ELEMENT_ARGUMENTS)
"""The names of the arguments that are values. Binary data in these arguments is held in base64."""
INJECTED_ARGUMENTS = ("now", "draw", "bytes_max")
"""The optional last arguments that the receiving server fills in: time, seed and size limit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NumkeysForm(CommandForm):
    """Describes a command in which one argument says how many keys follow it."""

    numkeys_index: int
    """The position of the ``numkeys`` argument among the command's arguments, counted from 0."""

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        before = command[1:][self.first_key : self.numkeys_index]
        rest = command[1 + self.numkeys_index :]
        count = max(0, try_parse_int(rest[0]) or 0) if rest else 0
        return tuple(dict.fromkeys((*before, *rest[1 : 1 + count])))


class Option(NamedTuple):
    """One option in a usage line, such as ``EX seconds``."""

    bracket_index: int
    """Which pair of brackets it stands in, counted from 0."""
    names: list[str]
    """The names of the arguments that follow its keyword."""
    is_per_key: bool
    """Whether its argument comes once for each key that ``numkeys`` counts, as with WEIGHTS."""


class CommandParser:
    """
    Parses the commands that one usage line describes.

    >>> from multipaxos.machines.declaring.usage import parse_usage
    >>> def parse(line, command):
    ...     return CommandParser(parse_usage(line)).parse(tuple(command.split()))
    >>> parse("SET key value [NX | XX] [EX seconds]", "SET k v ex 1")
    ['k', 'v', None, TimeToLive(microseconds=1000000, unix_ms=None)]
    >>> parse("POP numkeys key [key ...] LEFT|RIGHT", "POP 2 a b left")
    [('a', 'b'), 'LEFT']
    >>> parse("POP key [key ...] end", "POP a b 1")
    ['a', 'b', 1]
    """

    has_time_after_key = False
    """
    Whether a server inserts the time of day right after the key, and not at the end.

    XADD needs that, because any arguments at its end could be the client's data.
    """

    def __init__(
        self,
        usage: CommandUsage,
        converters: Mapping[str, Converter] = CONVERTERS,
        check: Callable[[Command], None] | None = None,
    ) -> None:
        """
        Set up a parser for the syntax in *usage*.

        If the function *check* is given, the options are not parsed but passed on as they are.
        *check* then gets the whole command, and must raise CommandFailedError if it is invalid.
        """
        self.usage = usage
        self.name = usage.name
        self.converters = converters
        self.check = check
        self.to_upper: Callable[[str], str] = self._converter(UPPERCASE_KEYWORD)
        elements = _merge_numkeys(usage.variants[0])
        brackets = [item.alternatives for item in outer_brackets(elements)]
        self.required = required_names(elements)
        """The names of the required arguments."""
        self.leading_count = len(leading_names(elements))
        """How many of the required arguments come before the first brackets."""
        self.repeated = next((item.names for item in elements if isinstance(item, Repetition)), [])
        """The names of the arguments that may be repeated, if there are any."""
        self._brackets = [str(alternatives[0][0]) for alternatives in brackets]
        self.optional = next(filter(str.islower, self._brackets), None)
        """The name of an argument that may be left out and has no keyword, if there is one."""
        self.injected = self.optional if self.optional in INJECTED_ARGUMENTS else None
        """The name of the optional argument if servers fill it in; otherwise None."""
        self.options = {
            str(keyword): Option(index, required_names(rest), Repetition in map(type, rest))
            for index, alternatives in enumerate(brackets)
            for keyword, *rest in alternatives
            if keyword != self.optional
        }
        """The options, by their keywords."""
        self.needs_seed = self.injected == "draw" or SEED_KEYWORD in self.options
        """Whether the command needs a random number from the server."""
        self._arguments_max = arguments_max(elements)
        self._numkeys_index = self.required.index(NUMKEYS) if NUMKEYS in self.required else None
        self._required_converters = [self._converter(name) for name in self.required]
        extra_names = self.repeated or [self.optional or ""]
        self._extra_converters = [self._converter(name) for name in extra_names]
        used = map(self._converter, all_names(elements))
        self.takes_unix_time = any(
            isinstance(converter, ExpiryConverter) and converter.is_absolute for converter in used
        )
        """
        Whether an argument may be an absolute time, so that the command needs the time of day.
        """
        has_fast_path = self._required_converters in ([converters["key"]], [converters["key"], str])
        needs_no_check = not (check or self.injected == "now")
        self.fast_path_length = 1 + len(self.required) if has_fast_path and needs_no_check else 0
        """
        The length of the command's simplest form: 2 for ``NAME key``, 3 for
        ``NAME key value``, and 0 if it has neither form. In these forms, only the key's length
        needs checking.
        """
        has_times = any(
            isinstance(converter, ExpiryConverter) for converter in self._required_converters
        )
        self._is_positional = needs_no_check and self._numkeys_index is None and not has_times
        has_no_trailing = (
            self.leading_count == len(self.required) or self._numkeys_index is not None
        )
        assert has_no_trailing or self._is_positional, (
            "only plain arguments may follow a repetition"
        )
        self._omitted_options = [None] * len(self._brackets) if self.repeated else []
        self._converters_by_length = [
            self._converters_for(length) for length in range(PRECOMPUTED_LENGTHS)
        ]

    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        """
        Return the command's arity and the positions of its keys, for clients and tools.

        *reads* means that it is read-only, and *tells_time* that its result depends on the time.
        """
        keys = [index for index, name in enumerate(self.required) if name.endswith("key")]
        step = len(self.repeated) if "key" in self.repeated else None
        common = {"usage": self.usage.line, "reads": reads, "tells_time": tells_time}
        if self._numkeys_index is not None:
            first = min([*keys, self._numkeys_index + 1])
            return NumkeysForm(
                arguments_min=len(self.required) + 1,
                arguments_max=None,
                first_key=first,
                last_key=first,
                numkeys_index=self._numkeys_index,
                **common,  # type: ignore[arg-type]
            )
        trailing_count = len(self.required) - self.leading_count
        last_key = -trailing_count - step if step else max(keys, default=0)
        return CommandForm(
            arguments_min=len(self.required),
            arguments_max=None if self.repeated else int(self._arguments_max),
            first_key=keys[0] if keys else None,
            last_key=last_key,
            key_step=step or 1,
            **common,  # type: ignore[arg-type]
        )

    def is_value(self, index: int) -> bool:
        """Return whether the argument at *index* is a data value, as opposed to, say, a key."""
        if self.repeated and self.options:
            # This also reports options and numbers as values. That does no harm, because ASCII text
            # is encoded in the same way whether it is a value or not.
            return index >= self.leading_count
        extra_count = index - len(self.required)
        if extra_count < 0:
            return self.required[index] in VALUE_ARGUMENTS
        repeated = self.repeated
        return bool(repeated) and repeated[extra_count % len(repeated)] in VALUE_ARGUMENTS

    def split_current_time(self, command: Command) -> tuple[Command, int | None]:
        """Remove ``NOW <time of day>`` from *command*; return the rest and that time (or None)."""
        if self.takes_unix_time and command[1 + len(self.required) :][-2:-1] == (NOW_KEYWORD,):
            now = try_parse_int(command[-1])
            return (command, None) if now is None else (command[:-2], now)
        return command, None

    def with_seed(self, command: Command, seed: int) -> Command:
        """Return *command* with the random number *seed* appended, unless it already has one."""
        rest = command[1 + len(self.required) :]
        if self.injected:
            return command if rest else (*command, str(seed))
        has_required = len(command) > len(self.required)
        lacks_seed = has_required and SEED_KEYWORD not in map(self.to_upper, rest)
        return (*command, SEED_KEYWORD, str(seed)) if lacks_seed else command

    def present_options(self, command: Command) -> list[str]:
        """
        Return the optional parts that the valid *command* has.

        Each is named by the first token in its brackets in the usage line.
        """
        if len(command) == 1 + len(self.required):
            return []
        arguments = self.parse(command)[self.leading_count :]
        options = zip(self._brackets, arguments, strict=False)
        return [name for name, argument in options if argument is not None]

    def parse(self, command: Command) -> Sequence[Any]:
        """
        Return the arguments of *command*, converted; raise CommandFailedError if it is invalid.

        Each pair of brackets in the usage line gives one item of the result:

        - None, if the option was left out;
        - the option's keyword, if the option has no arguments;
        - the option's argument, if it has one;
        - a tuple of the option's arguments, if it has several.

        The keys that ``numkeys`` counts are returned together as one tuple.
        """
        if len(command) == self.fast_path_length and len(command[1]) <= KEY_CHARACTERS_MAX:
            return command[1:]
        length = len(command)
        if length < PRECOMPUTED_LENGTHS:
            converters = self._converters_by_length[length]
        else:
            converters = self._converters_for(length)
        if converters and not (
            self._omitted_options and self.to_upper(command[1 + self.leading_count]) in self.options
        ):
            # A shortcut for a command without options, whose arguments are converted by position.
            arguments: list[Any] = [*map(call, converters, command[1:])]
            if self._omitted_options:
                arguments[self.leading_count : self.leading_count] = self._omitted_options
            return arguments
        command, now = self.split_current_time(command) if self.takes_unix_time else (command, None)
        arguments = []
        for converter, argument in self._conversions(command):
            if argument is None or converter is str:
                arguments.append(argument)
            elif isinstance(converter, ExpiryConverter):
                arguments.append(converter.parse_ttl(argument, self.name, now))
            else:
                arguments.append(converter(argument))
        if now is not None and not any(
            type(item) is TimeToLive and item.unix_ms is not None for item in arguments
        ):
            raise CommandFailedError(SYNTAX_ERROR)
        if self.check is not None:
            self.check(command)
        return arguments

    def _converters_for(self, length: int) -> list[Any]:
        """
        Return the converter for each argument of a command of this *length*, counting its name.

        Return an empty list if the converters depend on more than the positions of the arguments,
        for example on options.
        """
        extra_count = length - 1 - len(self.required)
        if self.repeated:
            count, rest = divmod(extra_count, len(self.repeated))
        else:
            count = 0
            rest = extra_count
        if not self._is_positional or count < 0 or rest:
            return []
        leading_count = self.leading_count
        return (
            self._required_converters[:leading_count]
            + self._extra_converters * count
            + self._required_converters[leading_count:]
        )

    def _conversions(self, command: Command) -> Iterable[_Conversion]:
        """Return a (converter, input) pair for each argument, in the order of the usage line."""
        if len(command) <= len(self.required) + (self._numkeys_index is not None):
            raise self._arity_error()
        if self._numkeys_index is not None:
            return self._numkeys_conversions(command, 1 + self._numkeys_index)
        required = zip(self._required_converters[: self.leading_count], command[1:], strict=False)
        if self.repeated and self.options:
            rest = command[1 + self.leading_count :]
            return chain(required, self._options_before_repetition(rest))
        rest = command[1 + len(self.required) :]
        if self.repeated:
            has_wrong_arity = len(rest) % len(self.repeated) != 0
        else:
            has_wrong_arity = len(command) > 1 + self._arguments_max
        if has_wrong_arity:
            raise self._arity_error()
        if self.injected == "now" and not rest:
            raise CommandFailedError(NO_TIME_OF_DAY)
        if not rest:
            return required
        if self.options and self.check is None:
            return chain(required, self._option_conversions(rest))
        return chain(required, zip(cycle(self._extra_converters), rest))

    def _numkeys_conversions(self, command: Command, index: int) -> Iterable[_Conversion]:
        count = self._converter(NUMKEYS)(command[index])
        end = index + 1 + count
        after = len(self.required) - index
        if len(command) < end + after:
            self._converter(MISSING_KEYS)(command[index])
            raise CommandFailedError(SYNTAX_ERROR)
        return [
            *zip(self._required_converters, command[1:index], strict=False),
            (partial(_convert_each, [self._converter("key")]), command[index + 1 : end]),
            *zip(self._required_converters[index:], command[end:], strict=False),
            *self._option_conversions(command[end + after :], count),
        ]

    def _options_before_repetition(self, arguments: Command) -> Iterable[_Conversion]:
        options = tuple(takewhile(self.options.__contains__, map(self.to_upper, arguments)))
        rest = arguments[len(options) :]
        if not rest or len(rest) % len(self.repeated):
            raise CommandFailedError(SYNTAX_ERROR)
        return chain(self._option_conversions(options), zip(cycle(self._extra_converters), rest))

    def _option_conversions(self, tokens: Command, numkeys: int = 0) -> list[_Conversion]:
        """
        Parse the options in *tokens* into a list of (converter, input) pairs.

        The list has one item for each bracketed group in the usage line. An option that takes one
        argument per key, such as WEIGHTS, consumes *numkeys* arguments.
        """
        conversions: list[_Conversion] = [(str, None)] * len(self._brackets)
        remaining = iter(tokens)
        if self.optional and self.to_upper(tokens[0]) != SEED_KEYWORD:
            conversions[0] = self._extra_converters[0], next(remaining)
        for keyword in map(self.to_upper, remaining):
            if keyword not in self.options:
                raise CommandFailedError(SYNTAX_ERROR)
            index, names, is_per_key = self.options[keyword]
            count = numkeys if is_per_key else len(names)
            arguments = tuple(islice(remaining, count))
            if len(arguments) < count or conversions[index][1] is not None:
                raise CommandFailedError(SYNTAX_ERROR)
            if is_per_key or count > 1:
                convert_all = partial(_convert_each, [*map(self._converter, names)])
                conversions[index] = convert_all, arguments
            elif names:
                conversions[index] = self._converter(names[0]), arguments[0]
            else:
                conversions[index] = str, keyword
        return conversions

    def _converter(self, name: str) -> Any:
        if "|" in name:
            return partial(self._parse_choice, name.split("|"))
        return self.converters.get("key" if name.endswith("key") else name, str)

    def _parse_choice(self, choices: Sequence[str], argument: str) -> str:
        """Return *argument* in upper case; fail unless it is among the *choices*."""
        chosen = self.to_upper(argument)
        if chosen not in choices:
            raise CommandFailedError(SYNTAX_ERROR)
        return chosen

    def _arity_error(self) -> CommandFailedError:
        return CommandFailedError(
            f"ERR wrong number of arguments for '{self.name.lower()}' command"
        )


def _merge_numkeys(elements: SyntaxElements) -> SyntaxElements:
    """Return *elements* with ``numkeys`` and its keys merged into the element :data:`NUMKEYS`."""
    for index in range(len(elements)):
        if elements[index : index + 2] == ["numkeys", Repetition(["key"], minimum=1)]:
            return [*elements[:index], NUMKEYS, *elements[index + 2 :]]
    return elements


def _convert_each(
    converters: Sequence[Callable[[str], Any]], arguments: Command
) -> tuple[Any, ...]:
    return tuple([converter(argument) for converter, argument in zip(cycle(converters), arguments)])
