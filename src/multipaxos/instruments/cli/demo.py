"""``multipaxos demo``: watch three real servers agree, fail and recover."""

import shutil
import sys
import tempfile
from pathlib import Path

import click

from multipaxos.cli.entry import EXIT_FAILED
from multipaxos.cli.output import open_console
from multipaxos.instruments.cli.demo_cluster import DemoCluster, StepFailedError
from multipaxos.instruments.cli.demo_steps import STEPS
from multipaxos.instruments.cli.narration import Narrator
from multipaxos.instruments.cli.processes import interrupt_at_end
from multipaxos.instruments.example import example_folder


@click.command(short_help="Watch three servers agree, fail and recover.")
def demo() -> None:
    """
    Watch three servers agree, fail and recover: half a minute, or more on a busy machine.

    The servers are real processes on free ports of this machine, with their state in a temporary
    directory. Every claim is verified by asking the servers. Exit code 0: every step succeeded.
    Exit code 1: a step failed.
    """
    interrupt_at_end()
    sys.exit(_run(Narrator(open_console())))


def _run(narrator: Narrator) -> int:
    narrator.title("Three servers, one value: multi-Paxos on this machine")
    with (
        tempfile.TemporaryDirectory(prefix="multipaxos-demo-") as directory,
        DemoCluster(Path(directory), colour=narrator.has_colour) as cluster,
    ):
        for number, (title, play) in enumerate(STEPS, start=1):
            narrator.step(number, title)
            try:
                play(cluster, narrator)
            except StepFailedError as error:
                narrator.failed(f"Step {number} failed: {error}.")
                return EXIT_FAILED
    narrator.end(f"All {len(STEPS)} steps were verified by asking the servers.")
    narrator.next("Next, step through runs like this in your browser", f"{_program()} lab")
    narrator.next("Or read all of it in one sitting", _example())
    return 0


def _example() -> str:
    """Return the example's guide if it is here, else the command that writes a copy."""
    guide = Path("example/README.md")
    is_here = guide.resolve().parent == example_folder()
    return str(guide) if is_here else f"{_program()} example my-paxos"


def _program() -> str:
    """Return this program as the user can type it here."""
    path = Path(sys.argv[0])
    if path.name == "__main__.py":
        return "python -m multipaxos"
    found = shutil.which(path.name)
    if found is not None and Path(found).absolute() == path.absolute():
        return path.name
    path = path.absolute()
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)
