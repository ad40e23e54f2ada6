"""``multipaxos demo``: watch three real servers agree, fail and recover."""

import shutil
import sys
import tempfile
import time
from pathlib import Path

import click

from multipaxos.cli.framework.entry_point import EXIT_FAILED, CliFailureError
from multipaxos.configuration.advice import shell_quote
from multipaxos.instruments.cli.demo_cluster import DemoCluster
from multipaxos.instruments.cli.demo_steps import INDENT, STEPS, Narrator
from multipaxos.instruments.cli.server_harness import has_colour, interrupt_on_first_signal
from multipaxos.instruments.example import example_folder
from multipaxos.trace.colours import GREEN, RED


@click.command()
def demo() -> None:
    """
    Watch three servers agree, fail and recover: half a minute, or more on a busy machine.

    The servers are real processes on free ports of this machine, with their state in a temporary
    directory. Every claim is verified by asking the servers. Exit code 0: every step succeeded.
    Exit code 1: a step failed.
    """
    interrupt_on_first_signal()
    sys.exit(_run(Narrator()))


def _run(narrator: Narrator) -> int:
    started_at = time.monotonic()
    narrator.print("Three servers, one value: multi-Paxos on this machine", "bold")
    with (
        tempfile.TemporaryDirectory(prefix="multipaxos-demo-") as directory,
        DemoCluster(Path(directory), colour=has_colour(narrator.console)) as cluster,
    ):
        for number, (title, run_step) in enumerate(STEPS, start=1):
            narrator.begin_step(number, title)
            try:
                run_step(cluster, narrator)
            except CliFailureError as error:
                narrator.print(f"Step {number} failed: {error}.", f"bold {RED}", prefix=INDENT)
                return EXIT_FAILED
    verified = f"All {len(STEPS)} steps were verified by asking the servers."
    narrator.print()
    narrator.print(f"{verified} ({time.monotonic() - started_at:.0f} seconds)", f"bold {GREEN}")
    browser_ui_command = f"{_program_command()} lab"
    narrator.suggest("Next, step through runs like this in your browser", browser_ui_command)
    narrator.suggest("Or read all of it in one sitting", _example_location())
    return 0


def _example_location() -> str:
    """Return the path of the teaching example's guide, or else the command that copies it here."""
    guide = Path("example/README.md")
    is_here = guide.resolve().parent == example_folder()
    return str(guide) if is_here else f"{_program_command()} example my-paxos"


def _program_command() -> str:
    """Return the command that starts this program from the current directory."""
    path = Path(sys.argv[0])
    if path.name == "__main__.py":
        return "python -m multipaxos"
    on_path = shutil.which(path.name)
    if on_path is not None and Path(on_path).absolute() == path.absolute():
        return path.name
    path = path.absolute()
    if path.is_relative_to(Path.cwd()):
        path = path.relative_to(Path.cwd())
    return shell_quote(path)
