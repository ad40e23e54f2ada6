"""The syntax of EVAL, EVALSHA and SCRIPT. ``port.evaluation`` submits the scripts."""

from functools import partial

from multipaxos.machines.pipelines import knows_transactions
from multipaxos.machines.state_machine import CommandForm
from multipaxos.machines.strings import NO_INTEGER, integer
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Evaluate,
    FlushScripts,
    RefusedError,
    Say,
    TellScripts,
)
from multipaxos.runtime.redis.commands.command_table import Container, Entry, Request, Table, shown
from multipaxos.runtime.redis.commands.script_messages import SECONDS_MAX, Call, Compile
from multipaxos.runtime.redis.commands.script_sources import ShebangError, digest_of, flags_of


def _eval(request: Request, *, is_read_only: bool) -> Action:
    source = _source(request)
    return Evaluate(_call(digest_of(source), request, is_read_only=is_read_only), source)


def _eval_by_digest(request: Request, *, is_read_only: bool) -> Action:
    _check_machine(request)
    digest = shown(request.arguments[0]).lower()
    return Evaluate(_call(digest, request, is_read_only=is_read_only), None)


def _call(digest: str, request: Request, *, is_read_only: bool) -> Call:
    _, count, *arguments = request.arguments
    key_count = integer(shown(count))
    if key_count is None:
        raise RefusedError(NO_INTEGER.text)
    if key_count < 0:
        raise RefusedError("ERR Number of keys can't be negative")
    if key_count > len(arguments):
        raise RefusedError("ERR Number of keys can't be greater than number of args")
    return Call(digest, key_count, arguments, is_read_only)


def _source(request: Request) -> bytes:
    _check_machine(request)
    source = request.arguments[0]
    if len(source) > request.rules.value_bytes_max:
        raise RefusedError(f"REFUSED a script has at most {request.rules.value_bytes_max} bytes")
    try:
        flags_of(source)
    except ShebangError as error:
        raise RefusedError(str(error)) from error
    return source


def _check_machine(request: Request) -> None:
    if not knows_transactions(request.rules.machine):
        raise RefusedError("ERR only the built-in state machines have scripts")


def _load(request: Request) -> Action:
    source = _source(request)
    return Evaluate(Compile(digest_of(source)), source)


def _exists(request: Request) -> Action:
    return TellScripts(digests=tuple(shown(digest).lower() for digest in request.arguments))


def _flush(request: Request) -> Action:
    if request.arguments and request.arguments[0].upper() not in (b"ASYNC", b"SYNC"):
        raise RefusedError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    return FlushScripts()


def _kill(_: Request) -> Action:
    text = f"NOTBUSY No script blocks this server, and each is stopped after {SECONDS_MAX} seconds."
    return Say(reply=resp.error(text))


def _form(name: str, script: str) -> CommandForm:
    usage = f"{name} {script} numkeys [key ...] [argument ...]"
    return CommandForm(usage=usage, arguments_min=2, arguments_max=None)


SCRIPT_COMMANDS: Table = {
    "EVAL": Entry(_form("EVAL", "script"), partial(_eval, is_read_only=False)),
    "EVAL_RO": Entry(_form("EVAL_RO", "script"), partial(_eval, is_read_only=True)),
    "EVALSHA": Entry(_form("EVALSHA", "digest"), partial(_eval_by_digest, is_read_only=False)),
    "EVALSHA_RO": Entry(_form("EVALSHA_RO", "digest"), partial(_eval_by_digest, is_read_only=True)),
    "SCRIPT": Container(
        {
            "EXISTS": Entry(
                CommandForm(
                    usage="SCRIPT EXISTS digest [digest ...]", arguments_min=1, arguments_max=None
                ),
                _exists,
            ),
            "FLUSH": Entry(
                CommandForm(usage="SCRIPT FLUSH [ASYNC | SYNC]", arguments_max=1), _flush
            ),
            "KILL": Entry(CommandForm(usage="SCRIPT KILL"), _kill),
            "LOAD": Entry(
                CommandForm(usage="SCRIPT LOAD script", arguments_min=1, arguments_max=1), _load
            ),
        }
    ),
}
"""The commands and their syntax."""
