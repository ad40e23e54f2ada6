"""Derives COMMAND INFO's arity and key positions from a usage line, such as ``GET key``."""

from collections.abc import Iterable
from typing import NamedTuple

from multipaxos.machines.declaring.command_parser import INJECTED_ARGUMENTS
from multipaxos.machines.declaring.usage import (
    OptionGroup,
    Repetition,
    SyntaxElement,
    SyntaxElements,
    all_names,
    arguments_max,
    arguments_min,
    parse_usage,
    subcommand_of,
)
from multipaxos.machines.state_machine import CommandForm


class CommandInfo(NamedTuple):
    """A command's arity and key positions. Position 0 is its name, and -1 its last argument."""

    arity: int
    """The number of arguments, counting the name. As in Redis, -N means at least N arguments."""
    first_key: int = 0
    last_key: int = 0
    key_step: int = 0
    has_movable_keys: bool = False
    """Whether the command may have keys whose positions can only be found by parsing it."""


def info_by_subcommand(usages: Iterable[str]) -> dict[str, CommandInfo]:
    """
    Return the arity and key positions of each subcommand in *usages*, by the subcommand's name.

    The entry for the command itself is under the empty name.

    >>> info_by_subcommand(["MSET key value [key value ...]"])[""][:4]
    (-3, 1, -1, 2)
    """
    variants = [elements for usage in usages for elements in parse_usage(usage).variants]
    by_subcommand = {subcommand_of(elements): _info_from_syntax(elements) for elements in variants}
    if by_subcommand.keys() == {""}:
        return by_subcommand
    arity = -1 if "" in by_subcommand else -2
    return by_subcommand | {"": CommandInfo(arity)}


def info_from_form(form: CommandForm) -> CommandInfo:
    """
    Return the arity and key positions of a command of a user-defined state machine.

    They are taken from *form*, the command's declared signature, because such a command's usage
    line may be any text.
    """
    minimum = 1 + form.arguments_min
    arity = minimum if form.arguments_max == form.arguments_min else -minimum
    if form.first_key is None:
        return CommandInfo(arity)
    # Redis counts the command's name as a position, and *form* does not.
    last_key = form.last_key + 1 if form.last_key >= 0 else form.last_key
    return CommandInfo(arity, form.first_key + 1, last_key, form.key_step)


def _info_from_syntax(elements: SyntaxElements) -> CommandInfo:
    elements = [element for element in elements if not _is_injected(element)]
    minimum = 1 + arguments_min(elements)
    arity = minimum if arguments_max(elements) == arguments_min(elements) else -minimum
    key_positions: list[int] = []
    rest: SyntaxElements = []
    for index, element in enumerate(elements, 1):
        if isinstance(element, Repetition) and element.names[0] == "key":
            first_key = min([*key_positions, index])
            last_key = -1 - len(elements[index:])
            return CommandInfo(arity, first_key, last_key, key_step=len(element.names))
        if element == "numkeys" or not isinstance(element, str):
            rest = elements[index - 1 :]
            break
        if element.endswith("key"):
            key_positions.append(index)
    # "template" is the key pattern of SORT's BY and GET options.
    has_movable_keys = any(name.endswith(("key", "template")) for name in all_names(rest))
    return CommandInfo(
        arity,
        first_key=min(key_positions, default=0),
        last_key=max(key_positions, default=0),
        key_step=1 if key_positions else 0,
        has_movable_keys=has_movable_keys,
    )


def _is_injected(element: SyntaxElement) -> bool:
    """Return whether *element* holds only optional arguments that the server adds."""
    if not isinstance(element, OptionGroup):
        return False
    return all(name in INJECTED_ARGUMENTS for name in all_names([element]))
