"""The files that a student begins with, and how to tell their code from other files."""

import codecs
import re
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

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
SERVERS = tuple(language.server for language in LANGUAGES.values())
DEPENDENCIES = frozenset({"node_modules", "site-packages", "venv", "env"})


def is_dependency(path: PurePosixPath) -> bool:
    """Tell whether a tool has put *path* into a student's folder: a library, or a hidden file."""
    return any(part in DEPENDENCIES or part.startswith(".") for part in path.parts)


def is_untouched(contents: bytes) -> bool:
    """Tell whether *contents* are a starter's server, apart from comments and white space."""

    def words(source: bytes) -> list[bytes]:
        return re.sub(rb"(#|//).*", b"", source.removeprefix(codecs.BOM_UTF8)).split()

    return any(words(contents) == words(each.files[0].read_bytes()) for each in LANGUAGES.values())


def sources_among(paths: Iterable[PurePosixPath]) -> list[PurePosixPath]:
    """Return those of *paths* that are a student's own code, in one of the LANGUAGES."""
    endings = {PurePosixPath(server).suffix for server in SERVERS}
    plumbing = {language.plumbing for language in LANGUAGES.values()}
    return [
        path
        for path in paths
        if path.suffix.lower() in endings and path.name not in plumbing and not is_dependency(path)
    ]
