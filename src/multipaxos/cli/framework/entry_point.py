"""The entry point of every command: how errors are reported, and with which exit code."""

import atexit
import gc
import json
import os
import signal
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from types import ModuleType
from typing import Any

import click
from typing_extensions import override

from multipaxos.configuration.address import ConfigError
from multipaxos.errors import as_sentence, capitalized
from multipaxos.system.gc_suspension import no_garbage_collection
from multipaxos.system.platforms import IS_WINDOWS

EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_NOT_DONE = 3
"""The command's condition did not hold, as in a failed compare-and-set."""
EXIT_UNDECIDED = 4
"""A correctness check, such as that for linearizability, could not reach a verdict."""
EXIT_INTERRUPTED = 128 + signal.SIGINT
EXIT_BROKEN_PIPE = 128 + 13  # SIGPIPE, which Windows lacks.

UNSUPPORTED_COMMANDS = frozenset({"valkey", "restore", "bench", "lock"} if IS_WINDOWS else ())
"""The commands that do not work on this system."""
UNSUPPORTED_SUMMARY = "Needs Linux or macOS."
WANTS_JSON = "multipaxos.wants_json"
"""A key in a context's ``meta``: whether the command has the option --json, and was given it."""


class CliFailureError(click.ClickException):
    """The command failed: an error message, and exit code 1 by default."""

    def __init__(self, message: str, exit_code: int = EXIT_FAILED) -> None:
        super().__init__(message)
        self.exit_code = exit_code  # type: ignore[misc]

    @override
    def show(self, file: Any = None) -> None:
        click.echo(self.format_message(), file=file, err=file is None)


class BadInputError(click.ClickException):
    """The command line or its input is invalid: an error message, and exit code 2."""

    exit_code = EXIT_USAGE


@dataclass(eq=False)
class OutputLostError(Exception):
    """Printing *what* failed with *error*. Commands do not catch this: it ends the program."""

    error: OSError
    what: str = ""


def error_as_json(error: click.ClickException, **extra_fields: int) -> str:
    """Return *error* as a JSON object with its kind, its message, and the *extra_fields*."""
    kind = getattr(error, "kind", "input")
    return json.dumps({"error": kind, "reason": error.format_message(), **extra_fields})


@contextmanager
def as_bad_input(*error_types: type[Exception]) -> Iterator[None]:
    """Turn errors of these *error_types* into a BadInputError with their message."""
    try:
        yield
    except error_types as error:
        raise BadInputError(as_sentence(error)) from error


@contextmanager
def config_errors_as_bad_input() -> Iterator[None]:
    """Turn a ConfigError into a BadInputError, as is done around every command."""
    try:
        yield
    except ConfigError as error:
        raise BadInputError(capitalized(str(error))) from error


@contextmanager
def report_write_errors(
    path: Path, failure: type[click.ClickException] = CliFailureError
) -> Iterator[None]:
    """Turn an OSError into a *failure* that says why *path* cannot be written."""
    try:
        yield
    except OSError as error:
        raise failure(f"{path} cannot be written: {error.strerror or error}.") from error


class LazyCommandGroup(click.Group):
    """
    A group of commands that reports an error if its output cannot be written.

    A command's module is imported only to run it, so servers and ``--help`` load no unused tools.
    """

    def __init__(
        self, *arguments: Any, sections: Mapping[str, Mapping[str, tuple[str, str]]], **extra: Any
    ) -> None:
        """Take the *sections* of the help: each maps commands to their module and summary."""
        super().__init__(*arguments, **extra)
        self.sections = sections
        self.modules_and_summaries = {
            name: entry for section in sections.values() for name, entry in section.items()
        }

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands under the titles of their sections."""
        width = max(map(len, self.modules_and_summaries))
        for title, names in self.sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), self._summary(name)) for name in names])

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands."""
        return sorted(self.modules_and_summaries)

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command *cmd_name*; None if there is none."""
        if cmd_name not in self.modules_and_summaries:
            return None
        if cmd_name in UNSUPPORTED_COMMANDS:
            return _unsupported_command(cmd_name)
        module_name, _ = self.modules_and_summaries[cmd_name]
        module = _load(module_name)
        if hasattr(module, "__path__"):  # A package has a module for each command.
            module = _load(f"{module.__name__}.{cmd_name}")
        command: click.Command = getattr(module, cmd_name)
        command.short_help = self._summary(cmd_name)
        return command

    @override
    def main(self, *arguments: Any, standalone_mode: bool = True, **extra: Any) -> Any:
        """Run a command; as a program (*standalone_mode*), end with its exit code."""
        _refuse_closed_output()
        _escape_unencodable_output()
        run: Any = super().main
        extra["windows_expand_args"] = False  # Or click would rewrite a value such as "~" or "*".
        if not standalone_mode:
            return run(*arguments, standalone_mode=False, **extra)
        # The garbage collection at exit would take a third of a short command's time.
        atexit.register(gc.freeze)
        try:
            code = run(*arguments, standalone_mode=False, **extra)
            sys.stdout.flush()
        except OutputLostError as lost:
            code = _report_lost_output(lost.error, lost.what)
        except click.ClickException as error:
            error.show()
            code = error.exit_code
        except (click.Abort, KeyboardInterrupt):
            code = EXIT_INTERRUPTED
        except BrokenPipeError as error:
            code = _report_lost_output(error)
        except OSError as error:
            if not _is_output_lost():
                raise
            code = _report_lost_output(error, "The output")
        sys.exit(code)

    @override
    def make_context(self, *arguments: Any, **extra: Any) -> click.Context:
        """Parse the command line; report a closed pipe before click exits."""
        with _reporting_closed_pipe():
            return super().make_context(*arguments, **extra)

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command, and note whether it is to print JSON even if *args* are invalid."""
        name, command, arguments = super().resolve_command(ctx, args)
        parameters = [] if command is None else command.params
        has_option = any("--json" in parameter.opts for parameter in parameters)
        before_separator = takewhile(lambda argument: argument != "--", arguments)
        ctx.meta[WANTS_JSON] = has_option and "--json" in before_separator
        return name, command, arguments

    @override
    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. Report a closed pipe, and with --json report bad input as JSON."""
        try:
            with _reporting_closed_pipe(), config_errors_as_bad_input():
                return super().invoke(ctx)
        except (click.UsageError, BadInputError) as error:
            if not ctx.meta.get(WANTS_JSON):
                raise
            raise CliFailureError(error_as_json(error), error.exit_code) from error

    def _summary(self, name: str) -> str:
        if name in UNSUPPORTED_COMMANDS:
            return UNSUPPORTED_SUMMARY
        _, summary = self.modules_and_summaries[name]
        return summary


def _load(name: str) -> ModuleType:
    """Import the module *name*, and exempt the imported objects from garbage collection."""
    if name in sys.modules:
        return import_module(name)
    with no_garbage_collection():
        module = import_module(name)
        gc.freeze()
    return module


def _unsupported_command(name: str) -> click.Command:
    """Return a stub for the command *name*, which reports that this system is unsupported."""

    def refuse() -> None:
        raise BadInputError(
            f"multipaxos {name} needs Linux or macOS: run it in WSL or a container."
        )

    return click.Command(
        name,
        callback=refuse,
        short_help=UNSUPPORTED_SUMMARY,
        add_help_option=False,
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    )


@contextmanager
def _reporting_closed_pipe() -> Iterator[None]:
    # Click would exit with code 1.
    try:
        yield
    except BrokenPipeError as error:
        raise OutputLostError(error) from error


def _refuse_closed_output() -> None:
    if sys.stderr is None:
        # Otherwise the next file opened would become standard error.
        sys.stderr = open(os.devnull, "w", encoding="utf-8")  # noqa: PTH123, SIM115
    if sys.stdout is None and sys.argv[1:2] == ["lock"]:
        # `multipaxos lock` prints nothing, and the command that it runs does not inherit this file.
        sys.stdout = open(os.devnull, "w", encoding="utf-8")  # noqa: PTH123, SIM115
    if sys.stdout is None:
        sys.stderr.write(
            "Standard output is closed, so nothing was done. To discard the output, use > "
            f"{os.devnull}.\n"
        )
        sys.exit(EXIT_USAGE)


def _escape_unencodable_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            # Windows would give a pipe a code page that lacks most letters.
            encoding = "utf-8" if IS_WINDOWS else None
            reconfigure(encoding=encoding, errors="backslashreplace")


def _is_output_lost() -> bool:
    # If writing the output caused the error, it fails again. Any other OSError is a bug.
    try:
        sys.stdout.write("\n")
        sys.stdout.flush()
    except OSError:
        return True
    return False


def _report_lost_output(error: OSError, what: str = "") -> int:
    """Report why *what* could not be printed, unless it is empty; return the exit code."""
    is_closed = isinstance(error, BrokenPipeError)
    if what:
        cause = "the reader closed the pipe" if is_closed else error.strerror
        click.echo(f"{what} could not be printed: {cause}.", err=True)
    # Otherwise the interpreter would flush the buffer on exit and raise again.
    with suppress(OSError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return EXIT_BROKEN_PIPE if is_closed else EXIT_FAILED
