"""
Parses the commands that are too irregular for :class:`CommandParser`, such as those on streams.

A usage line gives a command's syntax, as in Redis's manual: ``[...]`` is optional, and ``<...>`` is
required. Here, brackets may be nested and stand anywhere, and there may be subcommands. Two
repetitions in a row must have the same length, like the keys and ids of XREAD. The command's
function gets one dictionary with all arguments by name.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.machines.declaring.command_parser import (
    CONVERTERS,
    NOW_KEYWORD,
    SYNTAX_ERROR,
    VALUE_ARGUMENTS,
    CommandParser,
    Converter,
)
from multipaxos.machines.declaring.usage import (
    CommandUsage,
    OptionGroup,
    SyntaxElement,
    SyntaxElements,
    all_names,
    arguments_min,
    leading_names,
)
from multipaxos.machines.internal_errors import report_deterministic_bug
from multipaxos.machines.state_machine import Command, CommandFailedError, CommandForm

ParsedArguments: TypeAlias = dict[str, Any]
"""
A parsed command: a dictionary from each argument's name to its value.

Each keyword that is present maps to True. The arguments of a repetition such as ``field value
[field value ...]`` form one tuple, which is stored under the first name (``field``).
"""
FINAL_CHECK = "whole command"
"""
A special key in ``converters``, the dictionary of functions that convert a command's arguments.

The function stored under this key is called last, with all parsed arguments. It can check them
against each other, or convert them further.
"""
UNBALANCED_ERROR = "unbalanced"
"""
A special key in ``converters``, the dictionary of functions that convert a command's arguments.

The function stored under this key is called if two lists of arguments must be equally long but are
not, such as the keys and ids of XREAD. It gets the command's name, and returns the error text.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class MovableKeysForm(CommandForm):
    """Describes a command whose keys have no fixed positions, so they must be found by parsing."""

    grammar: "GrammarParser"

    @override
    def keys(self, command: Command) -> tuple[str, ...]:
        try:
            return tuple(dict.fromkeys(self.grammar.split(command)["key"]))
        except CommandFailedError:
            return ()
        except Exception as error:  # noqa: BLE001 - the command fails in the same way
            report_deterministic_bug(error)  # Our own bug, which every server hits alike.
            return ()


class GrammarParser(CommandParser):
    """
    Parses a command by matching its arguments against its syntax, given as a usage line.

    If the command has subcommands, each of them has its own usage line.

    >>> from multipaxos.machines.declaring.usage import parse_usage
    >>> usage = parse_usage("CUT key <AT [~] start> [ALL] field [field ...]")
    >>> GrammarParser(usage).parse(("CUT", "k", "at", "1", "f"))
    [{'key': 'k', 'AT': True, 'start': 1, 'field': ('f',)}]
    """

    def __init__(
        self,
        usage: CommandUsage,
        converters: Mapping[str, Converter] = CONVERTERS,
        _check: Callable[[Command], None] | None = None,
    ) -> None:
        """
        Set up a parser for the syntax in *usage*.

        The base class gets only the arguments that come before the first bracket.
        """
        variants = usage.variants
        self._subcommands = {elements[0]: elements for elements in variants if variants[1:]}
        leading = ["subcommand", "key"] if self._subcommands else leading_names(variants[0])
        super().__init__(usage._replace(variants=[[*leading]]), converters)
        names = [name for elements in variants for name in all_names(elements)]
        self.usage = usage
        self.fast_path_length = 0  # No number of arguments lets a call skip parsing.
        # The receiving server adds ``NOW <Unix time>``, so that all servers use the same time.
        self.takes_unix_time = NOW_KEYWORD in names
        self.has_time_after_key = names[:2] == ["key", NOW_KEYWORD]
        self._has_values = any(name in VALUE_ARGUMENTS for name in names)
        self._arguments_min = min(map(arguments_min, variants))

    @override
    def form(self, *, reads: bool, tells_time: bool) -> CommandForm:
        """Return the command's arity and keys. *tells_time*: its result depends on the time."""
        common: dict[str, Any] = {
            "usage": self.usage.line,
            "reads": reads,
            "tells_time": tells_time,
            "arguments_min": self._arguments_min,
            "arguments_max": None,
        }
        if "key" in self.required:
            index = self.required.index("key")
            return CommandForm(first_key=index, last_key=index, **common)
        index = len(self.required) + 1
        return MovableKeysForm(first_key=index, last_key=index, grammar=self, **common)

    @override
    def is_value(self, index: int) -> bool:
        """Return whether the argument at *index* may be user data, held in base64 if binary."""
        return self._has_values and index >= len(self.required)

    @override
    def present_options(self, command: Command) -> list[str]:
        """Return the names of the arguments and the keywords that the valid *command* has."""
        return [*self.split(command)]

    @override
    def parse(self, command: Command) -> Sequence[Any]:
        """Return a list with one item: a dictionary of the converted arguments of *command*."""
        parsed = self.split(command)
        converters: Mapping[str, Any] = self.converters
        for name, argument in parsed.items():
            if converter := converters.get(name):
                if type(argument) is tuple:
                    parsed[name] = tuple(map(converter, argument))
                else:
                    parsed[name] = converter(argument)
        if FINAL_CHECK in converters:
            converters[FINAL_CHECK](parsed)
        return [parsed]

    def split(self, command: Command) -> ParsedArguments:
        """Return the arguments of *command* by name, unconverted; fail if it is invalid."""
        if len(command) <= self._arguments_min:
            raise self._arity_error()
        parsed: ParsedArguments = {}
        if self._match(self._select_subcommand(command), command, 1, parsed) < len(command):
            raise CommandFailedError(SYNTAX_ERROR)
        return parsed

    def _select_subcommand(self, command: Command) -> SyntaxElements:
        if not self._subcommands:
            return self.usage.variants[0]
        elements = self._subcommands.get(self.to_upper(command[1]))
        if elements is None:
            raise CommandFailedError(
                f"ERR unknown subcommand '{command[1][:128]}'. Try {self.name} HELP."
            )
        extra_count = len(command) - 1 - arguments_min(elements)
        if extra_count < 0 or (extra_count and isinstance(elements[-1], str)):
            name = f"{self.name}|{elements[0]}".lower()
            raise CommandFailedError(f"ERR wrong number of arguments for '{name}' command")
        return elements

    def _match(
        self, elements: SyntaxElements, arguments: Command, position: int, parsed: ParsedArguments
    ) -> int:
        """
        Match *elements* of the usage line against *arguments*, from the index *position* on.

        Add what matches to *parsed*, and return the index of the first argument that is left.
        """
        for index, element in enumerate(elements):
            if isinstance(element, str):
                if position == len(arguments) or element in parsed:
                    raise CommandFailedError(SYNTAX_ERROR)
                parsed[element] = arguments[position]
                if not element.islower():
                    parsed[self._parse_choice(element.split("|"), arguments[position])] = True
                position += 1
            elif isinstance(element, OptionGroup):
                position = self._match_options(element, arguments, position, parsed)
            else:
                following = elements[index + 1 : index + 2]
                matched = self._match_repetition(arguments[position:], *following)
                parsed[element.names[0]] = matched
                if len(element.names) > 1 and (not matched or len(matched) % len(element.names)):
                    raise self._arity_error()
                position += len(matched)
        return position

    def _match_options(
        self, options: OptionGroup, arguments: Command, position: int, parsed: ParsedArguments
    ) -> int:
        by_keyword = options.by_keyword
        while position < len(arguments):
            option = by_keyword.get(self._as_keyword(arguments[position]))
            if not option:
                break
            position = self._match(option, arguments, position, parsed)
        for alternatives, is_required in options.brackets:
            if is_required and not any(alternative[0] in parsed for alternative in alternatives):
                raise CommandFailedError(SYNTAX_ERROR)
        if "" in by_keyword and position < len(arguments):
            return self._match(by_keyword[""], arguments, position, parsed)
        return position

    def _match_repetition(
        self, arguments: Command, following: SyntaxElement | None = None
    ) -> Command:
        """
        Return the leading *arguments* that match a repetition, such as ``key [key ...]``.

        *following* is the next part of the usage line. If it is a group of options, the repetition
        ends at the first argument that is one of their keywords. If it is another repetition, each
        of the two gets half of the arguments.
        """
        if isinstance(following, OptionGroup):
            for index, argument in enumerate(arguments):
                if self._as_keyword(argument) in following.by_keyword:
                    return arguments[:index]
            return arguments
        if following and (not arguments or len(arguments) % 2):
            raise CommandFailedError(self._converter(UNBALANCED_ERROR)(self.name))
        return arguments[: len(arguments) // 2] if following else arguments

    def _as_keyword(self, text: str) -> str:
        """
        Return *text* in upper case, to look it up among the keywords of options.

        A long string is cut short, since no keyword is long. An empty string becomes a space, so
        that it does not match an option without a keyword, which is listed under the empty string.
        """
        return self.to_upper(text[:32]) or " "
