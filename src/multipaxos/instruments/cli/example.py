"""``multipaxos example``: copy the small teaching implementation, or check a modified copy."""

import os
import sys
from pathlib import Path

import click

from composable_paxos import paxos
from multipaxos.cli.framework.entry_point import (
    BadInputError,
    CliFailureError,
    report_write_errors,
)
from multipaxos.configuration.advice import shell_quote
from multipaxos.instruments.example import (
    FILES,
    KEY_VALUE_STORE_FOLDER,
    OPTIONAL_FILES,
    PAXOS_FILE,
    example_folder,
)
from multipaxos.system.platforms import IS_WINDOWS


@click.command()
@click.argument("directory", metavar="DIR")
@click.option("--check", is_flag=True, help="Check the copy in DIR under random faults instead.")
def example(directory: str, check: bool) -> None:
    """
    Write a copy of the example into DIR: a whole multi-Paxos, small enough for one sitting.

    DIR is created if it does not exist. No file is overwritten. The copy's README.md is the guide.
    --check runs the copy's code, with all your rights, and exits with 1 if it breaks a rule.
    It then names the rule, and draws the shortest run that it can find.
    """
    # Path.expanduser would raise for an unknown user.
    target = Path(os.path.expanduser(directory))  # noqa: PTH111
    if check:
        _check_copy(target.resolve())
    else:
        _write_copy(target)


def _check_copy(copy: Path) -> None:
    from multipaxos.instruments.example.checking import RUNS, first_failure
    from multipaxos.instruments.example.watchdog import exit_if_stuck

    missing = [name for name in FILES if not (name in OPTIONAL_FILES or (copy / name).is_file())]
    if missing:
        raise BadInputError(f"{copy} is no copy of the example: it has no {missing[0]}.")
    with exit_if_stuck(copy):
        failure = first_failure(copy, warn=lambda text: click.echo(f"Warning: {text}", err=True))
    if failure:
        raise CliFailureError(failure)
    # The rules are the invariants of Paxos. --master is the example's option for a stable leader.
    click.echo(f"No rule was broken in {RUNS} random runs, with and without --master.")


def _write_copy(target: Path) -> None:
    names = (*FILES, PAXOS_FILE, KEY_VALUE_STORE_FOLDER)
    existing = [name for name in names if os.path.lexists(target / name)]
    if existing:
        raise BadInputError(
            f"{target} has {existing[0]} already, so nothing was written. Name another directory."
        )
    source = example_folder()
    store_files = [
        f"{KEY_VALUE_STORE_FOLDER}/{path.name}"
        for path in (source / KEY_VALUE_STORE_FOLDER).glob("*.py")
    ]
    with report_write_errors(target):
        (target / KEY_VALUE_STORE_FOLDER).mkdir(parents=True)
        for name in (*FILES, f"{KEY_VALUE_STORE_FOLDER}/README.md", *store_files):
            (target / name).write_bytes((source / name).read_bytes())
        (target / PAXOS_FILE).write_bytes(Path(paxos.__file__).read_bytes())
    click.echo(f"Wrote the example to {target}. Read its README.md, or start a server there:")
    click.echo(f"  {shell_quote(sys.executable)} server.py A")
    if IS_WINDOWS and shell_quote(sys.executable) != sys.executable:
        click.echo("In PowerShell, put & before that command.")
