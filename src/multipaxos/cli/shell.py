"""``multipaxos shell``: execute commands from a prompt or a pipe, like ``redis-cli``."""

import io
import sys
from collections.abc import Iterable
from typing import Any

import click
import webencodings

from multipaxos.cli.cluster_access.targets import ClientCommand, TargetServers, client_options
from multipaxos.cli.framework.entry_point import EXIT_FAILED, BadInputError, error_as_json
from multipaxos.cli.repl.interpreter import Interpreter


@click.command(cls=ClientCommand)
@client_options
def shell(targets: TargetServers) -> None:
    r"""
    Execute commands typed at a prompt, one per line.

    "help" lists them: the state machine's, such as GET and SET, and the shell's own: status, watch
    and quit. Tab completes a name. Quote a word with blanks or special characters: '...' is
    literal, "..." knows escapes such as \n and \". Ctrl+C cancels a line, and Ctrl+D ends the
    shell.

    If standard input is not a terminal, each line is a command, and there is no prompt. Errors go
    to standard error, with the line's number. The shell stops if no server answers or an outcome is
    unknown; after any other error it continues.

    Exit code 0: every line succeeded. Otherwise the code of the first line that failed: 3, its
    condition did not hold; 2, it was invalid; 1, no server answered, the servers refused, or the
    outcome is unknown.
    """
    # `targets` holds the servers to contact, and the other options that client commands share.
    with targets.open_store() as client:
        interpreter = Interpreter(targets, client)
        if sys.stdin is not None and sys.stdin.isatty() and sys.stdout.isatty():
            from multipaxos.cli.repl.prompt import run_prompt

            run_prompt(interpreter)
            return
        code = _run(interpreter, _input_lines())
    if code:
        raise click.exceptions.Exit(code)


def _input_lines() -> Iterable[str]:
    if sys.stdin is None:
        raise BadInputError("Standard input is closed: there are no commands to read.")
    stdin: Any = sys.stdin.buffer
    if not isinstance(stdin, io.BufferedReader):  # A program has replaced sys.stdin.
        stdin = io.BufferedReader(stdin)
    # Each line runs as soon as it arrives. A byte that is not UTF-8 stays a byte of its argument.
    _, encoding = webencodings.decode(stdin.peek(), "utf-8")
    lines = io.TextIOWrapper(stdin, encoding.name, errors="surrogateescape")
    return (line.removeprefix("\N{BYTE ORDER MARK}") for line in lines)


def _run(interpreter: Interpreter, lines: Iterable[str]) -> int:
    """Execute *lines*; return the exit code of the first that fails."""
    first_exit_code = 0
    for number, line in enumerate(lines, start=1):
        try:
            code = interpreter.run_line(line)
        except EOFError:
            break
        except click.ClickException as error:
            code = error.exit_code
            _print_error(error, number, as_json=interpreter.targets.as_json)
        first_exit_code = first_exit_code or code
        if code == EXIT_FAILED:
            # Later lines may depend on this one, and would time out, too.
            break
    return first_exit_code


def _print_error(error: click.ClickException, number: int, *, as_json: bool) -> None:
    message = error_as_json(error, line=number) if as_json else f"line {number}: {error.message}"
    click.echo(message, err=True)
