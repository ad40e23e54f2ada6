"""Builds programs for the tests of ``multipaxos attack``, and runs it on them."""

import re
import shutil
import sys
import textwrap
from pathlib import Path

from msgspec.structs import replace
from tests.attack.mistakes import Mistake

from multipaxos.instruments.attack.campaign import CampaignResult, run_campaign
from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.steps import Setup
from multipaxos.instruments.course.milestones import MILESTONES
from multipaxos.instruments.course.starter import LANGUAGES

SOLUTIONS = Path(__file__).with_name("solutions")
PYTHON = (sys.executable, "-S", "-B")
TIMEOUT_SECONDS = 100.0
"""Long enough that only a hung node times out, even on a busy machine."""

SOLUTION_WITHOUT_QUORUM = """
    def on_propose(self, client, body):
        print("got", body["value"])
        self.show(last=body["value"])
        self.broadcast({"type": "take", "value": body["value"]})
    def on_take(self, sender, body):
        self.decided(1, body["value"])
"""
"""The methods of a server that decides any value that it receives."""

NEVER_TAUGHT = (
    r"init|lockstep|workloads?|lin-kv|nodes?(?!\.| import)|src|dest|chosen|served"
    r"|standard (error|output)|history|determinism|shrunk|logs|quorum|\$\.\w+"
)
FIRST_TAUGHT_IN = {"no-op": 4, "log": 4, "queue": 4, "entry": 5, "leader": 6, "gap": 6}
"""The milestone that introduces each of these words."""


def untaught_words(text: str, milestone: int) -> list[str]:
    """Return the technical words in *text* that the course has not taught by *milestone*."""
    later_words = [word for word, first in FIRST_TAUGHT_IN.items() if first > milestone]
    pattern = "|".join([NEVER_TAUGHT, *later_words])
    # Messages are quoted in the student's own words, and a traceback quotes paths.
    own_words = re.sub(r"(?<!\w)'[^']*'|File \S+", "", text)
    return [match[0] for match in re.finditer(rf"(?i)(?<!\w)({pattern})\b", own_words)]


def write_solution(folder: Path, name: str, mistake: Mistake | None = None) -> tuple[str, ...]:
    """Copy the solutions into *folder*, inject *mistake*, and return the command to run *name*."""
    for path in SOLUTIONS.glob("*.*"):
        shutil.copy(path, folder)
    for language in LANGUAGES.values():
        _, library_file = language.files
        shutil.copy(library_file, folder)
    source = (folder / name).read_text(encoding="utf-8")
    edits = mistake.edits if mistake else {}
    for original, replacement in edits.items():
        assert source.count(original) == 1, original
        source = source.replace(original, replacement)
    (folder / name).write_text(source, encoding="utf-8")
    interpreter = PYTHON if name.endswith(".py") else ("node",)
    return (*interpreter, str(folder / name))


def server_source(methods: str) -> str:
    """Return a server.py whose class has *methods*."""
    return f"from node import Node, run\nclass Server(Node):\n{methods}\nrun(Server)\n"


def write_server(folder: Path, methods: str) -> tuple[str, ...]:
    """Write a server with *methods* into *folder*, and return its command."""
    _, library_file = LANGUAGES["python"].files
    shutil.copy(library_file, folder)
    (folder / "server.py").write_text(server_source(methods), encoding="utf-8")
    return (*PYTHON, str(folder / "server.py"))


def python_command(source: str) -> tuple[str, ...]:
    """Return the command that runs *source*."""
    return (*PYTHON, "-c", textwrap.dedent(source))


def run_attack(
    command: tuple[str, ...],
    milestone: int,
    *,
    runs: int | None = None,
    only_run: int | None = None,
    shrinks: bool = True,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> CampaignResult:
    """Test *command* against *milestone*. *only_run* selects a single run, counting from 1."""

    def plan(is_lockstep: bool) -> list[Setup]:
        setups = [*MILESTONES[milestone - 1].setups("1", runs, is_lockstep=is_lockstep)]
        if only_run is None:
            return setups
        # A shorter wait for progress saves time in a stuck run.
        return [replace(setups[only_run - 1], patience_seconds=5.0)]

    with Program(command, timeout_seconds=timeout_seconds) as program:
        return run_campaign(program, plan, shrinks=shrinks)
