"""The prompt of ``multipaxos shell``: history, completion, and hints about arguments."""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

import click
from prompt_toolkit import PromptSession
from prompt_toolkit.application import get_app
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.filters import is_done
from prompt_toolkit.formatted_text import StyleAndTextTuples
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.layout.processors import AfterInput, ConditionalProcessor
from prompt_toolkit.styles import Style
from rich.text import Text
from typing_extensions import override

from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.repl.interpreter import Interpreter
from multipaxos.cli.repl.tokenizer import split_line
from multipaxos.client import ClientError
from multipaxos.configuration.state_directory import user_directory
from multipaxos.server_status import ServerStatus
from multipaxos.trace import printable
from multipaxos.trace.colours import ERROR_STYLE

HISTORY_MODE = 0o600
"""The history contains values, so only its owner may read it."""

_STYLE = Style.from_dict({"rest": "#808080"})


def run_prompt(interpreter: Interpreter) -> None:
    """Execute what the user types, until Ctrl+D or ``quit``."""
    prompt: PromptSession[str] = PromptSession(
        f"{_print_banner(interpreter)}> ",
        history=_open_history(),
        completer=NameCompleter(interpreter.usages),
        input_processors=[
            ConditionalProcessor(AfterInput(lambda: _argument_hint(interpreter.usages)), ~is_done)
        ],
        style=_STYLE,
    )
    with suppress(EOFError):
        while True:
            try:
                # Pasted lines arrive as one string.
                for line in prompt.prompt().split("\n"):
                    _run_line(interpreter, line)
            except KeyboardInterrupt:
                continue


def _print_banner(interpreter: Interpreter) -> str:
    """Print which cluster the shell talks to; return the name for the prompt."""
    try:
        client = interpreter.store
        status = ServerStatus.from_dict(client.status())
    except ClientError:
        return "multipaxos"
    cluster = printable(status.cluster)
    kind = printable(status.state)  # The kind of state machine.
    interpreter.console.print(
        Text(f'cluster {cluster}: {kind}; type "help" for the commands, Ctrl+D to quit', "dim")
    )
    return cluster


def _run_line(interpreter: Interpreter, line: str) -> None:
    try:
        interpreter.run_line(line)
    except click.ClickException as error:
        interpreter.console.print(Text(f"(error) {error.message}", ERROR_STYLE))
    except KeyboardInterrupt:
        _warn_interrupted(interpreter, line)


def _warn_interrupted(interpreter: Interpreter, line: str) -> None:
    interpreter.console.print()
    if line.lower().split()[:1] != ["watch"]:
        message = (
            "interrupted: the change may still take effect, now or later; read before you continue"
        )
        interpreter.console.print(Text(message, ERROR_STYLE))


# ----------------------------------------------------------------------------- completion and hints


class NameCompleter(Completer):
    """Completes the names of commands, and shows the syntax of each."""

    def __init__(self, usages: Mapping[str, str]) -> None:
        self.usages = usages

    @override
    def get_completions(
        self, document: Document, complete_event: CompleteEvent
    ) -> Iterator[Completion]:
        """Yield the names that complete the word before the cursor, if a name goes there."""
        words = document.text_before_cursor.split(" ")
        typed = words.pop()
        if any(words) and words != ["help"]:
            return
        for name, usage in self.usages.items():
            if name.lower().startswith(typed.lower()):
                yield Completion(name, start_position=-len(typed), display_meta=usage)


def _argument_hint(usages: Mapping[str, str]) -> StyleAndTextTuples:
    """Return the arguments that the command on the line still needs."""
    document = get_app().current_buffer.document
    try:
        words = split_line(document.text)
    except BadInputError:
        return []
    names = [word.lower() for word in words[:1]]
    usage = next((usage for name, usage in usages.items() if name.lower() in names), None)
    if usage is None or not document.is_cursor_at_the_end:
        return []
    rest = remaining_usage(usage, words)
    gap = "" if document.text.endswith(" ") else " "
    return [("class:rest", f"{gap}{rest}")] if rest else []


def remaining_usage(usage: str, words: Sequence[str]) -> str:
    """
    Return the part of *usage* that is still to type after *words*, which include the command.

    >>> remaining_usage("SET key value [NX | XX] [GET]", ["SET", "colour"])
    'value [NX | XX] [GET]'
    """
    parts = usage.split()
    for index in range(len(parts)):
        if index == len(words) or parts[index].startswith("["):
            return " ".join(parts[index:])
    return ""


# ------------------------------------------------------------------------------------------ history


class _PrivateHistory(FileHistory):
    @override
    def store_string(self, string: str) -> None:
        """Store *string* unless it begins with a space, as system shells do."""
        if not string.startswith(" "):
            with suppress(OSError):
                super().store_string(string)


def _open_history() -> History:
    # Avoid the servers' state directory, where the file name could clash with a cluster's name.
    directory = user_directory("multipaxos-shell")
    if directory is None:
        click.echo("the history is not saved: this user has no home directory", err=True)
        return InMemoryHistory()
    path = directory / "history"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.close(os.open(path, os.O_CREAT | os.O_RDWR, HISTORY_MODE))
        path.chmod(HISTORY_MODE)
    except OSError as error:
        click.echo(f"the history is not saved: {path}: {error.strerror}", err=True)
        return InMemoryHistory()
    return _PrivateHistory(str(path))
