"""
Finds the program to run among a student's files, and any other versions of it.

Students begin with starter code: a server file to complete, and a library whose ``run()`` it calls.
"""

import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

import webencodings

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
"""Matches names like ``server.py.txt``, which cannot be run but may be the intended version."""
LISTED_PATHS_MAX = 10


@contextmanager
def unpack_program(
    submission: Submission, command: Sequence[str]
) -> Iterator[tuple[Path, Sequence[str]]]:
    """
    Unpack *submission* into a temporary folder, and yield a working directory and a command.

    Without *command*, find the server file, and add the starter's library if it is missing.
    Raises CannotStartError.
    """
    with tempfile.TemporaryDirectory(prefix="multipaxos-", ignore_cleanup_errors=True) as name:
        root = Path(name)
        student_files = [path for path in submission.unpack(root) if not is_dependency(path)]
        if not student_files:
            raise CannotStartError("nothing was handed in that can be used.")
        if command:
            common_folder = common_prefix([path.parts[:-1] for path in student_files])
            yield root.joinpath(*common_folder), command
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
            _, library = language.files
            shutil.copy(library, folder)
        yield folder, language.command(f"./{server.name}")


def _normalized_text(file: Path) -> str:
    """Return the text of *file*, with its encoding and white space normalized."""
    text, _ = webencodings.decode(file.read_bytes(), "utf-8", errors="replace")
    return "\n".join(" ".join(line.split()) for line in text.splitlines() if line.strip())


def _find_server_file(
    paths: Sequence[PurePosixPath], texts: Mapping[PurePosixPath, str]
) -> PurePosixPath:
    """Return the topmost file named like a starter's server, or the only caller of ``run()``."""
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
    """Return the files that *server* does not import, but that look like versions of its code."""
    used = [server]
    for path in used:  # The list grows, so imports are followed transitively.
        imported = set(re.findall(r"[\w-]+", " ".join(IMPORT.findall(texts[path]))))
        used += [
            other
            for other in student_sources(texts)
            if other not in used
            and other.is_relative_to(server.parent)
            and imported.issuperset(other.relative_to(server.parent).with_suffix("").parts)
        ]
    used_texts = {texts[path] for path in used}
    versions = []
    for path, text in texts.items():
        is_test = re.search(r"(?<![a-z])tests?(?![a-z])", str(path).lower())
        if is_test or text in used_texts:
            continue
        has_similar_name = any(used_path.stem.lower() in path.name.lower() for used_path in used)
        if has_similar_name or RUN_CALL.search(text):
            versions.append(path)
    return versions


def _format_paths(paths: Sequence[PurePosixPath]) -> str:
    return ", ".join(map(str, paths[:LISTED_PATHS_MAX]))
