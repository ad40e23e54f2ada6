"""The starter code of our Paxos course, and how to distinguish a student's own code from it."""

import codecs
import re
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

STARTERS_FOLDER = Path(__file__).with_name("starters")


@dataclass(frozen=True, slots=True)
class Language:
    """The starter for one language. The student edits *server_file*; *library_file* is provided."""

    name: str
    server_file: str
    library_file: str
    interpreter: str

    @property
    def files(self) -> tuple[Path, Path]:
        """The paths of the starter's server file and library file."""
        return (
            STARTERS_FOLDER / self.name / self.server_file,
            STARTERS_FOLDER / self.name / self.library_file,
        )

    def command(self, server: str) -> tuple[str, str]:
        """Return the command that runs the file *server* on this machine."""
        interpreter = sys.executable if self.interpreter == "python" else self.interpreter
        return interpreter, server


LANGUAGES = {
    language.name: language
    for language in (
        Language("python", server_file="server.py", library_file="node.py", interpreter="python"),
        Language(
            "javascript", server_file="server.js", library_file="node.cjs", interpreter="node"
        ),
    )
}
SERVER_FILE_NAMES = tuple(language.server_file for language in LANGUAGES.values())
DEPENDENCY_FOLDERS = frozenset({"node_modules", "site-packages", "venv", "env"})


def is_dependency(path: PurePosixPath) -> bool:
    """Return whether *path* is an installed library or a hidden file, not the student's work."""
    return any(part in DEPENDENCY_FOLDERS or part.startswith(".") for part in path.parts)


def is_unmodified_starter(contents: bytes) -> bool:
    """Return whether *contents* equal a starter's server, apart from comments and white space."""

    def tokens(source: bytes) -> list[bytes]:
        return re.sub(rb"(#|//).*", b"", source.removeprefix(codecs.BOM_UTF8)).split()

    return any(
        tokens(contents) == tokens(language.files[0].read_bytes())
        for language in LANGUAGES.values()
    )


def student_sources(paths: Iterable[PurePosixPath]) -> list[PurePosixPath]:
    """Return the *paths* that are a student's own code, in one of the LANGUAGES."""
    suffixes = {PurePosixPath(server).suffix for server in SERVER_FILE_NAMES}
    library_files = {language.library_file for language in LANGUAGES.values()}
    return [
        path
        for path in paths
        if path.suffix.lower() in suffixes
        and path.name not in library_files
        and not is_dependency(path)
    ]
