"""
Commands that Redis lacks: requests with ids, stale reads and server status.

The *state machine* is the code that applies commands to the data. It has numbered versions, and all
servers of a cluster use the same version.
"""

import re
import secrets
from collections.abc import Sequence
from functools import lru_cache, partial

import msgspec

from multipaxos.chain.fields import INTEGER_MAX, is_client_id
from multipaxos.chain.links import RequestID
from multipaxos.configuration.address import ConfigError, parse_address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Become,
    CommandRules,
    Propose,
    ReadStale,
    RefusedError,
    Relayed,
    Watch,
)
from multipaxos.front_end.commands.command_table import (
    Request,
    Table,
    ask,
    check_sizes,
    fitting_message,
    integer,
    name_of,
    require,
    shown,
    unknown_command,
    values,
)
from multipaxos.front_end.rights import ADMIN, LOGIN, READING_ALL
from multipaxos.machines import pipelines
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.declaring.syntax import capitals
from multipaxos.machines.execution.arguments import command_from, in_database
from multipaxos.machines.execution.pipelined import Pipelined, inner
from multipaxos.machines.execution.walks import TOO_MUCH_TO_READ
from multipaxos.machines.guard import why_keys_are_silent
from multipaxos.machines.keyed import COMMANDS as DECLARED
from multipaxos.machines.keyed import DRAWN
from multipaxos.machines.keyspace.allowances import TOO_MANY_TOGETHER
from multipaxos.machines.keyspace.work import TOO_COSTLY
from multipaxos.machines.pipelines import (
    ALONE,
    LEFT_OUT,
    PIPELINE_COMMANDS_MAX,
    READS,
    TOGETHER,
    TRANSACTION,
    knows_transactions,
)
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import NEEDS_BUILT_IN, Command, Result, StateMachine
from multipaxos.machines.texts import bytes_of, escapes
from multipaxos.system.clock import wall_milliseconds

_DIGITS = re.compile("[0-9]+")
_pipelined = lru_cache(maxsize=16)(Pipelined)

COMMANDS = Table()
COMMANDS.serves("MULTIPAXOS HELLO [cluster uid]", "MULTIPAXOS STATUS", needs=LOGIN)(ask)
COMMANDS.serves("MULTIPAXOS HISTORY count", "MULTIPAXOS BACKUP [STALE|NEXT]", needs=READING_ALL)(
    ask
)
COMMANDS.serves("MULTIPAXOS RECOVER chain [CODES]", "MULTIPAXOS HANDOVER uid", needs=ADMIN)(ask)


def machine_command(
    name: bytes, arguments: Sequence[bytes], rules: CommandRules, database: int = 0
) -> Command:
    """Return a validated state machine command for *database*, or raise RefusedError."""
    known = name_of(name)
    if known == MULTIPAXOS and name_of(b"".join(arguments[:1])) == TOGETHER:
        return in_database(rules.machine, shared_pipeline(arguments[1:], rules), database)
    if known == MULTIPAXOS:
        return _change_command(arguments, rules)
    machine = rules.machine
    if known == TRANSACTION and knows_transactions(machine):
        machine = _pipelined(machine)
    elif known not in machine.forms:
        if not machine.is_built_in and (known in DECLARED or known == TRANSACTION):
            raise RefusedError(
                f"ERR unknown command '{known}': this call {NEEDS_BUILT_IN}, and the cluster "
                f"runs {machine.kind}"
            )
        raise unknown_command(name, arguments)
    require(rules.refused.get(known))
    check_sizes(arguments, rules)
    command = fitting_message(command_from(rules.machine, known, arguments))
    if pipelines.is_effects(command):
        raise RefusedError("ERR only a server can propose the effects of a script")
    command = _completed(command, machine)
    require(machine.refusal(command))
    return in_database(machine, machine.bounded(command, rules.value_bytes_max), database)


def _completed(command: Command, machine: StateMachine) -> Command:
    """
    Return *command* with the time of day or a random number added, if it needs one.

    The server that receives the command chooses the time or the number, so that all servers apply
    the command in the same way.
    """
    if command[0] in DRAWN and machine.forms.get(command[0]) is DECLARED[command[0]].form:
        return DECLARED[command[0]].syntax.with_draw(command, secrets.randbits(32))
    if command[0] == TRANSACTION and not DRAWN.isdisjoint(command):
        return pipelines.each_in(command, lambda one: _completed(one, inner(machine)))
    return machine.dated(command, wall_milliseconds())


def _change_command(arguments: Sequence[bytes], rules: CommandRules) -> Command:
    """
    Return a command that changes the cluster's members or its shared settings (the rules).

    The servers decide whether the change is allowed when they apply the command. Two things cannot
    be checked then, so they are checked here: that the addresses are valid, and that this server
    has the requested version of the state machine.
    """
    words, machine = values(arguments, rules), rules.machine
    command = (MULTIPAXOS, *map(capitals, words[:2]), *words[2:])
    match command:
        case (_, "MEMBERS", "ADD", _, _, peer, client, *_) | (
            (_, "MEMBERS", "REPLACE", _, _, _, peer, client, *_)
        ):
            try:
                parse_address(peer, "the peer address")
                parse_address(client, "the client address")
            except ConfigError as error:
                raise RefusedError(f"ERR {error}") from error
        case (_, "RULES", "SET", _, "machine_version", version) if _DIGITS.fullmatch(version):
            if int(version[:10]) > machine.version:
                raise RefusedError(
                    f"ERR this server's {machine.kind} has no version {version[:10]}, only up to "
                    f"{machine.version}: upgrade all servers first"
                )
        case (_, "MEMBERS" | "RULES", *_):
            pass
        case _:
            raise RefusedError("ERR MEMBERS or RULES must follow")
    return command


@COMMANDS.serves("MULTIPAXOS PROPOSE client sequence since command [argument ...]", needs=LOGIN)
def _propose(request: Request) -> Action:
    client, sequence, since, name, *arguments = request.arguments
    if not is_client_id(shown(client)):
        raise RefusedError(
            "ERR a client's name must be 1 to 40 letters, digits or '_', '-', '.', ':'"
        )
    return Propose(
        request_id=RequestID(shown(client), integer(sequence, "sequence", INTEGER_MAX)),
        since=integer(since, "since", INTEGER_MAX, minimum=0),
        command=machine_command(name, arguments, request.rules, request.caller.database),
        encoding=None,
        is_packed=request.caller.is_packed,
    )


@COMMANDS.serves("MULTIPAXOS PROXY messages", needs=LOGIN)
def _relay(request: Request) -> Action:
    return Relayed(request.arguments[0])


@COMMANDS.serves("MULTIPAXOS PACKED", needs=LOGIN)
def _pack(request: Request) -> Action:
    return Become(caller=request.caller._replace(is_packed=True), reply=resp.OK)


@COMMANDS.serves("MULTIPAXOS CODES", needs=LOGIN)
def _give_codes(request: Request) -> Action:
    return Become(caller=request.caller._replace(wants_codes=True), reply=resp.OK)


@COMMANDS.serves("MULTIPAXOS STALE command [argument ...]", needs=LOGIN)
def _read_stale(request: Request) -> Action:
    name, *arguments = request.arguments
    command = machine_command(name, arguments, request.rules, request.caller.database)
    if not request.rules.machine.is_read(command):
        raise RefusedError(f"ERR '{command[0].lower()}' is not a read, so it cannot be stale")
    return ReadStale(command=command)


@COMMANDS.serves("MULTIPAXOS WATCH link index [key | PREFIX prefix]", needs=LOGIN)
def _watch(request: Request) -> Action:
    link, place, *words = request.arguments
    position = (
        integer(link, "link", INTEGER_MAX, minimum=0),
        integer(place, "index", INTEGER_MAX, minimum=0),
    )
    texts = values(words, request.rules)
    watch = partial(
        Watch,
        position=position,
        database=request.caller.database,
        is_of_register=isinstance(inner(request.rules.machine), Register),
        is_packed=request.caller.is_packed,
    )
    match texts:
        case (word, prefix) if capitals(word) == "PREFIX":
            return watch(key=None, prefix=prefix)
        case (_, _):
            raise RefusedError("ERR syntax error")
        case (_,) if why := why_keys_are_silent(inner(request.rules.machine)):
            raise RefusedError(f"ERR {why}")
        case _:
            return watch(key=texts[0] if texts else None)


@COMMANDS.serves(
    "MULTIPAXOS MEMBERS [word [argument ...]]", "MULTIPAXOS RULES SET since name value", needs=LOGIN
)
def _change(request: Request) -> Action:
    if [word.upper() for word in request.arguments] in ([], [b"CHECK"]):
        return ask(request)
    subcommand = request.name.partition("|")[2].encode()
    return Propose(None, _change_command((subcommand, *request.arguments), request.rules), None)


# -- batches from our client library: the commands of many threads under one request id ------------

BATCH_CHARACTERS_MAX = 64 * 1024
"""
The approximate limit on the characters in the results of a batch of reads. The reads beyond the
limit get no result, and the client sends them again.
"""

_commands = msgspec.json.Decoder(list[tuple[str, ...]])


def shared_pipeline(arguments: Sequence[bytes], rules: CommandRules) -> Command:
    """
    Pack a batch of commands into one pipeline, or raise RefusedError if none of them can run.

    Our Python client sends the commands of several threads or tasks as one request: ``MULTIPAXOS
    PROPOSE client sequence since MULTIPAXOS TOGETHER commands``. *arguments* holds what follows
    ``TOGETHER``. First come the commands, as a JSON list of lists of strings. If binary values are
    in base64, the word ``PACKED`` follows; older servers refuse that word.

    Each command gets its own result. A command that is invalid or cannot be batched gets the error
    :data:`~multipaxos.machines.pipelines.ALONE`, which tells the client to resend it separately.
    The other commands still run.
    """
    is_packed = list(arguments[1:]) == [b"PACKED"]
    if len(arguments) != 1 + is_packed or len(arguments[0]) > rules.value_bytes_max:
        raise RefusedError("ERR the commands must be one JSON text, no longer than a value")
    try:
        commands = _commands.decode(arguments[0])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise RefusedError(f"ERR these are no commands: {error}") from error
    if len(commands) > PIPELINE_COMMANDS_MAX:
        raise RefusedError(f"ERR at most {PIPELINE_COMMANDS_MAX} commands share a request")
    machine, now = inner(rules.machine), wall_milliseconds()
    if not (arguments[0].isascii() and b"\\u" not in arguments[0]):
        # Normalize the arguments by converting them to bytes and back. A client can write the same
        # bytes in several ways in JSON, and all of these must become the same string.
        decode = bytes_of if is_packed else escapes.bytes_of
        commands = [one and command_from(machine, one[0], map(decode, one[1:])) for one in commands]
    checked = [_shareable(command, machine, now) for command in commands]
    is_any_known = any(command is not LEFT_OUT for command in checked)
    if not is_any_known or (LEFT_OUT in checked and machine.refusal(LEFT_OUT) != ALONE.text):
        # A command that cannot run was replaced by the placeholder LEFT_OUT, which must fail with
        # the error ALONE so that the client resends the command.
        #
        # Refuse the whole batch in two cases:
        # - No command can run.
        # - A custom state machine would accept the placeholder, or give it a different error.
        raise RefusedError("ERR these commands cannot be done together")
    bounded = [machine.bounded(command, rules.value_bytes_max) for command in checked]
    return pipelines.pack(bounded, reads=all(map(machine.is_read, bounded)))


def within_bounds(command: Command, result: Result) -> Result:
    """
    Return *result*, the results of a batch, after applying the limits on size and cost.

    *command* is the whole batch. Each command in it that is affected by a limit gets the error
    ALONE, which tells the client to resend that command separately.
    """
    if result in (TOO_COSTLY, TOO_MANY_TOGETHER, TOO_MUCH_TO_READ) and command[0] != TRANSACTION:
        # The batch was too costly as a whole, so nothing was done. Each command may still succeed
        # alone.
        return (ALONE,) * len(pipelines.commands_of(command))
    if command[0] != READS or not isinstance(result, tuple):
        return result
    characters_left, kept = BATCH_CHARACTERS_MAX, []
    for one in result:
        kept.append(one if characters_left > 0 else ALONE)
        characters_left -= resp.estimated_length(one)
    return tuple(kept)


def _shareable(command: Command, machine: StateMachine, now: int) -> Command:
    """
    Return *command*, with the current time added if it needs it.

    If the command is invalid or cannot be part of a batch, return the placeholder LEFT_OUT.
    """
    if not command or command[0] in DRAWN:
        return LEFT_OUT
    if machine.refusal(command) is None:
        return command
    command = machine.dated(command, now)
    return command if machine.refusal(command) is None else LEFT_OUT
