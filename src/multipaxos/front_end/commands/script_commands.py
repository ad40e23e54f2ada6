"""
Parses the commands EVAL, EVALSHA and SCRIPT.

The resulting actions are run by :mod:`multipaxos.front_end.port.script_submission`.
"""

from math import inf

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Action, InvalidCommandError, RunScript
from multipaxos.front_end.commands.command_table import (
    CommandRequest,
    CommandTable,
    decode_truncated,
    local_command,
)
from multipaxos.front_end.commands.request_reader import RAISE_LIMIT_ADVICE
from multipaxos.front_end.commands.script_protocol import Compile, ScriptCall
from multipaxos.front_end.commands.script_sources import parse_shebang_flags, script_digest
from multipaxos.front_end.rights import ADMIN, ALL_RIGHTS, ANY_USER, Rights
from multipaxos.machines.declaring.command_parser import NOT_AN_INTEGER, try_parse_int

COMMANDS = CommandTable()
# A local command is answered without consulting the other servers.
COMMANDS.register("SCRIPT EXISTS digest [digest ...]", needs=ANY_USER)(local_command)
COMMANDS.register("SCRIPT FLUSH [ASYNC | SYNC]", needs=ADMIN)(local_command)

SCRIPT_KEYS_MAX = 128 * 1024
"""
The maximum number of keys in one call of a script. The event loop checks the user's rights for each
key, so more keys would stall the loop.
"""

_ARGUMENTS = "numkeys [key ...] [argument ...]"
_KEY_COUNTS = {b"%d" % count: count for count in range(100)}


@COMMANDS.register(f"EVAL script {_ARGUMENTS}", f"EVAL_RO script {_ARGUMENTS}", needs=ANY_USER)
def _eval(request: CommandRequest) -> Action:
    source = _validated_source(request)
    return RunScript(_parse_call(script_digest(source), request), source)


@COMMANDS.register(
    f"EVALSHA digest {_ARGUMENTS}", f"EVALSHA_RO digest {_ARGUMENTS}", needs=ANY_USER
)
def _eval_by_digest(request: CommandRequest) -> Action:
    _require_script_support(request)
    digest = decode_truncated(request.arguments[0]).lower()
    return RunScript(_parse_call(digest, request), source=None)


def fast_path_evalsha(request: list[bytes], rights: Rights, database: int) -> RunScript | None:
    """
    Return the action for a valid, permitted EVALSHA, without going through the general parser.

    This is only a fast path. It returns None for every request that it does not handle.
    """
    match request:
        case [b"EVALSHA" | b"evalsha", digest, count, *arguments] if (
            digest.isalnum() and _KEY_COUNTS.get(count, inf) <= len(arguments)
        ):
            call = ScriptCall(
                digest.decode().lower(), _KEY_COUNTS[count], arguments, database=database
            )
            if rights is ALL_RIGHTS:
                return RunScript(call, None)
            # The ACL check. A stored key includes the number of its database.
            if not rights.refusal_of_stored_keys(call.stored_keys(), reads=True):
                return RunScript(call, None)
    return None


def _parse_call(digest: str, request: CommandRequest) -> ScriptCall:
    _, count, *arguments = request.arguments
    key_count = try_parse_int(decode_truncated(count))
    if key_count is None:
        raise InvalidCommandError(NOT_AN_INTEGER.text)
    if key_count < 0:
        raise InvalidCommandError("ERR Number of keys can't be negative")
    if key_count > len(arguments):
        raise InvalidCommandError("ERR Number of keys can't be greater than number of args")
    if key_count > SCRIPT_KEYS_MAX:
        raise InvalidCommandError(f"REFUSED a script takes at most {SCRIPT_KEYS_MAX} keys")
    return ScriptCall(
        digest,
        key_count,
        arguments,
        is_read_only=request.name.endswith("_RO"),
        database=request.client_state.database,
    )


def _validated_source(request: CommandRequest) -> bytes:
    _require_script_support(request)
    source = request.arguments[0]
    bytes_max = request.config.value_bytes_max
    if len(source) > bytes_max:
        raise InvalidCommandError(
            f"REFUSED a script has at most {bytes_max} bytes: {RAISE_LIMIT_ADVICE}"
        )
    # This raises InvalidCommandError if the script's shebang line is invalid.
    parse_shebang_flags(source)
    return source


def _require_script_support(request: CommandRequest) -> None:
    if not request.config.machine.is_built_in:
        raise InvalidCommandError("ERR only the built-in state machines have scripts")


@COMMANDS.register("SCRIPT LOAD script", needs=ANY_USER)
def _load(request: CommandRequest) -> Action:
    source = _validated_source(request)
    return RunScript(Compile(script_digest(source)), source)


@COMMANDS.register("SCRIPT KILL", needs=ANY_USER)
def _kill(_: CommandRequest) -> Action:
    return resp.error("NOTBUSY No script blocks this server, and each is stopped at its limits.")
