"""
Parses usage lines, which give a command's syntax, such as ``HDEL key field [field ...]``.

The parsed lines are used to parse commands, to build the manual's lists, and to generate random
workloads. The notation is::

    GET                     a word in upper case is a keyword, and must be given literally
    key                     any other word is the name of an argument
    LEFT|RIGHT              one of these keywords
    [NX | EX seconds]       at most one of these alternatives; brackets may be nested
    <NX | EX seconds>       exactly one of these alternatives
    [field value ...]       this group of arguments, any number of times
    [WEIGHTS weight ...]    the keyword once, and then the argument one or more times

Neighbouring options may be given in any order. Outside brackets, `` | `` separates subcommands.
"""

import re
from collections.abc import Iterator
from functools import cache
from itertools import takewhile
from math import inf
from typing import NamedTuple, TypeAlias

_TOKENS = re.compile(r"[\[\]<>]|[^\[\]<> ]+")


class Repetition(NamedTuple):
    """A group of arguments that may be repeated, such as ``[field value ...]``."""

    names: list[str]
    minimum: int
    """The minimum number of times that the group must be given: 0 or 1."""


class Brackets(NamedTuple):
    """One pair of brackets in a usage line."""

    alternatives: list["SyntaxElements"]
    """The alternatives inside the brackets. In the usage line, they are separated by ``|``."""
    is_required: bool
    """Whether one of the alternatives must be given: true for ``<...>``, false for ``[...]``."""


class OptionGroup(NamedTuple):
    """A series of neighbouring pairs of brackets, whose options may be given in any order."""

    brackets: list[Brackets]
    by_keyword: dict[str, "SyntaxElements"]
    """
    Maps the keyword that begins an alternative, such as ``EX``, to that alternative.

    If an alternative begins with an argument and not a keyword, its key is the empty string.
    """


SyntaxElement: TypeAlias = str | Repetition | OptionGroup
SyntaxElements: TypeAlias = list[SyntaxElement]


class CommandUsage(NamedTuple):
    """A parsed usage line."""

    line: str
    """The text of the usage line."""
    name: str
    """The command's name."""
    variants: list[SyntaxElements]
    """
    The parsed syntax that follows the command's name, with one list for each subcommand.

    For a command without subcommands, there is just one list.
    """


@cache
def parse_usage(line: str) -> CommandUsage:
    """
    Return the structure of a usage *line*. The result is cached, so it must not be changed.

    >>> parse_usage("HDEL key field [field ...]").variants
    [['key', Repetition(names=['field'], minimum=1)]]
    """
    name, *tokens = _TOKENS.findall(line)
    return CommandUsage(line, name, _parse_alternatives(iter(tokens)))


def subcommand_of(elements: SyntaxElements) -> str:
    """Return the keyword with which *elements* begin, or the empty string if there is none."""
    first = elements[0] if elements else ""
    if isinstance(first, str) and first.isupper() and "|" not in first:
        return first
    return ""


def required_names(elements: SyntaxElements) -> list[str]:
    """Return the mandatory keywords and argument names in *elements*, ignoring ``<...>``."""
    names = []
    for element in elements:
        if isinstance(element, str):
            names.append(element)
        elif isinstance(element, Repetition):
            names += element.names * element.minimum
    return names


def leading_names(elements: SyntaxElements) -> list[str]:
    """Return the keywords and argument names in *elements* that precede the first brackets."""
    count = len([*takewhile(lambda element: isinstance(element, str), elements)])
    return required_names(elements[: count + 1])


def outer_brackets(elements: SyntaxElements) -> list[Brackets]:
    """Return the outermost bracket pairs in *elements*, omitting repetitions like ``[key ...]``."""
    return [
        brackets
        for element in elements
        if isinstance(element, OptionGroup)
        for brackets in element.brackets
    ]


def all_names(elements: SyntaxElements) -> Iterator[str]:
    """Yield all keywords and argument names in *elements*, including those in nested brackets."""
    for element in elements:
        if isinstance(element, OptionGroup):
            for brackets in element.brackets:
                for alternative in brackets.alternatives:
                    yield from all_names(alternative)
        elif isinstance(element, str):
            yield element
        else:
            yield from element.names


def arguments_min(elements: SyntaxElements) -> int:
    """Return the smallest number of arguments, counting keywords, that can match *elements*."""
    count = len(required_names(elements))
    for brackets in outer_brackets(elements):
        if brackets.is_required:
            count += min(map(arguments_min, brackets.alternatives))
    return count


def arguments_max(elements: SyntaxElements) -> float:
    """
    Return the largest number of arguments, counting keywords, that can match *elements*.

    The result is infinite if an argument may be repeated.
    """
    if any(isinstance(element, Repetition) for element in elements):
        return inf
    count: float = len(required_names(elements))
    for brackets in outer_brackets(elements):
        count += max(map(arguments_max, brackets.alternatives))
    return count


def _parse_alternatives(tokens: Iterator[str]) -> list[SyntaxElements]:
    """Consume *tokens* up to a closing bracket, and return the parsed alternatives."""
    alternatives: list[SyntaxElements] = [[]]
    for lexeme in takewhile(lambda lexeme: lexeme not in ("]", ">"), tokens):
        if lexeme == "|":
            alternatives.append([])
        elif lexeme == "...":
            alternatives[-1] = _parse_repetition(required_names(alternatives[-1]))
        elif lexeme in ("[", "<"):
            brackets = Brackets(_parse_alternatives(tokens), is_required=lexeme == "<")
            _append_brackets(alternatives[-1], brackets)
        else:
            alternatives[-1].append(lexeme)
    return alternatives


def _parse_repetition(names: list[str]) -> SyntaxElements:
    """
    Return the parsed form of a repetition, given the *names* that precede its ``...``.

    If the first name is a keyword, as in ``[WEIGHTS weight ...]``, only the last name is repeated.
    Otherwise, as in ``[field value ...]``, the whole group is repeated.
    """
    if names[0].islower():
        return [Repetition(names, minimum=0)]
    return [*names[:-1], Repetition(names[-1:], minimum=1)]


def _append_brackets(elements: SyntaxElements, brackets: Brackets) -> None:
    """
    Append a pair of *brackets* to *elements*, merging it with the end of *elements* where possible.

    For example, ``field [field ...]`` becomes one Repetition that must be given at least once, and
    ``[NX] [GET]`` becomes one OptionGroup.
    """
    first = brackets.alternatives[0][0]
    if isinstance(first, Repetition):
        if elements[-len(first.names) :] == first.names:
            elements[-len(first.names) :] = [first._replace(minimum=1)]
        else:
            elements.append(first)
        return
    options = elements[-1] if elements else None
    if not isinstance(options, OptionGroup):
        options = OptionGroup([], {})
        elements.append(options)
    options.brackets.append(brackets)
    for alternative in brackets.alternatives:
        first = alternative[0]
        keywords = first if isinstance(first, str) and not first.islower() else ""
        options.by_keyword.update(dict.fromkeys(keywords.split("|"), alternative))
