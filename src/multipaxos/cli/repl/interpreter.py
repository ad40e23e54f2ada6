"""Executes one line of ``multipaxos shell``, from a prompt or a pipe."""

from collections.abc import Mapping, Sequence
from functools import cached_property

import click
from rich.text import Text

from multipaxos.cli.cluster_access.failures import to_cli_error
from multipaxos.cli.cluster_access.hints import explain_key_errors
from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import check_arguments, execute_any
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.framework.entry_point import EXIT_FAILED, EXIT_NOT_DONE, BadInputError
from multipaxos.cli.framework.output import open_console
from multipaxos.cli.framework.result_formatting import result_lines
from multipaxos.cli.repl.tokenizer import split_line
from multipaxos.cli.status import print_statuses
from multipaxos.cli.watch import print_changes
from multipaxos.client import ClientError
from multipaxos.health.statuses import fetch_cluster_status, successful_statuses
from multipaxos.machines.json_values import result_to_json
from multipaxos.stores.store import Store

SHELL_USAGES: Mapping[str, str] = {
    "help": "help [command]",
    "quit": "quit",
    "status": "status",
    "watch": "watch [key]",
}
"""The shell's own commands. They hide commands of the state machine with the same names."""


class Interpreter:
    """Executes lines through the client *store*. *targets* has the servers and the CLI options."""

    def __init__(self, targets: TargetServers, store: Store) -> None:
        self.targets = targets
        self.store = store
        self.console = open_console()

    @cached_property
    def usages(self) -> dict[str, str]:
        """The syntax of each command, the state machine's and the shell's own."""
        return {**self.targets.usages(), **SHELL_USAGES}

    def run_line(self, line: str) -> int:
        """
        Execute *line*, print its result, and return the exit code that it would have as a command.

        Raises a ClickException with an exit code if there is no result, and EOFError on ``quit``.
        """
        words = split_line(line)
        if not words:
            return 0
        self.store.timeout_seconds = self.targets.timeout_seconds
        match [words[0].lower(), *words[1:]]:
            case ["help", *names]:
                return self._help(names)
            case ["quit" | "exit", *_]:
                raise EOFError
            case ["status"]:
                return self._status()
            case ["watch"] | ["watch", _]:
                return self._watch(*words[1:])
            case ["status" | "watch" as name, *_]:
                raise BadInputError(f"Usage: {SHELL_USAGES[name]}")
        return self._execute(words)

    # -- the state machine's commands --------------------------------------------------------------

    def _execute(self, words: Sequence[str]) -> int:
        check_arguments(self.targets, *words)
        reply = execute_any(self.targets, self.store, words, hint=' Type "help" for the list.')
        if self.targets.as_json:
            result = result_to_json(reply.result)
            # The *done* text is for the error message, in case printing fails.
            print_result(self.targets, "", done="It was done", link=reply.link, result=result)
        else:
            self._show(result_lines(reply.result), reply.link)
        return EXIT_NOT_DONE if reply.result is False else 0

    def _show(self, lines: Sequence[str], link: int) -> None:
        link_label = (f"link {link}", "dim")
        if len(lines) == 1:
            self.console.print(Text.assemble(lines[0], "  ", link_label))
            return
        for line in lines:
            self.console.print(Text(line))
        self.console.print(Text.assemble(link_label))

    # -- the shell's own commands ------------------------------------------------------------------

    def _help(self, arguments: Sequence[str]) -> int:
        names = {name.upper(): usage for name, usage in self.usages.items()}
        for requested in arguments:
            if requested.upper() not in names:
                raise BadInputError(f'There is no command "{requested}". Type "help" for the list.')
        requested_usages = [names[requested.upper()] for requested in arguments]
        for usage in requested_usages or names.values():
            click.echo(usage)
        return 0

    def _status(self) -> int:
        _, responses = fetch_cluster_status(self.targets)
        print_statuses(responses, as_json=self.targets.as_json)
        return 0 if successful_statuses(responses) else EXIT_FAILED

    def _watch(self, key: str | None = None) -> int:
        check_arguments(self.targets, key or "")
        try:
            with explain_key_errors(self.store, key):
                print_changes(self.store, key, targets=self.targets)
        except ClientError as error:
            raise to_cli_error(error, is_read=True) from error
        return 0
