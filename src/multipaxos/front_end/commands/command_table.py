"""
Command syntax: argument parsing, and tables for the commands outside the state machine.

Arguments arrive as bytes. Errors use Redis' wording.
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple, TypeAlias

from multipaxos.front_end.commands.actions import (
    Action,
    ArgumentCountError,
    Ask,
    CommandRules,
    ConnectionState,
    RefusedError,
)
from multipaxos.front_end.commands.left_out import reason_for
from multipaxos.front_end.commands.request_reader import RAISE_VALUE_LIMIT, SEND_LESS, too_large
from multipaxos.front_end.rights import ALL_RIGHTS, LOGIN, Rights
from multipaxos.machines.declaring.usage import read_usage, subcommand_of, words_max, words_min
from multipaxos.machines.state_machine import Command, CommandForm
from multipaxos.machines.texts import text_of
from multipaxos.machines.texts.escapes import readable
from multipaxos.machines.texts.sizes import (
    COMMAND_BYTES_MAX,
    fits_message,
)

SHOWN_CHARACTERS_MAX = 128
FEW_ARGUMENTS_MAX = 16 * 1024
"""
The maximum number of arguments for blocking commands and for commands outside the state machine.
The event loop handles these commands itself, without a thread, so more arguments would stall it.
"""
_WITH_MANY_ARGUMENTS = ("EVAL", "MULTIPAXOS|PROPOSE", "MULTIPAXOS|STALE")
"""
The commands that are exempt from FEW_ARGUMENTS_MAX, given as prefixes of their names. They only
pass their arguments on to a script or to the state machine.
"""


def shown(argument: bytes) -> str:
    """Return the start of *argument* as text, escaping invalid bytes."""
    return readable(argument[:SHOWN_CHARACTERS_MAX])


def name_of(argument: bytes) -> str:
    """
    Return *argument* in upper case, as the name of a command.

    Python converts some non-ASCII letters to ASCII ones, such as "ß" to "SS". If that would make
    the whole name ASCII, its case is left unchanged, so that it matches no command.
    """
    name = shown(argument).upper()
    return shown(argument) if name.isascii() and not argument.isascii() else name


def values(arguments: Sequence[bytes], rules: CommandRules) -> tuple[str, ...]:
    """Decode *arguments*, or raise RefusedError if they are too large."""
    check_sizes(arguments, rules)
    return fitting_message(tuple(map(text_of, arguments)))


def check_sizes(arguments: Sequence[bytes], rules: CommandRules) -> None:
    """Raise RefusedError if one argument is too large, or if all together are too large."""
    size, limits = sum(map(len, arguments)), rules.limits
    if (
        size > rules.value_bytes_max
        and (largest := max(map(len, arguments))) > rules.value_bytes_max
    ):
        raise RefusedError(
            f"REFUSED the value is too large: it has {largest} bytes, and {rules.value_bytes_max} "
            f"is the most: {RAISE_VALUE_LIMIT}"
        )
    if size > limits.request_bytes_max:
        reason = too_large(size, "bytes", limits.request_bytes_max, limits.remedy_for_bytes)
        raise RefusedError(f"REFUSED {reason}")


def check_few(arguments: Sequence[object]) -> None:
    """Raise RefusedError if there are more *arguments* than the event loop can handle."""
    if len(arguments) > FEW_ARGUMENTS_MAX:
        reason = too_large(len(arguments), "arguments", FEW_ARGUMENTS_MAX, SEND_LESS)
        raise RefusedError(f"REFUSED {reason}")


def fitting_message(command: Command) -> Command:
    """Return *command*, or raise RefusedError if it does not fit into a message between servers."""
    if not fits_message(command, COMMAND_BYTES_MAX):
        raise RefusedError(
            f"REFUSED the request is too large: with escapes, it takes more than "
            f"{COMMAND_BYTES_MAX} bytes in a message: {SEND_LESS}"
        )
    return command


def integer(argument: bytes | str, name: str, maximum: int, *, minimum: int = 1) -> int:
    """Parse *argument* as an integer from *minimum* to *maximum*. Errors refer to it as *name*."""
    # int() alone would also accept signs, spaces and underscores.
    is_number = argument.isascii() and argument.isdigit() and len(argument) <= len(str(maximum))
    if is_number and minimum <= int(argument) <= maximum:
        return int(argument)
    raise RefusedError(f"ERR {name} must be a whole number from {minimum} to {maximum}")


def require(refusal: str | None) -> None:
    """Raise RefusedError if there is a *refusal*."""
    if refusal is not None:
        raise RefusedError(refusal)


def unknown_command(name: bytes, arguments: Sequence[bytes]) -> RefusedError:
    """Return the error for the unknown command *name*."""
    beginning = ""
    for argument in arguments:
        characters_left = SHOWN_CHARACTERS_MAX - len(beginning)
        if characters_left <= 0:
            break
        beginning += f"'{shown(argument)[:characters_left]}' "
    text = f"ERR unknown command '{shown(name)}', with args beginning with: {beginning}"
    return RefusedError(text + reason_for(shown(name)))


# ------------------------------------------------------------------------------------------- tables


class Request(NamedTuple):
    """A command's *name*, such as ``PING`` or ``CLIENT|ID``, its arguments, and who has sent it."""

    name: str
    arguments: Sequence[bytes]
    caller: ConnectionState
    rules: CommandRules


Interpret: TypeAlias = Callable[[Request], Action]


class Entry(NamedTuple):
    """A command's syntax, the rights that it *needs*, and the function that makes its action."""

    form: CommandForm
    needs: Rights
    interpret: Interpret


class Table(dict[str, dict[str, Entry]]):
    """
    Commands by name, and then by subcommand. The empty string stands for no subcommand.

    Each command is declared by a usage line, such as ``PING [message]``, from which its names and
    its number of arguments are read.
    """

    def serves(
        self, *usages: str, needs: Rights = ALL_RIGHTS, is_open: bool = False
    ) -> Callable[[Interpret], Interpret]:
        """
        Return a decorator that registers a function as the handler of one or more commands.

        *usages* holds a usage line for each command, such as ``PING [message]``. A user must have
        the rights given in *needs*, and also the rights to the command's keys. If *is_open* is
        true, the table accepts more arguments than the usage line shows, and the handler must check
        them.
        """

        def declare(interpret: Interpret) -> Interpret:
            for usage in usages:
                _, name, (parts,) = read_usage(usage)
                subcommand = subcommand_of(parts)
                arguments = parts[1:] if subcommand else parts
                most = inf if is_open else words_max(arguments)
                form = CommandForm(
                    usage=usage,
                    arguments_min=words_min(arguments),
                    arguments_max=None if most == inf else int(most),
                )
                self.setdefault(name, {})[subcommand] = Entry(form, needs, interpret)
            return interpret

        return declare

    def interpret(self, request: Request) -> Action:
        """Return the action for *request*, whose command is in this table."""
        rows, subcommand = self[request.name], ""
        if request.arguments and rows.keys() != {""}:
            first, *arguments = request.arguments
            subcommand = name_of(first)
            if not subcommand or subcommand not in rows:
                reason = reason_for(f"{request.name}|{subcommand}")
                raise RefusedError(f"ERR unknown subcommand '{shown(first)}'. {reason}".rstrip())
            request = request._replace(name=f"{request.name}|{subcommand}", arguments=arguments)
        if subcommand not in rows or not rows[subcommand].form.fits(len(request.arguments)):
            raise ArgumentCountError(
                f"ERR wrong number of arguments for '{request.name.lower()}' command"
            )
        if not request.name.startswith(_WITH_MANY_ARGUMENTS):
            check_few(request.arguments)
        _, needs, interpret = rows[subcommand]
        if needs is not LOGIN:
            require(request.caller.login.rights.refusal_of_any(needs))
        return interpret(request)


def ask(request: Request) -> Ask:
    """Return the action for a *request* that is answered locally, without the cluster."""
    return Ask(request.name, tuple(map(shown, request.arguments)))
