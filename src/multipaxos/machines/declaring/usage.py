"""
Parses usage lines, which give a command's syntax, such as ``HDEL key field [field ...]``.

The parsed lines are used to parse commands, to build the manual's tables, and to generate random
workloads. The notation is::

    GET                     a word in capitals is a keyword, and must be given literally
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
    least: int
    """The minimum number of times that the group must be given: 0 or 1."""


class Brackets(NamedTuple):
    """One pair of brackets in a usage line."""

    alternatives: list["Parts"]
    """The alternatives inside the brackets. In the usage line, they are separated by ``|``."""
    is_needed: bool
    """Whether one of the alternatives must be given: true for ``<...>``, false for ``[...]``."""


class Options(NamedTuple):
    """A series of neighbouring pairs of brackets, whose options may be given in any order."""

    brackets: list[Brackets]
    by_word: dict[str, "Parts"]
    """
    Maps the keyword that begins an alternative, such as ``EX``, to that alternative.

    If an alternative begins with an argument and not a keyword, its key is the empty string.
    """


Part: TypeAlias = str | Repetition | Options
Parts: TypeAlias = list[Part]


class Usage(NamedTuple):
    """A parsed usage line."""

    line: str
    """The text of the usage line."""
    name: str
    """The command's name."""
    variants: list[Parts]
    """
    The parsed syntax that follows the command's name, with one list for each subcommand.

    For a command without subcommands, there is just one list.
    """


@cache
def read_usage(line: str) -> Usage:
    """
    Return the structure of a usage *line*. The result is cached, so it must not be changed.

    >>> read_usage("HDEL key field [field ...]").variants
    [['key', Repetition(names=['field'], least=1)]]
    """
    name, *tokens = _TOKENS.findall(line)
    return Usage(line, name, _alternatives(iter(tokens)))


def subcommand_of(parts: Parts) -> str:
    """Return the keyword with which *parts* begin, or the empty string if there is none."""
    first = parts[0] if parts else ""
    return first if isinstance(first, str) and first.isupper() and "|" not in first else ""


def needed_names(parts: Parts) -> list[str]:
    """Return the mandatory keywords and argument names in *parts*, ignoring ``<...>`` choices."""
    names = []
    for part in parts:
        if isinstance(part, str):
            names.append(part)
        elif isinstance(part, Repetition):
            names += part.names * part.least
    return names


def leading_names(parts: Parts) -> list[str]:
    """Return the keywords and argument names in *parts* that precede the first brackets."""
    count = len([*takewhile(lambda part: isinstance(part, str), parts)])
    return needed_names(parts[: count + 1])


def brackets_in(parts: Parts) -> list[Brackets]:
    """Return the outermost bracket pairs in *parts*, omitting repetitions like ``[key ...]``."""
    return [one for part in parts if isinstance(part, Options) for one in part.brackets]


def all_names(parts: Parts) -> Iterator[str]:
    """Yield all keywords and argument names in *parts*, including those in nested brackets."""
    for part in parts:
        if isinstance(part, Options):
            for brackets in part.brackets:
                for alternative in brackets.alternatives:
                    yield from all_names(alternative)
        else:
            yield from [part] if isinstance(part, str) else part.names


def words_min(parts: Parts) -> int:
    """Return the smallest number of arguments, counting keywords, that can match *parts*."""
    needed = (one.alternatives for one in brackets_in(parts) if one.is_needed)
    return len(needed_names(parts)) + sum(min(map(words_min, each)) for each in needed)


def words_max(parts: Parts) -> float:
    """
    Return the largest number of arguments, counting keywords, that can match *parts*.

    The result is infinite if an argument may be repeated.
    """
    if any(isinstance(part, Repetition) for part in parts):
        return inf
    longest = (max(map(words_max, one.alternatives)) for one in brackets_in(parts))
    return len(needed_names(parts)) + sum(longest)


def _alternatives(tokens: Iterator[str]) -> list[Parts]:
    """Consume *tokens* up to a closing bracket, and return the parsed alternatives."""
    found: list[Parts] = [[]]
    for word in takewhile(lambda word: word not in ("]", ">"), tokens):
        if word == "|":
            found.append([])
        elif word == "...":
            found[-1] = _repeating(needed_names(found[-1]))
        elif word in ("[", "<"):
            _add(found[-1], Brackets(_alternatives(tokens), is_needed=word == "<"))
        else:
            found[-1].append(word)
    return found


def _repeating(names: list[str]) -> Parts:
    """
    Return the parsed form of a repetition, given the *names* that precede its ``...``.

    If the first name is a keyword, as in ``[WEIGHTS weight ...]``, only the last name is repeated.
    Otherwise, as in ``[field value ...]``, the whole group is repeated.
    """
    if names[0].islower():
        return [Repetition(names, least=0)]
    return [*names[:-1], Repetition(names[-1:], least=1)]


def _add(parts: Parts, brackets: Brackets) -> None:
    """
    Append a pair of *brackets* to *parts*, merging it with the end of *parts* where possible.

    For example, ``field [field ...]`` becomes one Repetition that must be given at least once, and
    ``[NX] [GET]`` becomes one Options object.
    """
    first = brackets.alternatives[0][0]
    if isinstance(first, Repetition):
        if parts[-len(first.names) :] == first.names:
            parts[-len(first.names) :] = [first._replace(least=1)]
        else:
            parts.append(first)
        return
    options = parts[-1] if parts else None
    if not isinstance(options, Options):
        parts.append(options := Options([], {}))
    options.brackets.append(brackets)
    for alternative in brackets.alternatives:
        first = alternative[0]
        words = first if isinstance(first, str) and not first.islower() else ""
        options.by_word.update(dict.fromkeys(words.split("|"), alternative))
