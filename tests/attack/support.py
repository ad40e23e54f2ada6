"""Programs to attack: the solutions, the same with a mistake, and a few lines of Python."""

import shutil
import sys
import textwrap
from pathlib import Path

from msgspec.structs import replace
from tests.attack.mistakes import Mistake

from multipaxos.instruments.attack.campaign import Outcome, campaign
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.steps import Setup
from multipaxos.instruments.course.milestones import MILESTONES
from multipaxos.instruments.course.starter import LANGUAGES

SOLUTIONS = Path(__file__).with_name("solutions")
PYTHON = (sys.executable, "-S", "-B")
TIMEOUT_SECONDS = 100.0
"""So long that only a node that never answers meets it, at any load."""

HASTY = """
    def on_propose(self, client, body):
        print("got", body["value"])
        self.show(last=body["value"])
        self.broadcast({"type": "take", "value": body["value"]})
    def on_take(self, sender, body):
        self.decided(1, body["value"])
"""
"""The methods of a server that decides whatever it hears."""


def solution(folder: Path, name: str, mistake: Mistake | None = None) -> tuple[str, ...]:
    """Copy the solutions into *folder*, plant *mistake*, and return the command for *name*."""
    for path in SOLUTIONS.glob("*.*"):
        shutil.copy(path, folder)
    for language in LANGUAGES.values():
        shutil.copy(language.files[1], folder)
    source = (folder / name).read_text(encoding="utf-8")
    for right, wrong in mistake.edits.items() if mistake else ():
        assert source.count(right) == 1, right
        source = source.replace(right, wrong)
    (folder / name).write_text(source, encoding="utf-8")
    return (*(PYTHON if name.endswith(".py") else ["node"]), str(folder / name))


def source_of(methods: str) -> str:
    """Return a server.py whose class has *methods*."""
    return f"from node import Node, run\nclass Server(Node):\n{methods}\nrun(Server)\n"


def server(folder: Path, methods: str) -> tuple[str, ...]:
    """Write a server with *methods* into *folder*, and return its command."""
    shutil.copy(LANGUAGES["python"].files[1], folder)
    (folder / "server.py").write_text(source_of(methods), encoding="utf-8")
    return (*PYTHON, str(folder / "server.py"))


def script(source: str) -> tuple[str, ...]:
    """Return the command that runs *source*."""
    return (*PYTHON, "-c", textwrap.dedent(source))


def attacked(
    command: tuple[str, ...],
    milestone: int,
    *,
    runs: int | None = None,
    only: int | None = None,
    shrinks: bool = True,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> Outcome:
    """Attack *command* for *milestone*, or with *only* its run of that number."""

    def plan(is_lockstep: bool) -> list[Setup]:
        setups = [*MILESTONES[milestone - 1].setups("1", runs, is_lockstep=is_lockstep)]
        if only is None:
            return setups
        return [replace(setups[only - 1], patience_seconds=5.0)]  # It saves time in a stuck run.

    with Program(command, timeout_seconds=timeout_seconds) as program:
        return campaign(program, plan, shrinks=shrinks)
