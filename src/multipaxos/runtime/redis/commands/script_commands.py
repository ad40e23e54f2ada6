"""The syntax of EVAL, EVALSHA and SCRIPT. ``port.evaluation`` submits the scripts."""

from collections.abc import Callable
from functools import partial

from multipaxos.machines.pipelines import knows_transactions
from multipaxos.machines.syntax import NO_INTEGER, integer
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Evaluate,
    FlushScripts,
    RefusedError,
    Say,
    TellScripts,
)
from multipaxos.runtime.redis.commands.command_table import (
    MANY,
    Entry,
    Request,
    Table,
    container,
    entry,
    shown,
)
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


def _evaluating(name: str, script: str, interpret: Callable[..., Action]) -> Entry:
    usage = f"{name} {script} numkeys [key ...] [argument ...]"
    return entry(usage, partial(interpret, is_read_only=name.endswith("_RO")), 2, MANY)


SCRIPT_COMMANDS: Table = {
    "EVAL": _evaluating("EVAL", "script", _eval),
    "EVAL_RO": _evaluating("EVAL_RO", "script", _eval),
    "EVALSHA": _evaluating("EVALSHA", "digest", _eval_by_digest),
    "EVALSHA_RO": _evaluating("EVALSHA_RO", "digest", _eval_by_digest),
    "SCRIPT": container(
        entry("SCRIPT EXISTS digest [digest ...]", _exists, 1, MANY),
        entry("SCRIPT FLUSH [ASYNC | SYNC]", _flush, 0, 1),
        entry("SCRIPT KILL", _kill),
        entry("SCRIPT LOAD script", _load, 1, 1),
    ),
}
"""The commands and their syntax."""
