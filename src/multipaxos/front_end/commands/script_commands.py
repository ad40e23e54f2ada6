"""
Parses the commands EVAL, EVALSHA and SCRIPT.

The module ``port.evaluation`` then submits the scripts to be run.
"""

from math import inf

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Action, Evaluate, RefusedError
from multipaxos.front_end.commands.command_table import Request, Table, ask, shown
from multipaxos.front_end.commands.request_reader import RAISE_VALUE_LIMIT
from multipaxos.front_end.commands.script_sources import digest_of, flags_of
from multipaxos.front_end.commands.script_tasks import Compile, ScriptCall
from multipaxos.front_end.rights import ADMIN, ALL_RIGHTS, LOGIN, Rights
from multipaxos.machines.declaring.syntax import NO_INTEGER, integer
from multipaxos.machines.pipelines import knows_transactions

COMMANDS = Table()
COMMANDS.serves("SCRIPT EXISTS digest [digest ...]", needs=LOGIN)(ask)
COMMANDS.serves("SCRIPT FLUSH [ASYNC | SYNC]", needs=ADMIN)(ask)

SCRIPT_KEYS_MAX = 128 * 1024
"""
The maximum number of keys in one call of a script. The event loop checks the user's rights for each
key, so more keys would stall the loop.
"""

_ARGUMENTS = "numkeys [key ...] [argument ...]"
_KEY_COUNTS = {b"%d" % count: count for count in range(100)}


@COMMANDS.serves(f"EVAL script {_ARGUMENTS}", f"EVAL_RO script {_ARGUMENTS}", needs=LOGIN)
def _eval(request: Request) -> Action:
    source = _source(request)
    return Evaluate(_call(digest_of(source), request), source)


@COMMANDS.serves(f"EVALSHA digest {_ARGUMENTS}", f"EVALSHA_RO digest {_ARGUMENTS}", needs=LOGIN)
def _eval_by_digest(request: Request) -> Action:
    _check_machine(request)
    return Evaluate(_call(shown(request.arguments[0]).lower(), request), None)


def plain_call(request: list[bytes], rights: Rights, database: int) -> Evaluate | None:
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
            if rights is ALL_RIGHTS or not rights.refusal_of_names(call.names(), reads=True):
                return Evaluate(call, None)
    return None


def _call(digest: str, request: Request) -> ScriptCall:
    _, count, *arguments = request.arguments
    key_count = integer(shown(count))
    if key_count is None:
        raise RefusedError(NO_INTEGER.text)
    if key_count < 0:
        raise RefusedError("ERR Number of keys can't be negative")
    if key_count > len(arguments):
        raise RefusedError("ERR Number of keys can't be greater than number of args")
    if key_count > SCRIPT_KEYS_MAX:
        raise RefusedError(f"REFUSED a script takes at most {SCRIPT_KEYS_MAX} keys")
    return ScriptCall(
        digest,
        key_count,
        arguments,
        is_read_only=request.name.endswith("_RO"),
        database=request.caller.database,
    )


def _source(request: Request) -> bytes:
    _check_machine(request)
    source = request.arguments[0]
    if len(source) > (most := request.rules.value_bytes_max):
        raise RefusedError(f"REFUSED a script has at most {most} bytes: {RAISE_VALUE_LIMIT}")
    flags_of(source)  # Called only to raise RefusedError if the script's shebang line is invalid.
    return source


def _check_machine(request: Request) -> None:
    if not knows_transactions(request.rules.machine):
        raise RefusedError("ERR only the built-in state machines have scripts")


@COMMANDS.serves("SCRIPT LOAD script", needs=LOGIN)
def _load(request: Request) -> Action:
    source = _source(request)
    return Evaluate(Compile(digest_of(source)), source)


@COMMANDS.serves("SCRIPT KILL", needs=LOGIN)
def _kill(_: Request) -> Action:
    return resp.error("NOTBUSY No script blocks this server, and each is stopped at its limits.")
