"""
Validates the commands that our Redis proxy forwards, because it is trusted no more than a client.

The proxy has already translated its clients' commands into the state machine's internal form. So
each command is turned back into what the client would have sent, and is parsed and checked again.
As a result, it is this server's clock and this server's size limit for values that apply.
"""

import re

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandConfig, InvalidCommandError
from multipaxos.front_end.commands.command_table import raise_if_refused
from multipaxos.front_end.commands.interpreter import fast_path_command
from multipaxos.front_end.commands.multipaxos_commands import parse_data_command
from multipaxos.front_end.commands.script_protocol import Apply, ScriptCall, ScriptRequest
from multipaxos.front_end.commands.script_sources import parse_shebang_flags, script_digest
from multipaxos.front_end.rights import ALL_RIGHTS, Rights
from multipaxos.machines.keyspace.databases import (
    DATABASES,
    qualify_key,
    split_database,
    split_qualified_key,
)
from multipaxos.machines.keyspace.injected_arguments import split_size_limit
from multipaxos.machines.pipelines import (
    EXPECT,
    PIPELINE_NAMES,
    TRANSACTION,
    UNWRITTEN,
    pack_conditional_transaction,
    pack_pipeline,
    read_for_condition,
    split_request,
)
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import bytes_of, text_of
from multipaxos.system.clock import wall_milliseconds

_LINK_NUMBER = re.compile("[0-9]{1,18}")


def validate_request(command: Command, config: CommandConfig, rights: Rights) -> Command:
    """
    Check *command*, and return it in the form that is to go into the replicated log.

    *command* may also be a whole pipeline or transaction. Raise InvalidCommandError if it is
    invalid, or if *rights* do not allow it.
    """
    if command[0] not in PIPELINE_NAMES:
        return _validate_command(command, config, rights)
    conditions, forwarded = split_request(command)
    commands = [_validate_command(item, config, rights) for item in forwarded]
    if command[0] != TRANSACTION:
        return pack_pipeline(commands, reads=all(map(config.machine.is_read, commands)))
    now = wall_milliseconds()
    valid_conditions = [_validate_condition(item, config, rights) for item in conditions]
    timestamped_commands = [config.machine.dated(item, now) for item in commands]
    return pack_conditional_transaction(valid_conditions, timestamped_commands)


def validate_script_request(
    request: ScriptRequest, config: CommandConfig, rights: Rights
) -> ScriptRequest:
    """Return a copy of *request* that runs with *rights*, or raise InvalidCommandError."""
    for step in request.steps:
        if isinstance(step, Apply):  # An ordinary command in the same transaction as a script.
            step.command = _validate_command(step.command, config, rights)
        elif isinstance(step, ScriptCall):
            _require_well_formed(
                step.database in DATABASES and 0 <= step.key_count <= len(step.arguments)
            )
            raise_if_refused(rights.refusal_of_stored_keys(step.stored_keys(), reads=True))
    for digest, source in request.sources.items():
        _require_well_formed(
            len(source) <= config.value_bytes_max and digest == script_digest(source)
        )
        parse_shebang_flags(source)
    _require_well_formed(request.resp in resp.VERSIONS)
    restricted_rights = None if rights is ALL_RIGHTS else rights
    return ScriptRequest(
        request.steps,
        [_validate_condition(condition, config, rights) for condition in request.conditions],
        request.resp,
        restricted_rights,
        sources=request.sources,
        is_coalesced=request.is_coalesced,  # Whether it batches several clients' scripts.
    )


def _validate_command(command: Command, config: CommandConfig, rights: Rights) -> Command:
    joined = "".join(command)
    # Most commands arrive exactly as the client has sent them, and can be parsed as they are. This
    # shortcut does not work for a command with a binary value. Nor does it work if the proxy has
    # added an argument to specify the database or a size limit.
    if command and joined.isascii() and "\0" not in joined:
        parsed = fast_path_command([*map(str.encode, command)], config, rights, database=0)
        if parsed:
            return parsed
    is_known_command = command and command[0] in config.machine.forms  # Signatures, by name.
    _require_well_formed(is_known_command)
    command, database = split_database(command)
    without_size_limit = split_size_limit(command)[0]
    arguments = [*map(bytes_of, without_size_limit)]
    if parsed := fast_path_command(arguments, config, rights, database):
        return parsed
    command = parse_data_command(arguments[0], arguments[1:], config, database)
    command = rights.restrict_flushall(command, config.machine)
    raise_if_refused(rights.refusal(command, config.machine))
    return command


def _validate_keys(keys: Command, rights: Rights) -> list[str]:
    names = [
        qualify_key(database, text_of(bytes_of(key)))
        for database, key in map(split_qualified_key, keys)
    ]
    raise_if_refused(rights.refusal_of_stored_keys(names, reads=True))
    return names


def _validate_condition(condition: Command, config: CommandConfig, rights: Rights) -> Command:
    """
    Validate a transaction's precondition.

    UNWRITTEN requires that keys were not written after a link. EXPECT requires a read's result.
    """
    _require_well_formed(condition[2:] and condition[0] in (EXPECT, UNWRITTEN))
    if condition[0] == UNWRITTEN:
        _require_well_formed(_LINK_NUMBER.fullmatch(condition[1]))
        return *condition[:2], *_validate_keys(condition[2:], rights)
    _require_well_formed(config.machine.is_read(read_for_condition(condition)))
    return *condition[:2], *_validate_command(read_for_condition(condition), config, rights)


def _require_well_formed(is_valid: object) -> None:
    if not is_valid:
        raise InvalidCommandError(
            "ERR the proxy has sent a request that this server does not support"
        )
