"""Script commands. Only the three scripts of redis-py's lock are supported."""

from hashlib import sha1

from multipaxos.machines.lock_scripts import SCRIPTS
from multipaxos.machines.state_machine import CommandForm
from multipaxos.runtime.client_port import resp
from multipaxos.runtime.client_port.actions import Action, Propose, RefusedError, Say
from multipaxos.runtime.client_port.command_table import Container, Entry, Request, Table, shown
from multipaxos.runtime.client_port.own_commands import machine_command

NO_SCRIPTS = "ERR there are no scripts here, but for those of redis-py's lock()"


def _digest(script: bytes) -> str:
    """Return the SHA-1 digest that identifies *script*; refuse an unsupported script."""
    digest = sha1(script, usedforsecurity=False).hexdigest()
    if digest not in SCRIPTS:
        raise RefusedError(NO_SCRIPTS)
    return digest


def _eval(request: Request) -> Action:
    script, *arguments = request.arguments
    words = [_digest(script).encode(), *arguments]
    return Propose(
        None, machine_command(b"EVALSHA", words, request.rules), request.session.encoding
    )


def _load(request: Request) -> Action:
    return Say(reply=resp.bulk(_digest(request.arguments[0])))


def _exists(request: Request) -> Action:
    known = [shown(digest).lower() in SCRIPTS for digest in request.arguments]
    return Say(reply=resp.array(list(map(resp.integer, known))))


def _flush(_: Request) -> Action:
    return Say(reply=resp.OK)


SCRIPT_COMMANDS: Table = {
    "EVAL": Entry(
        CommandForm(
            usage="EVAL script numkeys key [argument ...]", arguments_min=2, arguments_max=None
        ),
        _eval,
    ),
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
            "LOAD": Entry(
                CommandForm(usage="SCRIPT LOAD script", arguments_min=1, arguments_max=1), _load
            ),
        }
    ),
}
"""The commands and their syntax."""
