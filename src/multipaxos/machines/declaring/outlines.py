"""Derives what Redis' COMMAND INFO reports from a usage line: the arity, and where keys are."""

from collections.abc import Iterable
from typing import NamedTuple

from multipaxos.machines.declaring.syntax import SUPPLIED
from multipaxos.machines.declaring.usage import (
    Options,
    Part,
    Parts,
    Repetition,
    all_names,
    read_usage,
    subcommand_of,
    words_max,
    words_min,
)
from multipaxos.machines.state_machine import CommandForm


class Outline(NamedTuple):
    """A command's arity and key positions. Its name is at position 0, and -1 is its last word."""

    arity: int
    """The number of words, counting the name. As in Redis, -N means at least N words."""
    first_key: int = 0
    last_key: int = 0
    key_step: int = 0
    has_movable_keys: bool = False
    """Whether the command may have keys whose positions can only be found by parsing it."""


def outlines_of(usages: Iterable[str]) -> dict[str, Outline]:
    """
    Return the outline of each subcommand in *usages*, by the subcommand's name.

    The outline of the command itself is under the empty name.

    >>> outlines_of(["MSET key value [key value ...]"])[""][:4]
    (-3, 1, -1, 2)
    """
    variants = [parts for usage in usages for parts in read_usage(usage).variants]
    found = {subcommand_of(parts): _outline_of(parts) for parts in variants}
    if found.keys() == {""}:
        return found
    return found | {"": Outline(-1 if "" in found else -2)}


def outline_of_form(form: CommandForm) -> Outline:
    """
    Return the arity and key positions of a command of a user-defined state machine.

    They are taken from the numbers in *form*, because such a command's usage line may be any text.
    """
    least = 1 + form.arguments_min
    arity = least if form.arguments_max == form.arguments_min else -least
    if form.first_key is None:
        return Outline(arity)
    return Outline(arity, form.first_key + 1, form.last_key + (form.last_key >= 0), form.key_step)


def _outline_of(parts: Parts) -> Outline:
    parts = [part for part in parts if not _is_supplied(part)]
    least = 1 + words_min(parts)
    arity = least if words_max(parts) == words_min(parts) else -least
    keys: list[int] = []
    rest: Parts = []
    for place, part in enumerate(parts, 1):
        if isinstance(part, Repetition) and part.names[0] == "key":
            return Outline(arity, min([*keys, place]), -1 - len(parts[place:]), len(part.names))
        if part == "numkeys" or not isinstance(part, str):
            rest = parts[place - 1 :]
            break
        if part.endswith("key"):
            keys.append(place)
    has_more = any(name.endswith(("key", "template")) for name in all_names(rest))
    return Outline(arity, min(keys, default=0), max(keys, default=0), int(bool(keys)), has_more)


def _is_supplied(part: Part) -> bool:
    """Tell whether *part* holds only optional arguments that the server adds, not the client."""
    return isinstance(part, Options) and all(name in SUPPLIED for name in all_names([part]))
