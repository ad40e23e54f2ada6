"""The files that a student begins with."""

import sys
from dataclasses import dataclass
from pathlib import Path

STARTERS = Path(__file__).with_name("starters")


@dataclass(frozen=True, slots=True)
class Language:
    """The file *server* is the student's, *plumbing* is ours, and *interpreter* runs them."""

    name: str
    server: str
    plumbing: str
    interpreter: str

    @property
    def files(self) -> tuple[Path, Path]:
        """The starter's two files."""
        return STARTERS / self.name / self.server, STARTERS / self.name / self.plumbing

    def command(self, server: str) -> tuple[str, str]:
        """Return the command that runs the file *server* on this machine."""
        return sys.executable if self.interpreter == "python" else self.interpreter, server


LANGUAGES = {
    language.name: language
    for language in (
        Language("python", "server.py", "node.py", "python"),
        Language("javascript", "server.js", "node.cjs", "node"),
    )
}
