"""Finds the program to run among a student's files, and any other versions of it."""

import codecs
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

from multipaxos.instruments.attack.process import CannotStartError
from multipaxos.instruments.course.starter import (
    LANGUAGES,
    SERVER_FILE_NAMES,
    is_dependency,
    student_sources,
)
from multipaxos.instruments.course.submissions import Submission, common_prefix

RUN_CALL = re.compile(r"(?<!subprocess\.)\brun\s*\(\s*[\w.]+\s*\)")
IMPORT = re.compile(r"^(?:from|import)\b.*|\brequire\(.*", re.MULTILINE)
RENAMED_SOURCE = re.compile(r".+\.(py|js)\b.+|.+\.ipynb", re.IGNORECASE)
"""Such as ``server.py.txt`` or ``server.py~``: it cannot be run, but may be what was meant."""
LISTED_PATHS_MAX = 10


@contextmanager
def unpack_program(
    submission: Submission, command: Sequence[str]
) -> Iterator[tuple[Path, Sequence[str]]]:
    """
    Unpack a copy of *submission*, and give where to run what: *command*, or else its server.

    Add the starter's plumbing if the student left it out. Raises CannotStartError.
    """
    with tempfile.TemporaryDirectory(prefix="multipaxos-", ignore_cleanup_errors=True) as name:
        root = Path(name)
        student_files = [path for path in submission.unpack(root) if not is_dependency(path)]
        if not student_files:
            raise CannotStartError("nothing was handed in that can be used.")
        if command:
            yield (
                root.joinpath(*common_prefix([path.parts[:-1] for path in student_files])),
                command,
            )
            return
        code = [
            *student_sources(student_files),
            *(path for path in student_files if RENAMED_SOURCE.fullmatch(path.name)),
        ]
        texts = {path: _normalized_text(root / path) for path in code}
        server = _find_server_file(student_files, texts)
        if others := _other_versions(server, texts):
            submission.flag_ambiguity(
                f"{server} is graded, but the student may have meant {_format_paths(others)}."
            )
        suffix = server.suffix.lower()
        language = next(
            candidate for candidate in LANGUAGES.values() if candidate.server_file.endswith(suffix)
        )
        folder = root / server.parent
        if not (folder / language.library_file).exists():
            shutil.copy(language.files[1], folder)
        yield folder, language.command(f"./{server.name}")


def _normalized_text(file: Path) -> str:
    """Return the text of *file* without what depends on the editor: encoding and blank space."""
    contents = file.read_bytes()
    is_utf_16 = contents.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = contents.decode("utf-16" if is_utf_16 else "utf-8-sig", errors="replace")
    return "\n".join(" ".join(line.split()) for line in text.splitlines() if line.strip())


def _find_server_file(
    paths: Sequence[PurePosixPath], texts: Mapping[PurePosixPath, str]
) -> PurePosixPath:
    """Return the topmost file named like a starter's server, or else the only one that runs one."""
    sources = student_sources(paths)
    named = [path for path in sources if path.name.lower() in SERVER_FILE_NAMES]
    depth = min((len(path.parts) for path in named), default=0)
    candidates = [path for path in named if len(path.parts) == depth] or sources
    candidates = [path for path in candidates if RUN_CALL.search(texts[path])] or candidates
    if len(candidates) == 1:
        return candidates[0]
    if candidates:
        raise CannotStartError(
            f"it is not clear which of these is the server: {_format_paths(candidates)}."
        )
    raise CannotStartError(
        f"there is no {' or '.join(SERVER_FILE_NAMES)}, only {_format_paths(paths)}."
    )


def _other_versions(
    server: PurePosixPath, texts: Mapping[PurePosixPath, str]
) -> list[PurePosixPath]:
    """Return the files that *server* does not use, and that run a server or are named like its."""
    used = [server]
    for path in used:
        imported = set(re.findall(r"[\w-]+", " ".join(IMPORT.findall(texts[path]))))
        used += [
            other
            for other in student_sources(texts)
            if other not in used
            and other.is_relative_to(server.parent)
            and imported.issuperset(other.relative_to(server.parent).with_suffix("").parts)
        ]
    return [
        path
        for path, text in texts.items()
        if text not in (texts[used_path] for used_path in used)
        and not re.search(r"(?<![a-z])tests?(?![a-z])", str(path).lower())
        and (
            RUN_CALL.search(text)
            or any(used_path.stem.lower() in path.name.lower() for used_path in used)
        )
    ]


def _format_paths(paths: Sequence[PurePosixPath]) -> str:
    return ", ".join(map(str, paths[:LISTED_PATHS_MAX]))
