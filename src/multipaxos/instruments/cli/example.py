"""``multipaxos example``: write a copy of the example, or check one that was changed."""

import os
import sys
from pathlib import Path

import click

from multipaxos.cli.entry import BadInputError, FailedError, writing
from multipaxos.configuration.advice import quoted
from multipaxos.instruments.example import FILES, STORE, example_folder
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
    target = Path(os.path.expanduser(directory))  # noqa: PTH111 - Path's raises for an unknown user.
    if check:
        _check(target.resolve())
    else:
        _write(target)


def _check(copy: Path) -> None:
    from multipaxos.instruments.example.checking import RUNS, first_failure
    from multipaxos.instruments.example.stuck import ending_if_stuck

    if missing := [name for name in FILES if name.endswith(".py") and not (copy / name).is_file()]:
        raise BadInputError(f"{copy} is no copy of the example: it has no {missing[0]}.")
    if (copy / "composable_paxos.py").exists() or (copy / "composable_paxos/__init__.py").exists():
        raise BadInputError(f"The check cannot use the composable_paxos in {copy}; write a mixin.")
    with ending_if_stuck(copy):
        failure = first_failure(copy)
    if failure:
        raise FailedError(failure)
    click.echo(f"No rule was broken in {RUNS} random runs, with and without --master.")


def _write(target: Path) -> None:
    if taken := [name for name in (*FILES, STORE) if os.path.lexists(target / name)]:
        raise BadInputError(
            f"{target} has {taken[0]} already, so nothing was written. Name another directory."
        )
    source = example_folder()
    of_store = [f"{STORE}/{path.name}" for path in (source / STORE).glob("*.py")]
    with writing(target):
        (target / STORE).mkdir(parents=True)
        for name in (*FILES, f"{STORE}/README.md", *of_store):
            (target / name).write_bytes((source / name).read_bytes())
    click.echo(f"Wrote the example to {target}. Read its README.md, or start a server there:")
    click.echo(f"  {quoted(sys.executable)} server.py A")
    if IS_WINDOWS and quoted(sys.executable) != sys.executable:
        click.echo("In PowerShell, put & before that command.")
