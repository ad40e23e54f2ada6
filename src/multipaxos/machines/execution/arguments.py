"""Decodes the bytes that a client has sent into a command, and binds it to a database."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import cast

from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import COMMANDS, KeyedMachine
from multipaxos.machines.keyspace.databases import (
    append_database,
    qualify_key,
)
from multipaxos.machines.pipelines import (
    EXPECT,
    PIPELINE_CHARACTERS_MAX,
    PIPELINE_NAMES,
    WATCHED,
    has_cost_limit,
    pack_pipeline,
    read_for_condition,
    unpack,
)
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts import as_text, is_base64, text_of
from multipaxos.machines.texts.sizes import (
    compact_value_of,
)
from multipaxos.thresholds import LARGE_ARGUMENT_COUNT


def decode_command(machine: StateMachine, name: str, arguments: Iterable[bytes]) -> Command:
    """
    Convert the bytes that a client has sent into a command, which consists of strings.

    For a built-in state machine (a KeyedMachine), binary values are encoded in base64. In all other
    arguments, such as keys, only the bytes that are not valid UTF-8 are escaped, so that the
    argument stays readable. See :mod:`multipaxos.machines.texts`.
    """
    unwrapped = unwrap_machine(machine)  # Without the wrapper that adds pipelines.
    # Base64 is used only in the versions that also limit a request's estimated running time.
    if not (has_cost_limit(machine) and isinstance(unwrapped, KeyedMachine)):
        return (name, *map(text_of, arguments))
    if name in PIPELINE_NAMES:  # A pipeline or transaction, packed into one command.
        arguments = [*arguments]
        if decoded := _decode_if_ascii(arguments):
            return (name, *decoded)
    # Encoding in base64 is quick, and escaping is slow. So first encode every binary argument in
    # base64. Afterwards, escape only the arguments that are not stored values, such as keys.
    command = (name, *map(compact_value_of, arguments))
    if not any(map(is_base64, command)):
        return command
    if name not in PIPELINE_NAMES:
        return _escape_non_values(unwrapped, command)
    with suppress(ValueError):
        commands = [_escape_non_values(unwrapped, subcommand) for subcommand in unpack(command)]
        return (name, *pack_pipeline(commands, reads=False)[1:])
    return command  # The pipeline is malformed, and will be refused later.


def _decode_if_ascii(arguments: Sequence[bytes]) -> list[str] | None:
    """Decode all *arguments* in one go; None unless they are short, and ASCII without zeros."""
    if len(arguments) > LARGE_ARGUMENT_COUNT or sum(map(len, arguments)) > PIPELINE_CHARACTERS_MAX:
        return None
    joined = b"".join(arguments)
    return [*map(bytes.decode, arguments)] if joined.isascii() and 0 not in joined else None


def _escape_non_values(machine: KeyedMachine, command: Command) -> Command:
    """
    Return *command* with its base64-encoded arguments converted to escaped text.

    Arguments that are values, such as the value of SET, are left as they are.
    """
    if machine.with_key(command) != command:
        # The command has no key, which only the state machine called "register" allows. All its
        # arguments are therefore values, and none needs converting.
        return command
    # WATCHED is a transaction's condition that a key has a value, so its arguments are as in SET.
    name = "SET" if command[0] == WATCHED else command[0]
    declaration = machine.commands.get(name)
    is_value = declaration.syntax.is_value if declaration else lambda _: False
    arguments = (
        argument if is_value(index) else as_text(argument)
        for index, argument in enumerate(command[1:])
    )
    return (command[0], *arguments)


def bind_to_database(machine: StateMachine, command: Command, database: int) -> Command:
    """
    Rewrite *command* so that it runs in the database with the number *database*.

    *command* must be valid, and *machine* must be built in. In a pipeline or transaction, each
    command and each condition is rewritten separately.
    """
    name = command[0]
    if not database:
        return command
    if name in COMMANDS and not COMMANDS[name].publishes:  # Pub/Sub ignores databases.
        built_in = cast("KeyedMachine", unwrap_machine(machine))
        return append_database(built_in.with_key(command), database)
    if name in PIPELINE_NAMES:
        subcommands = [
            bind_to_database(machine, subcommand, database) for subcommand in unpack(command)
        ]
        return (name, *pack_pipeline(subcommands, reads=False)[1:])
    if name == EXPECT:
        # This condition holds the hash of the expected result, followed by a read command.
        read = bind_to_database(machine, read_for_condition(command), database)
        return (*command[:2], *read)
    if name == WATCHED:
        return (name, qualify_key(database, command[1]), *command[2:])
    return command
