"""``multipaxos practice``: write a part of the protocol, and have it attacked."""

import click

from multipaxos.cli.entry import BadInputError


@click.command(short_help="Write a part of Paxos yourself, and test it under attack.")
@click.argument("action", metavar="[start|check|grade]", required=False)
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option("--csv", "as_csv", is_flag=True, help="Print grades for a spreadsheet.")
def practice(action: str | None, names: tuple[str, ...], as_csv: bool) -> None:
    """
    List the exercises, and your progress in the current folder.

    "start promise" writes promise.py, which explains the rule and has a function for you to write.
    "check promise" tests it on a few cases, then attacks it: in every order of events, or in runs
    with faults. If it finds a mistake, it shows a short run that proves it, here and in the lab.

    "grade FOLDER" checks many solutions: each student has a file or a folder in FOLDER.

    Each solution runs in its own process, with limits.

    Exit code 0: the solution is right, or the command is done. Exit code 1: it is not right yet.
    Exit code 2: the command is invalid.
    """
    from multipaxos.instruments.cli.practice_run import run_practice

    if as_csv and action != "grade":
        raise BadInputError("--csv is only for grades: use it with 'practice grade FOLDER'.")
    run_practice(action, names, as_csv=as_csv)
