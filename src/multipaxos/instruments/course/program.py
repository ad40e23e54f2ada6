"""Finds the program to run among a student's files, and any other versions of it."""

import codecs
import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

from multipaxos.instruments.attack.process import CannotStartError
from multipaxos.instruments.course.hand_ins import HandIn, shared_start
from multipaxos.instruments.course.starter import LANGUAGES, SERVERS, is_dependency, sources_among

RUN_CALL = re.compile(r"(?<!subprocess\.)\brun\s*\(\s*[\w.]+\s*\)")
IMPORT = re.compile(r"^(?:from|import)\b.*|\brequire\(.*", re.MULTILINE)
RENAMED_SOURCE = re.compile(r".+\.(py|js)\b.+|.+\.ipynb", re.IGNORECASE)
"""Such as ``server.py.txt`` or ``server.py~``: it cannot be run, but may be what was meant."""
LISTED_MAX = 10


@contextmanager
def program_of(hand_in: HandIn, command: Sequence[str]) -> Iterator[tuple[Path, Sequence[str]]]:
    """
    Unpack a copy of *hand_in*, and give where to run what: *command*, or else its server.

    Add the starter's plumbing if the student left it out. Raises CannotStartError.
    """
    with tempfile.TemporaryDirectory(prefix="multipaxos-", ignore_cleanup_errors=True) as name:
        root = Path(name)
        own = [path for path in hand_in.unpack(root) if not is_dependency(path)]
        if not own:
            raise CannotStartError("nothing was handed in that can be used.")
        if command:
            yield root.joinpath(*shared_start([path.parts[:-1] for path in own])), command
            return
        code = [*sources_among(own), *(path for path in own if RENAMED_SOURCE.fullmatch(path.name))]
        texts = {path: _text_of(root / path) for path in code}
        server = _server_among(own, texts)
        if others := _other_versions(server, texts):
            hand_in.doubt(f"{server} is graded, but the student may have meant {_listed(others)}.")
        ending = server.suffix.lower()
        language = next(each for each in LANGUAGES.values() if each.server.endswith(ending))
        folder = root / server.parent
        if not (folder / language.plumbing).exists():
            shutil.copy(language.files[1], folder)
        yield folder, language.command(f"./{server.name}")


def _text_of(file: Path) -> str:
    """Return the text of *file* without what depends on the editor: encoding and blank space."""
    contents = file.read_bytes()
    is_wide = contents.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = contents.decode("utf-16" if is_wide else "utf-8-sig", errors="replace")
    return "\n".join(" ".join(line.split()) for line in text.splitlines() if line.strip())


def _server_among(
    paths: Sequence[PurePosixPath], texts: Mapping[PurePosixPath, str]
) -> PurePosixPath:
    """Return the topmost file named like a starter's server, or else the only one that runs one."""
    sources = sources_among(paths)
    named = [path for path in sources if path.name.lower() in SERVERS]
    depth = min((len(path.parts) for path in named), default=0)
    candidates = [path for path in named if len(path.parts) == depth] or sources
    candidates = [path for path in candidates if RUN_CALL.search(texts[path])] or candidates
    if len(candidates) == 1:
        return candidates[0]
    if candidates:
        raise CannotStartError(
            f"it is not clear which of these is the server: {_listed(candidates)}."
        )
    raise CannotStartError(f"there is no {' or '.join(SERVERS)}, only {_listed(paths)}.")


def _other_versions(
    server: PurePosixPath, texts: Mapping[PurePosixPath, str]
) -> list[PurePosixPath]:
    """Return the files that *server* does not use, and that run a server or are named like its."""
    used = [server]
    for path in used:
        imported = set(re.findall(r"[\w-]+", " ".join(IMPORT.findall(texts[path]))))
        used += [
            other
            for other in sources_among(texts)
            if other not in used
            and other.is_relative_to(server.parent)
            and imported.issuperset(other.relative_to(server.parent).with_suffix("").parts)
        ]
    return [
        path
        for path, text in texts.items()
        if text not in (texts[each] for each in used)
        and not re.search(r"(?<![a-z])tests?(?![a-z])", str(path).lower())
        and (RUN_CALL.search(text) or any(each.stem.lower() in path.name.lower() for each in used))
    ]


def _listed(paths: Sequence[PurePosixPath]) -> str:
    return ", ".join(map(str, paths[:LISTED_MAX]))
