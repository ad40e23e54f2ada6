"""The command line of ``make surroundings``."""

import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path

import click
from harness.network import why_namespaces_unavailable
from tools.surroundings import releases
from tools.surroundings.report import format_report
from tools.surroundings.results import Pair, Run, SetupError, Side, failures, measure_row
from tools.surroundings.rows import ROWS
from tools.surroundings.workload import run_workload

HELP = """
Run one workload in each of the ROWS, with a new and an old release, and compare them. Needs root.

The exit code is 1 if the new release halts or loses an acknowledged write, if a kind of client gets
under half of the old rate in two runs, or if a run does not finish. By default, all rows run:

\b
""" + "\n".join(f"{name:<12}{row.__doc__}" for name, row in ROWS.items())


def _commit(_context: click.Context, _option: click.Parameter, revision: str) -> str:
    try:
        return releases.resolve(revision)
    except SetupError:
        raise click.BadParameter(f"git knows no commit {revision!r} in this checkout") from None


@click.command(help=HELP, context_settings={"show_default": True})
@click.argument("rows", nargs=-1, type=click.Choice([*ROWS]), metavar="[ROWS]...")
@click.option(
    "--new",
    default=releases.WORKING_TREE,
    callback=_commit,
    help=f"The git revision to judge, or {releases.WORKING_TREE} for the working tree.",
)
@click.option(
    "--old", default=releases.LAST_RELEASE, callback=_commit, help="The revision to compare with."
)
@click.option("--alone", is_flag=True, help="Do not run the old release.")
@click.option(
    "--seconds", default=30, type=click.IntRange(5, 60), help="How long the clients write in a run."
)
def main(*, rows: tuple[str, ...], new: str, old: str, alone: bool, seconds: int) -> None:
    """Run the rows, and print the report."""
    if why_not := why_namespaces_unavailable():
        raise click.UsageError(why_not)
    # The cleanup after Ctrl-C also serves a termination.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    commits: dict[Side, str] = {"new": new} if alone else {"new": new, "old": old}
    for side, commit in commits.items():
        print(f"{side}: {'the working tree' if commit == releases.WORKING_TREE else commit}")
        try:
            releases.install(commit, has_oldest_dependencies=False)
        except SetupError as error:
            raise click.ClickException(f"cannot install the {side} release: {error}") from None
    directory = releases.BUILD / time.strftime(f"%Y-%m-%d-%H%M%S-{os.getpid()}")
    directory.mkdir()
    print(f"logs: {directory}", flush=True)

    measured: dict[str, list[Pair]] = {}
    not_run: dict[str, str] = {}
    for name in dict.fromkeys(rows or ROWS):
        if why_not := ROWS[name].why_unavailable():
            not_run[name] = why_not
        else:
            measured[name] = _measure(name, commits, directory, seconds)
    report = format_report(measured, not_run)
    (directory / "report.txt").write_text(f"{report}\n", encoding="utf-8")
    print(f"\n{report}", flush=True)
    if not measured:
        sys.exit("No row could run.")
    if causes := [f"{name}: {cause}" for name in measured for cause in failures(measured[name])]:
        sys.exit("; ".join(causes))


def _measure(name: str, commits: dict[Side, str], directory: Path, seconds: int) -> list[Pair]:
    run_counts: Counter[Side] = Counter()

    def run_side(side: Side) -> Run:
        if side not in commits:
            return Run()
        run_counts[side] += 1
        label = f"{name}-{side}-{run_counts[side]}"
        began = time.monotonic()
        run = run_workload(ROWS[name], commits[side], directory / label, seconds)
        print(f"{label} took {time.monotonic() - began:.0f} s", flush=True)
        return run

    return measure_row(run_side)


if __name__ == "__main__":
    main()
