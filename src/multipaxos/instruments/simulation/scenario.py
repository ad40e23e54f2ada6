"""
Reads and runs scenarios: hand-written scripts, each with the trace that it must produce.

A scenario file has four parts: a comment that says what happens, why, and what to look at; the
commands, one per line; a line ``----``; and the expected (*golden*) trace. The script runs on a
``Stage``, a simulated cluster under its control. Messages are held until the script delivers them,
and time passes only where the script lets it. :data:`COMMANDS` lists the commands.
"""

from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from multipaxos.instruments.simulation.manual_network import NoSuchMessageError
from multipaxos.instruments.simulation.stage import BadCommandError, Stage
from multipaxos.text_file import read_text

__all__ = ["Scenario", "ScenarioError", "Stage", "read_scenario"]

SEPARATOR = "----"


class ScenarioError(Exception):
    """A line of a script cannot be carried out: the message names the file and the line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A scenario file: its *path*, the *script* as written, and the *golden* trace."""

    path: Path
    script: str
    golden: str

    def run(self) -> str:
        """Run the script; return its trace as text. Raises ScenarioError or InvariantViolation."""
        return "\n".join(self.play().lines) + "\n"

    def play(self) -> Stage:
        """Run the script, and return its Stage. Raises ScenarioError or InvariantViolation."""
        stage = Stage()
        for number, line in enumerate(self.script.splitlines(), start=1):
            command = strip_comment(line)
            if command:
                try:
                    stage.perform(command)
                except (BadCommandError, NoSuchMessageError) as error:
                    raise ScenarioError(f"{self.path.name}, line {number}: {error}") from error
        return stage

    def rewrite(self, golden: str) -> None:
        """Replace the file's expected trace with *golden*."""
        self.path.write_text(f"{self.script}{SEPARATOR}\n{golden}", encoding="utf-8")


def strip_comment(line: str) -> str:
    """
    Return the command on a *line* of a script; an empty string if it has none.

    A word that starts with ``#`` begins a comment, which lasts to the end of the line. A message
    number, such as ``#12``, does not begin a comment.
    """
    words = line.split(" ")
    for index, word in enumerate(words):
        if word.startswith("#") and not word.rstrip(",")[1:].isdigit():
            return " ".join(words[:index]).strip()
    return line.strip()


def read_scenario(path: Path) -> Scenario:
    """
    Read the scenario at *path*; its trace may be missing.

    Raises :class:`~multipaxos.text_file.TextFileError` if it is not a text file.
    """
    text = read_text(path)
    script = extract_script(text)
    _separator, _, golden = text[len(script) :].partition("\n")
    return Scenario(path=path, script=script, golden=golden)


def extract_script(text: str) -> str:
    """Return the script in the *text* of a scenario file: everything above ``----``."""
    lines = text.splitlines(keepends=True)
    return "".join(takewhile(lambda line: line.splitlines() != [SEPARATOR], lines))
