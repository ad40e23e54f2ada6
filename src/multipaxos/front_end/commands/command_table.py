"""
Command syntax: argument parsing, and tables for the commands outside the state machine.

The tables map commands such as PING to functions that return an action. Arguments arrive as bytes.
Errors use Redis' wording.
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple, TypeAlias

from multipaxos.front_end.commands.actions import (
    Action,
    ArgumentCountError,
    CommandConfig,
    ConnectionState,
    InvalidCommandError,
    LocalCommand,
)
from multipaxos.front_end.commands.request_reader import (
    RAISE_LIMIT_ADVICE,
    SEND_LESS_ADVICE,
    too_large_message,
)
from multipaxos.front_end.commands.unsupported import unsupported_reason
from multipaxos.front_end.rights import ALL_RIGHTS, ANY_USER, Rights
from multipaxos.machines.declaring.usage import (
    arguments_max,
    arguments_min,
    parse_usage,
    subcommand_of,
)
from multipaxos.machines.state_machine import Command, CommandForm
from multipaxos.machines.texts import text_of
from multipaxos.machines.texts.escapes import decode_with_backslashes
from multipaxos.machines.texts.sizes import (
    COMMAND_BYTES_MAX,
    fits_message,
)

SHOWN_CHARACTERS_MAX = 128
EVENT_LOOP_ARGUMENTS_MAX = 16 * 1024
"""
The maximum number of arguments for blocking commands and for commands outside the state machine.
The event loop handles these commands itself, without a thread, so more arguments would stall it.
"""
_EXEMPT_FROM_ARGUMENT_LIMIT = ("EVAL", "MULTIPAXOS|PROPOSE", "MULTIPAXOS|STALE")
"""
The commands that are exempt from EVENT_LOOP_ARGUMENTS_MAX, given as prefixes of their names. They
only pass their arguments on: to a script, or as a command for the state machine, which PROPOSE
submits to Paxos and STALE runs on this server's possibly stale state.
"""


def decode_truncated(argument: bytes) -> str:
    """Return the start of *argument* as text, escaping invalid bytes."""
    return decode_with_backslashes(argument[:SHOWN_CHARACTERS_MAX])


def command_name(argument: bytes) -> str:
    """
    Return *argument* in upper case, as the name of a command.

    Python converts some non-ASCII letters to ASCII ones, such as "ß" to "SS". If that would make
    the whole name ASCII, its case is left unchanged, so that it matches no command.
    """
    name = decode_truncated(argument).upper()
    if name.isascii() and not argument.isascii():
        return decode_truncated(argument)
    return name


def decode_arguments(arguments: Sequence[bytes], config: CommandConfig) -> tuple[str, ...]:
    """Decode *arguments*, or raise InvalidCommandError if they are too large."""
    check_sizes(arguments, config)
    return check_message_size(tuple(map(text_of, arguments)))


def check_sizes(arguments: Sequence[bytes], config: CommandConfig) -> None:
    """Raise InvalidCommandError if one argument is too large, or if all together are too large."""
    size = sum(map(len, arguments))
    limits = config.limits
    if size > config.value_bytes_max:
        largest = max(map(len, arguments))
        if largest > config.value_bytes_max:
            raise InvalidCommandError(
                f"REFUSED the value is too large: it has {largest} bytes, and "
                f"{config.value_bytes_max} is the most: {RAISE_LIMIT_ADVICE}"
            )
    if size > limits.request_bytes_max:
        reason = too_large_message(size, "bytes", limits.request_bytes_max, limits.remedy_for_bytes)
        raise InvalidCommandError(f"REFUSED {reason}")


def check_argument_count(arguments: Sequence[object]) -> None:
    """Raise InvalidCommandError if there are more *arguments* than the event loop can handle."""
    if len(arguments) > EVENT_LOOP_ARGUMENTS_MAX:
        reason = too_large_message(
            len(arguments), "arguments", EVENT_LOOP_ARGUMENTS_MAX, SEND_LESS_ADVICE
        )
        raise InvalidCommandError(f"REFUSED {reason}")


def check_message_size(command: Command) -> Command:
    """Return *command*; raise InvalidCommandError if it is too large to send between servers."""
    if not fits_message(command, COMMAND_BYTES_MAX):
        raise InvalidCommandError(
            f"REFUSED the request is too large: with escapes, it takes more than "
            f"{COMMAND_BYTES_MAX} bytes in a message: {SEND_LESS_ADVICE}"
        )
    return command


def parse_bounded_int(argument: bytes | str, name: str, maximum: int, *, minimum: int = 1) -> int:
    """Parse *argument* as an integer from *minimum* to *maximum*. Errors refer to it as *name*."""
    # int() alone would also accept signs, spaces and underscores.
    is_number = argument.isascii() and argument.isdigit() and len(argument) <= len(str(maximum))
    if is_number and minimum <= int(argument) <= maximum:
        return int(argument)
    raise InvalidCommandError(f"ERR {name} must be a whole number from {minimum} to {maximum}")


def raise_if_refused(refusal: str | None) -> None:
    """Raise InvalidCommandError with the message *refusal*, unless it is None."""
    if refusal is not None:
        raise InvalidCommandError(refusal)


def unknown_command_error(name: bytes, arguments: Sequence[bytes]) -> InvalidCommandError:
    """Return the error for the unknown command *name*."""
    beginning = ""
    for argument in arguments:
        characters_left = SHOWN_CHARACTERS_MAX - len(beginning)
        if characters_left <= 0:
            break
        beginning += f"'{decode_truncated(argument)[:characters_left]}' "
    text = f"ERR unknown command '{decode_truncated(name)}', with args beginning with: {beginning}"
    return InvalidCommandError(text + unsupported_reason(decode_truncated(name)))


# ------------------------------------------------------------------------------------------- tables


class CommandRequest(NamedTuple):
    """A command's *name*, such as ``PING`` or ``CLIENT|ID``, its arguments, and who has sent it."""

    name: str
    arguments: Sequence[bytes]
    client_state: ConnectionState
    config: CommandConfig


CommandInterpreter: TypeAlias = Callable[[CommandRequest], Action]


class CommandEntry(NamedTuple):
    """A command's syntax, the rights that it requires, and the function that returns its action."""

    form: CommandForm
    required_rights: Rights
    interpret: CommandInterpreter


class CommandTable(dict[str, dict[str, CommandEntry]]):
    """
    Commands by name, and then by subcommand. The empty string stands for no subcommand.

    Each command is declared by a usage line, such as ``PING [message]``, from which its names and
    its number of arguments are read.
    """

    def register(
        self, *usages: str, needs: Rights = ALL_RIGHTS, allows_extra_arguments: bool = False
    ) -> Callable[[CommandInterpreter], CommandInterpreter]:
        """
        Return a decorator that registers a function as the handler of one or more commands.

        *usages* holds a usage line for each command, such as ``PING [message]``. A user must have
        the rights given in *needs*, and also the rights to the command's keys. If
        *allows_extra_arguments* is true, the table accepts more arguments than the usage line
        shows, and the handler must check them.
        """

        def declare(interpret: CommandInterpreter) -> CommandInterpreter:
            for usage in usages:
                _, name, (usage_parts,) = parse_usage(usage)
                subcommand = subcommand_of(usage_parts)
                arguments = usage_parts[1:] if subcommand else usage_parts
                upper_bound = inf if allows_extra_arguments else arguments_max(arguments)
                count_max = None if upper_bound == inf else int(upper_bound)
                syntax = CommandForm(
                    usage=usage, arguments_min=arguments_min(arguments), arguments_max=count_max
                )
                self.setdefault(name, {})[subcommand] = CommandEntry(syntax, needs, interpret)
            return interpret

        return declare

    def interpret(self, request: CommandRequest) -> Action:
        """Return the action for *request*, whose command is in this table."""
        subcommands = self[request.name]
        subcommand = ""
        if request.arguments and subcommands.keys() != {""}:
            first, *arguments = request.arguments
            subcommand = command_name(first)
            if not subcommand or subcommand not in subcommands:
                reason = unsupported_reason(f"{request.name}|{subcommand}")
                raise InvalidCommandError(
                    f"ERR unknown subcommand '{decode_truncated(first)}'. {reason}".rstrip()
                )
            request = request._replace(name=f"{request.name}|{subcommand}", arguments=arguments)
        entry = subcommands.get(subcommand)
        if entry is None or not entry.form.fits(len(request.arguments)):
            raise ArgumentCountError(
                f"ERR wrong number of arguments for '{request.name.lower()}' command"
            )
        if not request.name.startswith(_EXEMPT_FROM_ARGUMENT_LIMIT):
            check_argument_count(request.arguments)
        _, required_rights, interpret = entry
        if required_rights is not ANY_USER:
            raise_if_refused(request.client_state.login.rights.refusal_of_rights(required_rights))
        return interpret(request)


def local_command(request: CommandRequest) -> LocalCommand:
    """Return the action for a *request* that is answered locally, without the cluster."""
    return LocalCommand(request.name, tuple(map(decode_truncated, request.arguments)))
