"""
Validates the commands that a proxy forwards, because a proxy is trusted no more than a client.

The proxy has already translated its clients' commands into the state machine's internal form. So
each command is turned back into what the client would have sent, and is parsed and checked again.
As a result, it is this server's clock and this server's size limit for values that apply.

A *task* is what a client has sent: one script, or a transaction that contains scripts.
"""

import re

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandRules, RefusedError
from multipaxos.front_end.commands.command_table import require
from multipaxos.front_end.commands.interpreter import plain_command
from multipaxos.front_end.commands.own_commands import machine_command
from multipaxos.front_end.commands.script_sources import digest_of, flags_of
from multipaxos.front_end.commands.script_tasks import Apply, ScriptCall, Task
from multipaxos.front_end.rights import ALL_RIGHTS, Rights
from multipaxos.machines.keyspace.additions import without_limit
from multipaxos.machines.keyspace.databases import DATABASES, split_name, stored_name, untagged
from multipaxos.machines.pipelines import (
    EXPECT,
    NAMES,
    PRESENT,
    TRANSACTION,
    UNWRITTEN,
    pack,
    pack_conditional,
    parts_of,
    read_of,
)
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import bytes_of, text_of
from multipaxos.system.clock import wall_milliseconds

OF_WATCH = frozenset({PRESENT, "FINGERPRINT"})
"""
The names of the read commands that a proxy sends when its client calls WATCH.

Their keys are checked separately, because a proxy of release 0.6.0 prefixes each key with its
database.
"""
_LINK = re.compile("[0-9]{1,18}")


def checked(command: Command, rules: CommandRules, rights: Rights) -> Command:
    """
    Check *command*, and return it in the form that is to go into the replicated log.

    *command* may also be a whole pipeline or transaction. Raise RefusedError if it is invalid, or
    if *rights* do not allow it.
    """
    if command[0] not in NAMES:
        return _checked_alone(command, rules, rights)
    conditions, given = parts_of(command)
    commands = [_checked_alone(one, rules, rights) for one in given]
    if command[0] != TRANSACTION:
        return pack(commands, reads=all(map(rules.machine.is_read, commands)))
    now = wall_milliseconds()
    return pack_conditional(
        [_checked_condition(one, rules, rights) for one in conditions],
        [rules.machine.dated(one, now) for one in commands],
    )


def checked_task(task: Task, rules: CommandRules, rights: Rights) -> Task:
    """Check *task*, and return a copy that runs with the user's *rights*; or raise RefusedError."""
    for step in task.steps:
        if isinstance(step, Apply):
            step.command = _checked_alone(step.command, rules, rights)
        elif isinstance(step, ScriptCall):
            _require_form(step.database in DATABASES and 0 <= step.key_count <= len(step.arguments))
            require(rights.refusal_of_names(step.names(), reads=True))
    for digest, source in task.sources.items():
        _require_form(len(source) <= rules.value_bytes_max and digest == digest_of(source))
        flags_of(source)
    _require_form(task.resp in resp.VERSIONS)
    return Task(
        task.steps,
        [_checked_condition(one, rules, rights) for one in task.conditions],
        task.resp,
        None if rights is ALL_RIGHTS else rights,
        sources=task.sources,
        is_coalesced=task.is_coalesced,
    )


def _checked_alone(command: Command, rules: CommandRules, rights: Rights) -> Command:
    whole = "".join(command)
    # Most commands arrive exactly as the client has sent them, and can be parsed as they are. This
    # shortcut does not work for a command with a binary value. Nor does it work if the proxy has
    # added an argument to specify the database or a size limit.
    if (
        command
        and whole.isascii()
        and "\0" not in whole
        and (plain := plain_command([*map(str.encode, command)], rules, rights, 0))
    ):
        return plain
    _require_form(command and command[0] in rules.machine.forms)
    command, database = untagged(command)
    if command[0] in OF_WATCH and not database:
        return command[0], *_checked_names(command[1:], rights)
    words = [*map(bytes_of, without_limit(command)[0])]
    if plain := plain_command(words, rules, rights, database):
        return plain
    command = machine_command(words[0], words[1:], rules, database)
    command = rights.narrowed(command, rules.machine)
    require(rights.refusal(command, rules.machine))
    return command


def _checked_names(given: Command, rights: Rights) -> list[str]:
    names = [stored_name(at, text_of(bytes_of(key))) for at, key in map(split_name, given)]
    require(rights.refusal_of_names(names, reads=True))
    return names


def _checked_condition(condition: Command, rules: CommandRules, rights: Rights) -> Command:
    _require_form(condition[2:] and condition[0] in (EXPECT, UNWRITTEN))
    if condition[0] == UNWRITTEN:
        _require_form(_LINK.fullmatch(condition[1]))
        return *condition[:2], *_checked_names(condition[2:], rights)
    _require_form(rules.machine.is_read(read_of(condition)))
    return *condition[:2], *_checked_alone(read_of(condition), rules, rights)


def _require_form(is_right: object) -> None:
    if not is_right:
        raise RefusedError("ERR the proxy has sent what this server does not know")
