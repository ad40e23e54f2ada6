"""
PUBLISH, which changes no key but is replicated like a write.

Each server finds the message in the replicated log, and sends it to its own subscribers. So
messages are ordered with all writes, and a message in a transaction or a script is sent only if the
transaction or script takes effect.
"""

from collections.abc import Iterable, Iterator

from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.pipelines import commands_of, possible_command_names
from multipaxos.machines.state_machine import (
    Command,
    CommandFailedError,
    Failure,
    Result,
    StateMachine,
)
from multipaxos.machines.texts import as_escaped
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

PUBLISH = "PUBLISH"
SPUBLISH = "SPUBLISH"
PUBLISH_COMMANDS = PUBLISH, SPUBLISH
"""
The names of the commands that publish.

SPUBLISH has its own set of channels, which PSUBSCRIBE does not match.
"""
SWITCH_MASTER_CHANNEL = "+switch-master"
REPLICA_CHANNEL = "+slave"
SENTINEL_CHANNELS = SWITCH_MASTER_CHANNEL, REPLICA_CHANNEL
"""
The channels on which servers announce a newly elected master, as Redis Sentinel does.

``+slave`` is included because the client node-redis listens only to that channel.
"""

COMMANDS = DeclarationTable()


def _check_channel(name: str) -> str:
    if name in SENTINEL_CHANNELS:
        raise CommandFailedError(
            f"ERR only servers publish on {name}: clients follow it to a new master"
        )
    # In the escaped form, each byte that is not valid UTF-8 is one character.
    if len(as_escaped(name)) > KEY_CHARACTERS_MAX:
        raise CommandFailedError(f"ERR a channel has at most {KEY_CHARACTERS_MAX} characters")
    return name


@COMMANDS.writes(
    *(f"{name} channel message" for name in PUBLISH_COMMANDS),
    converters={"channel": _check_channel},
    is_cheap=True,  # It needs no dry run to estimate its cost.
    publishes=True,
)
def _publish(_keyspace: Keyspace, _name: str, _message: str) -> Result:
    """Return 0 as a placeholder. The server puts the number of subscribers in the actual reply."""
    return 0


def can_publish(machine: StateMachine, name: str = PUBLISH) -> bool:
    """Return whether *machine* has the built-in command called *name*, not a user-defined one."""
    # A form is a command's signature: its arity and key positions.
    return name in COMMANDS and machine.forms.get(name) == COMMANDS[name].form


def is_publish(machine: StateMachine, command: Command) -> bool:
    """Return whether *command* is a valid PUBLISH or SPUBLISH."""
    return can_publish(machine, command[0]) and machine.refusal(command) is None


def may_publish(request: Command) -> bool:
    """Return whether *request*, a command or a packed pipeline, may publish. Does not unpack it."""
    command_names = possible_command_names(request)
    return PUBLISH in command_names or SPUBLISH in command_names


def has_published(machine: StateMachine, request: Command, result: Result) -> bool:
    """Return whether *request* has published a message, given that it had this *result*."""
    if result is None or not may_publish(request):
        return False
    has_run = result == RESULT_TOO_LARGE or not isinstance(result, Failure)
    return has_run and any(publish_commands(machine, [request]))


def publish_commands(machine: StateMachine, requests: Iterable[Command]) -> Iterator[Command]:
    """Yield each valid PUBLISH or SPUBLISH command in these already executed *requests*."""
    for request in filter(may_publish, requests):
        yield from (command for command in commands_of(request) if is_publish(machine, command))


def keys_or_channel(machine: StateMachine, command: Command) -> tuple[str, ...]:
    """Return the keys that *command* names, or the channel on which it publishes."""
    return command[1:2] if is_publish(machine, command) else machine.keys(command)
