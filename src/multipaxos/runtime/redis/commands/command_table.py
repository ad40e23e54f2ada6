"""
Command syntax: argument parsing, and tables for the commands outside the state machine.

Arguments arrive as bytes. Errors use Redis' wording.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, TypeAlias

from multipaxos.machines.sizes import ESCAPE_BYTES_MAX, size_of_value
from multipaxos.machines.state_machine import CommandForm
from multipaxos.machines.texts import text_of
from multipaxos.runtime.codec import COMMAND_BYTES_MAX, is_client_id, value_bytes
from multipaxos.runtime.redis.commands.actions import Action, ConnectionState, RefusedError, Rules

SHOWN_CHARACTERS_MAX = 128
NOT_THERE = "(there are no lists, hashes, sets or streams here)"


def shown(argument: bytes) -> str:
    """Return the start of *argument* as text, escaping invalid bytes."""
    return argument[:SHOWN_CHARACTERS_MAX].decode(errors="backslashreplace")


def values(arguments: Sequence[bytes], value_bytes_max: int) -> tuple[str, ...]:
    """Decode *arguments*; refuse any that takes more than *value_bytes_max* bytes as JSON."""
    return within_limits(tuple(map(text_of, arguments)), value_bytes_max)


def within_limits(texts: tuple[str, ...], value_bytes_max: int) -> tuple[str, ...]:
    """Return *texts*; refuse them if one exceeds *value_bytes_max*, or all do not fit a message."""
    bytes_at_most = ESCAPE_BYTES_MAX * (len(texts) + sum(map(len, texts)))
    if bytes_at_most <= min(value_bytes_max, COMMAND_BYTES_MAX):
        return texts
    sizes = tuple(map(value_bytes, texts))
    largest = max(sizes, default=0)
    if largest > value_bytes_max:
        largest = max(map(size_of_value, texts))  # That is slower, and less only if packed.
    for size, most in ((largest, value_bytes_max), (sum(sizes), COMMAND_BYTES_MAX)):
        if size > most:
            raise RefusedError(
                f"REFUSED the value is too large: it takes {size} bytes in a message, and at most "
                f"{most} fit"
            )
    return texts


def client_id(argument: bytes) -> str:
    """Parse a client id."""
    client = shown(argument)
    if not is_client_id(client):
        raise RefusedError(
            "ERR a client's name must be 1 to 40 letters, digits or '_', '-', '.', ':'"
        )
    return client


def integer(argument: bytes, name: str, maximum: int, *, minimum: int = 1) -> int:
    """Parse the integer argument *name*, which must be from *minimum* to *maximum*."""
    digits_max = len(str(maximum))
    # int() alone would also accept signs, spaces and underscores.
    if argument.isdigit() and len(argument) <= digits_max and minimum <= int(argument) <= maximum:
        return int(argument)
    raise RefusedError(f"ERR {name} must be a whole number from {minimum} to {maximum}")


def wrong_number(command: str) -> RefusedError:
    """Return the arity error for *command*, written as ``name`` or ``name|subcommand``."""
    return RefusedError(f"ERR wrong number of arguments for '{command}' command")


def unknown_command(name: bytes, arguments: Sequence[bytes]) -> RefusedError:
    """Return the error for the unknown command *name*."""
    beginning = ""
    for argument in arguments:
        room = SHOWN_CHARACTERS_MAX - len(beginning)
        if room <= 0:
            break
        beginning += f"'{shown(argument)[:room]}' "
    return RefusedError(
        f"ERR unknown command '{shown(name)}', with args beginning with: {beginning}{NOT_THERE}"
    )


def unknown_subcommand(name: bytes) -> RefusedError:
    """Return the error for the unknown subcommand *name*."""
    return RefusedError(f"ERR unknown subcommand '{shown(name)}'.")


# ------------------------------------------------------------------------------------------- tables


class Request(NamedTuple):
    """A command's arguments, with the context needed to interpret them."""

    arguments: Sequence[bytes]
    session: ConnectionState
    rules: Rules


class Entry(NamedTuple):
    """A command's syntax, and the function that turns a request into an action."""

    form: CommandForm
    interpret: Callable[[Request], Action]


class Container(NamedTuple):
    """
    A command whose first argument is one of its *subcommands*, which are named in capitals.

    *alone* handles a call without arguments; if it is None, such a call is an error.
    """

    subcommands: Mapping[str, Entry]
    alone: Entry | None = None


Table: TypeAlias = Mapping[str, Entry | Container]
"""Commands by name, in capitals."""

MANY = None
"""As the most arguments of a command: there is no limit."""


def entry(
    usage: str, interpret: Callable[[Request], Action], least: int = 0, most: int | None = 0
) -> Entry:
    """Return the entry of a command with this *usage*, which takes *least* to *most* arguments."""
    return Entry(CommandForm(usage=usage, arguments_min=least, arguments_max=most), interpret)


def container(*entries: Entry, alone: Entry | None = None) -> Container:
    """Return a command with these subcommands; the second word of each usage is its name."""
    return Container({each.form.usage.split()[1]: each for each in entries}, alone)


def interpret_by(table: Table, name: str, request: Request) -> Action | None:
    """Return the action for the command *name*, or None if it is not in *table*."""
    row = table.get(name)
    if row is None:
        return None
    if isinstance(row, Container):
        name, row, request = _unpack(row, name, request)
    if not row.form.fits(len(request.arguments)):
        raise wrong_number(name.lower())
    return row.interpret(request)


def _unpack(parent: Container, name: str, request: Request) -> tuple[str, Entry, Request]:
    if not request.arguments:
        if parent.alone is None:
            raise wrong_number(name.lower())
        return name, parent.alone, request
    first, *rest = request.arguments
    subcommand = shown(first).upper()
    row = parent.subcommands.get(subcommand)
    if row is None:
        raise unknown_subcommand(first)
    return f"{name}|{subcommand}", row, request._replace(arguments=rest)


def forms(table: Table) -> dict[str, CommandForm]:
    """Return the syntax of each command and subcommand (``CLIENT|ID``) in *table*."""
    found = {}
    for name, row in table.items():
        if isinstance(row, Entry):
            found[name] = row.form
            continue
        if row.alone is not None:
            found[name] = row.alone.form
        found |= {f"{name}|{each}": sub.form for each, sub in row.subcommands.items()}
    return found
