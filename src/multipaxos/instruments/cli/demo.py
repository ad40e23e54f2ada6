"""``multipaxos demo``: watch three real servers agree, fail and recover."""

import shutil
import sys
import tempfile
import time
from pathlib import Path

import click

from multipaxos.cli.entry import EXIT_FAILED, FailedError
from multipaxos.configuration.advice import quoted
from multipaxos.instruments.cli.demo_cluster import DemoCluster
from multipaxos.instruments.cli.demo_steps import INDENT, STEPS, Narrator
from multipaxos.instruments.cli.processes import has_colour, interrupt_once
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
    interrupt_once()
    sys.exit(_run(Narrator()))


def _run(narrator: Narrator) -> int:
    began = time.monotonic()
    narrator.say("Three servers, one value: multi-Paxos on this machine", "bold")
    with (
        tempfile.TemporaryDirectory(prefix="multipaxos-demo-") as directory,
        DemoCluster(Path(directory), colour=has_colour(narrator.console)) as cluster,
    ):
        for number, (title, play) in enumerate(STEPS, start=1):
            narrator.step(number, title)
            try:
                play(cluster, narrator)
            except FailedError as error:
                narrator.say(f"Step {number} failed: {error}.", f"bold {RED}", head=INDENT)
                return EXIT_FAILED
    verified = f"All {len(STEPS)} steps were verified by asking the servers."
    narrator.say()
    narrator.say(f"{verified} ({time.monotonic() - began:.0f} seconds)", f"bold {GREEN}")
    narrator.suggest("Next, step through runs like this in your browser", f"{_program()} lab")
    narrator.suggest("Or read all of it in one sitting", _example())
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
    return quoted(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)
