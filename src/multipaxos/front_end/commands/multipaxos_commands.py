"""
Parses the MULTIPAXOS commands, which Redis lacks: requests with ids, stale reads, membership.

Each handler returns an action. The data commands, such as SET, are validated here too.
``machine.forms`` has their syntax, and ``machine.bounded`` adds a size limit to the commands that
can grow a value.

A client library uses these subcommands:

- ``HELLO`` returns the link in progress. The wrong server replies ``OTHER``.
- ``PROPOSE`` returns the link, and the result as JSON. Choose a unique *client*, and send one
  request at a time, with an increasing *sequence*. *since* is the latest link that you know, or 0.
  A retry must repeat all three. For batches, see :func:`parse_client_batch`.
- ``STALE`` replies like ``PROPOSE``, but reads the server's local state.
- After ``CODES``, an error may carry a :class:`multipaxos.chain.outcomes.Code`, as in
  ``REFUSED:BUSY``. Ignore a code that you do not know. After a plain ``UNKNOWN``, retry at another
  server. After a plain ``REFUSED``, give up, unless an earlier attempt went unanswered.
- After ``WATCH``, the connection accepts only ``QUIT``. The message ``change`` gives a change's
  link, index, key and JSON value. ``beat`` gives the link in progress, once in every idle second.
  ``gap`` gives a link, and means that you must ask another server for the missing changes.
- ``BACKUP`` returns a link that the backup will include. ``BACKUP NEXT`` returns more lines: nil
  until the server reaches that link, and empty at the end. The client adds the checksum line.

``MEMBERS`` returns the members and rules as JSON, and ``MEMBERS CHECK`` probes the members at once.
To change the members, follow ``MEMBERS`` with ``ADD since uid peer client``, ``REMOVE since uid``
or ``REPLACE since old uid peer client``. ``ADD`` and ``REPLACE`` may end with the initial members,
which the new server needs, each as ``uid,peer,client``. ``RULES SET since name value`` changes a
rule. A change has no effect if the members or rules have changed after the link *since*. The caller
must make all other safety checks itself.
"""

import re
import secrets
from collections.abc import Sequence
from functools import lru_cache, partial

import msgspec

from multipaxos.chain.links import RequestID
from multipaxos.chain.message_fields import INTEGER_MAX, is_client_id
from multipaxos.configuration.address import ConfigError, parse_address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    CommandConfig,
    InvalidCommandError,
    Propose,
    ReadStale,
    ServeProxyMessages,
    SetClientState,
    StreamKeyChanges,
)
from multipaxos.front_end.commands.command_table import (
    CommandRequest,
    CommandTable,
    check_message_size,
    check_sizes,
    command_name,
    decode_arguments,
    decode_truncated,
    local_command,
    parse_bounded_int,
    raise_if_refused,
    unknown_command_error,
)
from multipaxos.front_end.rights import ADMIN, ANY_USER, READ_ALL_KEYS
from multipaxos.machines import pipelines
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.declaring.command_parser import ascii_upper
from multipaxos.machines.execution.arguments import bind_to_database, decode_command
from multipaxos.machines.execution.incremental_reads import TOO_MUCH_TO_READ
from multipaxos.machines.execution.pipelined import PipelinedMachine, unwrap_machine
from multipaxos.machines.guard import key_watch_problem
from multipaxos.machines.keyed_machine import COMMANDS as BUILT_IN_COMMANDS
from multipaxos.machines.keyed_machine import RANDOM_COMMANDS
from multipaxos.machines.keyspace.cost import TOO_COSTLY
from multipaxos.machines.pipelines import (
    BATCH_SUBCOMMAND,
    PIPELINE_COMMANDS_MAX,
    PLACEHOLDER_COMMAND,
    READ_PIPELINE,
    RESEND_ALONE,
    TRANSACTION,
)
from multipaxos.machines.register import Register, is_keyless
from multipaxos.machines.state_machine import NEEDS_BUILT_IN, Command, Result, StateMachine
from multipaxos.machines.texts import bytes_of, escapes
from multipaxos.system.clock import wall_milliseconds

_DIGITS = re.compile("[0-9]+")
_with_pipeline_support = lru_cache(maxsize=16)(PipelinedMachine)

COMMANDS = CommandTable()
COMMANDS.register("MULTIPAXOS HELLO [cluster uid]", "MULTIPAXOS STATUS", needs=ANY_USER)(
    local_command
)
COMMANDS.register(
    "MULTIPAXOS HISTORY count", "MULTIPAXOS BACKUP [STALE|NEXT]", needs=READ_ALL_KEYS
)(local_command)
# RECOVER forces a new cluster after quorum loss. HANDOVER makes the server *uid* master.
COMMANDS.register("MULTIPAXOS RECOVER chain [CODES]", "MULTIPAXOS HANDOVER uid", needs=ADMIN)(
    local_command
)


def parse_data_command(
    name: bytes, arguments: Sequence[bytes], config: CommandConfig, database: int = 0
) -> Command:
    """Return a validated state machine command for *database*, or raise InvalidCommandError."""
    upper_name = command_name(name)
    if upper_name == MULTIPAXOS and command_name(b"".join(arguments[:1])) == BATCH_SUBCOMMAND:
        return bind_to_database(config.machine, parse_client_batch(arguments[1:], config), database)
    if upper_name == MULTIPAXOS:
        return _reconfiguration_command(arguments, config)
    machine = config.machine
    if upper_name == TRANSACTION and machine.is_built_in:
        machine = _with_pipeline_support(machine)
    elif upper_name not in machine.forms:
        if not machine.is_built_in and (
            upper_name in BUILT_IN_COMMANDS or upper_name == TRANSACTION
        ):
            raise InvalidCommandError(
                f"ERR unknown command '{upper_name}': this call {NEEDS_BUILT_IN}, and the cluster "
                f"runs {machine.kind}"
            )
        raise unknown_command_error(name, arguments)
    raise_if_refused(config.forbidden_commands.get(upper_name))
    check_sizes(arguments, config)
    command = check_message_size(decode_command(config.machine, upper_name, arguments))
    if pipelines.is_script_effects(command):  # The writes that a Lua script has made.
        raise InvalidCommandError("ERR only a server can propose the effects of a script")
    command = _inject_time_or_seed(command, machine)
    raise_if_refused(machine.refusal(command))
    raise_if_refused(missing_value_error(machine, command))
    return bind_to_database(machine, machine.bounded(command, config.value_bytes_max), database)


def missing_value_error(machine: StateMachine, request: Command) -> str | None:
    """
    Return the error for a *request* with a SET or CAS that lacks an argument, or else None.

    The register would take the key for the value, and overwrite the value that has no key. It
    cannot refuse that itself, because stored links have such commands.
    """
    if machine.kind != Register.kind:
        return None
    for command in pipelines.commands_of(request):
        if is_keyless(command) and not machine.is_read(command):
            return (
                f"ERR wrong number of arguments for '{command[0].lower()}' command. "
                'To write the value that has no key, give "" as its key'
            )
    return None


def _inject_time_or_seed(command: Command, machine: StateMachine) -> Command:
    """
    Return *command* with the time of day or a random number added, if it needs one.

    The server that receives the command chooses the time or the number, so that all servers apply
    the command in the same way.
    """
    name = command[0]
    if name in RANDOM_COMMANDS and machine.forms.get(name) is BUILT_IN_COMMANDS[name].form:
        return BUILT_IN_COMMANDS[name].syntax.with_seed(command, secrets.randbits(32))
    if name == TRANSACTION and not RANDOM_COMMANDS.isdisjoint(command):
        return pipelines.map_commands(
            command,
            lambda queued_command: _inject_time_or_seed(queued_command, unwrap_machine(machine)),
        )
    return machine.dated(command, wall_milliseconds())


def _reconfiguration_command(arguments: Sequence[bytes], config: CommandConfig) -> Command:
    """
    Return a command that changes the cluster's members or its rules.

    The servers decide whether the change is allowed when they apply the command. Two things cannot
    be checked then, so they are checked here: that the addresses are valid, and that this server
    has the requested version of the state machine.
    """
    decoded = decode_arguments(arguments, config)
    machine = config.machine
    command = (MULTIPAXOS, *map(ascii_upper, decoded[:2]), *decoded[2:])
    match command:
        case (_, "MEMBERS", "ADD", _, _, peer, client, *_) | (
            (_, "MEMBERS", "REPLACE", _, _, _, peer, client, *_)
        ):
            try:
                parse_address(peer, "the peer address")
                parse_address(client, "the client address")
            except ConfigError as error:
                raise InvalidCommandError(f"ERR {error}") from error
        case (_, "RULES", "SET", _, "machine_version", version) if _DIGITS.fullmatch(version):
            if int(version[:10]) > machine.version:
                raise InvalidCommandError(
                    f"ERR this server's {machine.kind} has no version {version[:10]}, only up to "
                    f"{machine.version}: upgrade all servers first"
                )
        case (_, "MEMBERS" | "RULES", *_):
            pass
        case _:
            raise InvalidCommandError("ERR MEMBERS or RULES must follow")
    return command


@COMMANDS.register(
    "MULTIPAXOS PROPOSE client sequence since command [argument ...]", needs=ANY_USER
)
def _propose(request: CommandRequest) -> Action:
    # *since* is the earliest link that could hold a previous attempt with this request id.
    client, sequence, since, name, *arguments = request.arguments
    if not is_client_id(decode_truncated(client)):
        raise InvalidCommandError(
            "ERR a client's name must be 1 to 40 letters, digits or '_', '-', '.', ':'"
        )
    return Propose(
        request_id=RequestID(
            decode_truncated(client), parse_bounded_int(sequence, "sequence", INTEGER_MAX)
        ),
        earliest_link=parse_bounded_int(since, "since", INTEGER_MAX, minimum=0),
        command=parse_data_command(name, arguments, request.config, request.client_state.database),
        encoding=None,  # Reply with the result as JSON, and the number of its link.
        accepts_base64=request.client_state.accepts_base64,
    )


@COMMANDS.register("MULTIPAXOS PROXY messages", needs=ANY_USER)
def _proxy_messages(request: CommandRequest) -> Action:
    """Serve the requests that our Redis proxy forwards for its clients."""
    return ServeProxyMessages(request.arguments[0])


@COMMANDS.register("MULTIPAXOS PACKED", needs=ANY_USER)
def _enable_base64(request: CommandRequest) -> Action:
    new_state = request.client_state._replace(accepts_base64=True)
    return SetClientState(client_state=new_state, reply=resp.OK)


@COMMANDS.register("MULTIPAXOS CODES", needs=ANY_USER)
def _enable_error_codes(request: CommandRequest) -> Action:
    new_state = request.client_state._replace(wants_error_codes=True)
    return SetClientState(client_state=new_state, reply=resp.OK)


@COMMANDS.register("MULTIPAXOS STALE command [argument ...]", needs=ANY_USER)
def _read_stale(request: CommandRequest) -> Action:
    name, *arguments = request.arguments
    command = parse_data_command(name, arguments, request.config, request.client_state.database)
    if not request.config.machine.is_read(command):
        raise InvalidCommandError(
            f"ERR '{command[0].lower()}' is not a read, so it cannot be stale"
        )
    return ReadStale(command=command)


@COMMANDS.register("MULTIPAXOS WATCH link index [key | PREFIX prefix]", needs=ANY_USER)
def _watch(request: CommandRequest) -> Action:
    # The watch starts at a position in the log: a link, and an index among that link's changes.
    link, index, *arguments = request.arguments
    position = (
        parse_bounded_int(link, "link", INTEGER_MAX, minimum=0),
        parse_bounded_int(index, "index", INTEGER_MAX, minimum=0),
    )
    decoded = decode_arguments(arguments, request.config)
    watch = partial(
        StreamKeyChanges,
        position=position,
        database=request.client_state.database,
        uses_register_machine=isinstance(unwrap_machine(request.config.machine), Register),
        accepts_base64=request.client_state.accepts_base64,
    )
    match decoded:
        case (option, prefix) if ascii_upper(option) == "PREFIX":
            return watch(key=None, prefix=prefix)
        case (_, _):
            raise InvalidCommandError("ERR syntax error")
        case (_,) if why := key_watch_problem(unwrap_machine(request.config.machine)):
            raise InvalidCommandError(f"ERR {why}")
        case ():
            return watch(key=None)
        case _:
            return watch(key=decoded[0])


@COMMANDS.register(
    "MULTIPAXOS MEMBERS [word [argument ...]]",
    "MULTIPAXOS RULES SET since name value",
    needs=ANY_USER,
)
def _reconfigure(request: CommandRequest) -> Action:
    # Here *since* is the link of the last reconfiguration that the operator has seen.
    if [argument.upper() for argument in request.arguments] in ([], [b"CHECK"]):
        return local_command(request)
    _, _, subcommand = request.name.partition("|")
    command = _reconfiguration_command((subcommand.encode(), *request.arguments), request.config)
    return Propose(request_id=None, command=command, encoding=None)


# -- batches from our client library: the commands of many threads under one request id ------------

BATCH_CHARACTERS_MAX = 64 * 1024
"""
The approximate limit on the characters in the results of a batch of reads. The reads beyond the
limit get no result, and the client sends them again.
"""

_BATCH_DECODER = msgspec.json.Decoder(list[tuple[str, ...]])


def parse_client_batch(arguments: Sequence[bytes], config: CommandConfig) -> Command:
    """
    Pack a batch of commands into one pipeline, or raise InvalidCommandError if none can run.

    Our Python client sends the commands of several threads or tasks as one request: ``MULTIPAXOS
    PROPOSE client sequence since MULTIPAXOS TOGETHER commands``. *arguments* holds what follows
    ``TOGETHER``. First come the commands, as a JSON list of lists of strings. If binary values are
    in base64, the argument ``PACKED`` follows.

    Each command gets its own result. A command that is invalid or cannot be batched gets the error
    RESEND_ALONE, which tells the client to resend it separately. The other commands still run.
    """
    uses_base64 = list(arguments[1:]) == [b"PACKED"]
    expected_count = 2 if uses_base64 else 1
    if len(arguments) != expected_count or len(arguments[0]) > config.value_bytes_max:
        raise InvalidCommandError("ERR the commands must be one JSON text, no longer than a value")
    try:
        commands = _BATCH_DECODER.decode(arguments[0])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidCommandError(f"ERR these are not valid commands: {error}") from error
    if len(commands) > PIPELINE_COMMANDS_MAX:
        raise InvalidCommandError(f"ERR at most {PIPELINE_COMMANDS_MAX} commands share a request")
    machine = unwrap_machine(config.machine)
    now_ms = wall_milliseconds()
    if not arguments[0].isascii() or b"\\u" in arguments[0]:
        # Normalize the arguments by converting them to bytes and back. A client can write the same
        # bytes in several ways in JSON, and all of these must become the same string.
        decode = bytes_of if uses_base64 else escapes.bytes_of
        commands = [
            raw_command and decode_command(machine, raw_command[0], map(decode, raw_command[1:]))
            for raw_command in commands
        ]
    checked = [_command_or_placeholder(command, machine, now_ms) for command in commands]
    is_any_runnable = any(command is not PLACEHOLDER_COMMAND for command in checked)
    if not is_any_runnable or (
        PLACEHOLDER_COMMAND in checked and machine.refusal(PLACEHOLDER_COMMAND) != RESEND_ALONE.text
    ):
        # A command that cannot run was replaced by PLACEHOLDER_COMMAND, which must fail with the
        # error RESEND_ALONE so that the client resends the command.
        #
        # Refuse the whole batch in two cases:
        # - No command can run.
        # - A custom state machine would accept the placeholder, or give it a different error.
        raise InvalidCommandError("ERR these commands cannot be done together")
    size_limited = [machine.bounded(command, config.value_bytes_max) for command in checked]
    return pipelines.pack_pipeline(size_limited, reads=all(map(machine.is_read, size_limited)))


def limit_batch_results(command: Command, result: Result) -> Result:
    """
    Return *result*, the results of a batch, after applying the limits on size and cost.

    *command* is the whole batch. Each command in it that is affected by a limit gets the error
    RESEND_ALONE, which tells the client to resend that command separately.
    """
    if result in (TOO_COSTLY, TOO_MUCH_TO_READ) and command[0] != TRANSACTION:
        # The batch was too costly as a whole, so nothing was done. Each command may still succeed
        # alone.
        return (RESEND_ALONE,) * len(pipelines.commands_of(command))
    if command[0] != READ_PIPELINE or not isinstance(result, tuple):
        return result
    if resp.estimated_length(result) < BATCH_CHARACTERS_MAX:
        return result  # Most batches fit, and one estimate is faster than one for each result.
    characters_left = BATCH_CHARACTERS_MAX
    results = []
    for command_result in result:
        if characters_left > 0:
            results.append(command_result)
        else:
            results.append(RESEND_ALONE)
        characters_left -= resp.estimated_length(command_result)
    return tuple(results)


def _command_or_placeholder(command: Command, machine: StateMachine, now_ms: int) -> Command:
    """
    Return *command*, with the current time added if it needs it.

    If the command is invalid or cannot be part of a batch, return PLACEHOLDER_COMMAND.
    """
    if not command or command[0] in RANDOM_COMMANDS:
        return PLACEHOLDER_COMMAND
    if is_keyless(command) and missing_value_error(machine, command):
        return PLACEHOLDER_COMMAND
    if machine.refusal(command) is None:
        return command
    command = machine.dated(command, now_ms)
    return command if machine.refusal(command) is None else PLACEHOLDER_COMMAND
