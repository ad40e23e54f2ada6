"""
``multipaxos linearizable``: check a recorded history of client calls.

``multipaxos conform``, which checks servers' traces, can write such a history. *state* names the
state machine that serves as the model: "dictionary" has Redis's keys, and "register" also has one
value without a key.
"""

import sys
from pathlib import Path

import click

from multipaxos.cli.framework.entry_point import EXIT_FAILED, EXIT_UNDECIDED, BadInputError
from multipaxos.cli.framework.parameters import FilePath, machine_option
from multipaxos.instruments.invariants.linearizability import (
    BadHistoryError,
    UndecidedError,
    check_linearizable,
    read_history,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines import find_machine
from multipaxos.text_file import TextFileError, error_with_path, read_text
from multipaxos.trace import printable
from multipaxos.trace.descriptions.values import pluralize


@click.command()
@click.argument("path", metavar="HISTORY", type=FilePath(what="history", dir_okay=False))
@machine_option(help="What the calls used: register, dictionary, or your own package.module:Class.")
def linearizable(path: Path, state: str | None) -> None:
    """
    Check whether a history is linearizable: whether atomic steps in some order explain it.

    HISTORY is a file from `conform --history`, or EDN as Jepsen and Knossos write it. The history
    starts without a value: if your test began with one, put a write of it first. Transactions
    (:txn) need your own class.

    Exit code 0: it is linearizable. Exit code 1: it is not. Exit code 2: the file is not a history.
    Exit code 4: unknown, because the search gave up.
    """
    try:
        text = read_text(path)
        named_machine = None if state is None else find_machine(state)
        history, machine = read_history(text, named_machine)
    except OSError as error:
        raise BadInputError(f"{path} cannot be read: {error.strerror}.") from error
    except (TextFileError, BadHistoryError) as error:
        raise BadInputError(printable(f"{error_with_path(path, error)}.")) from error
    calls = pluralize(len(history), "call")
    try:
        check_linearizable(history, machine)
    except InvariantViolation as violation:
        click.echo(f"no: {printable(violation.explanation)}")
        sys.exit(EXIT_FAILED)
    except UndecidedError as error:
        click.echo(f"unknown: {printable(str(error))}")
        sys.exit(EXIT_UNDECIDED)
    click.echo(f"yes: atomic steps in some order explain what the clients saw, in {calls}")
