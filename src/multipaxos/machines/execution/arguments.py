"""Turns the bytes that a client has sent into a command for its database."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import cast

from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import COMMANDS, KeyedMachine
from multipaxos.machines.keyspace.databases import (
    stored_name,
    tagged,
)
from multipaxos.machines.pipelines import (
    EXPECT,
    NAMES,
    PIPELINE_CHARACTERS_MAX,
    WATCHED,
    is_bounded,
    pack,
    read_of,
    unpack,
)
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.machines.texts import as_text, is_packed, text_of
from multipaxos.machines.texts.sizes import (
    compact_value_of,
)
from multipaxos.thresholds import LONG_WORDS


def command_from(machine: StateMachine, name: str, arguments: Iterable[bytes]) -> Command:
    """
    Convert the bytes that a client has sent into a command, which consists of strings.

    For a built-in machine, binary values are encoded in base64. In all other arguments, such as
    keys, only the bytes that are not valid UTF-8 are escaped, so that the argument stays readable.
    See :mod:`multipaxos.machines.texts`.
    """
    keyed = inner(machine)
    if not (is_bounded(machine) and isinstance(keyed, KeyedMachine)):
        return (name, *map(text_of, arguments))
    if name in NAMES and (plain := _plain_texts(arguments := [*arguments])):
        return (name, *plain)
    # Encoding in base64 ("packing") is quick, and escaping is slow. So first pack every binary
    # argument. Afterwards, escape only the arguments that are not stored values, such as keys.
    command = (name, *map(compact_value_of, arguments))
    if not any(map(is_packed, command)):
        return command
    if name not in NAMES:
        return _with_escapes(keyed, command)
    with suppress(ValueError):
        commands = [_with_escapes(keyed, one) for one in unpack(command)]
        return (name, *pack(commands, reads=False)[1:])
    return command  # The pipeline is malformed, and will be refused later.


def _plain_texts(words: Sequence[bytes]) -> list[str] | None:
    """Decode all *words* in one go; None unless they are short, and ASCII without zeros."""
    if len(words) > LONG_WORDS or sum(map(len, words)) > PIPELINE_CHARACTERS_MAX:
        return None
    joined = b"".join(words)
    return [*map(bytes.decode, words)] if joined.isascii() and 0 not in joined else None


def _with_escapes(machine: KeyedMachine, command: Command) -> Command:
    """
    Return *command* with its base64-encoded ("packed") arguments converted to escaped text.

    Arguments that are values, such as the value of SET, are left as they are.
    """
    if machine.with_key(command) != command:
        # The command has no key, which only the state machine called "register" allows. All its
        # arguments are therefore values, and none needs converting.
        return command
    declared = machine.commands.get("SET" if command[0] == WATCHED else command[0])
    is_value = declared.syntax.is_value if declared else lambda _: False
    words = (word if is_value(at) else as_text(word) for at, word in enumerate(command[1:]))
    return (command[0], *words)


def in_database(machine: StateMachine, command: Command, database: int) -> Command:
    """
    Rewrite *command* so that it runs in the database with the number *database*.

    *command* must be valid, and *machine* must be built in. In a pipeline or transaction, each
    command and each condition is rewritten separately.
    """
    name = command[0]
    if not database:
        return command
    if name in COMMANDS and not COMMANDS[name].publishes:
        return tagged(cast("KeyedMachine", inner(machine)).with_key(command), database)
    if name in NAMES:
        parts = [in_database(machine, part, database) for part in unpack(command)]
        return (name, *pack(parts, reads=False)[1:])
    if name == EXPECT:
        return (*command[:2], *in_database(machine, read_of(command), database))
    return (name, stored_name(database, command[1]), *command[2:]) if name == WATCHED else command
