"""Reads a class's hand-ins as a learning platform exports them, and leaves out none."""

import re
import zipfile
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path, PurePosixPath

MIB = 2**20
HAND_IN_BYTES_MAX = 50 * MIB
HAND_IN_FILES_MAX = 2000
EXPORT_BYTES_MAX = 1000 * MIB
NESTING_MAX = 3
JUNK = frozenset({"__MACOSX", "__pycache__", "Thumbs.db", "desktop.ini", "venv"})
OTHER_ARCHIVES = (".7z", ".rar", ".tar", ".tgz", ".gz", ".bz2", ".xz")
ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, OSError, RuntimeError, ValueError)

PLATFORMS = (
    # Moodle: Ada Lovelace_1234_assignsubmission_file_server.py, or a folder named up to file_.
    re.compile(r"(?P<student>.+_\d+)_assignsubmission_(file|onlinetext)_?(?P<file>.*)"),
    # Blackboard: Paxos_ada_attempt_2026-01-31-23-59-00_server.py
    re.compile(r".+?_(?P<student>[^_]+)_attempt_(?P<attempt>[\d-]{19})_?(?P<file>.*)"),
    # Canvas: lovelaceada_LATE_1234_5678_server-1.py, where -1 marks a file that was sent again.
    re.compile(
        r"(?P<student>.+?)(_LATE|_late)?(?P<id>_\d+)_\d+_(?P<file>.+?)(-\d+)?(?P<end>\.\w+)"
    ),
)


class ExportError(Exception):
    """The export as a whole cannot be read; the message says why."""


@dataclass(frozen=True, slots=True)
class File:
    """
    A file on disk or in a zip file: its *path* there, and its *size* in bytes.

    One without a *source* stands in an empty folder, so that its student is not overlooked.
    """

    path: PurePosixPath
    size: int
    source: Path | tuple[zipfile.ZipFile, zipfile.ZipInfo] | None

    def read(self) -> bytes:
        """Return its contents. Raises one of ZIP_ERRORS."""
        if isinstance(self.source, Path):
            if self.source.is_symlink() or not self.source.is_file():
                raise ValueError("it is a link or a special file")
            return self.source.read_bytes()
        assert self.source is not None
        archive, member = self.source
        with archive.open(member) as file:
            return file.read(self.size)


@dataclass(slots=True)
class HandIn:
    """The *files* of one *student* by their paths, and *remarks* about what could not be used."""

    student: str
    files: dict[PurePosixPath, File] = field(default_factory=dict)
    remarks: list[str] = field(default_factory=list)

    def unpack(self, folder: Path) -> None:
        """Write the files into *folder*, with the contents of zip files in their place."""
        files = (each for path, file in self.files.items() for each in self._opened(path, file, 0))
        size = 0
        for count, (path, file) in enumerate(files):
            size += file.size
            if size > HAND_IN_BYTES_MAX or count >= HAND_IN_FILES_MAX:
                limits = f"{HAND_IN_BYTES_MAX // MIB} MiB or {HAND_IN_FILES_MAX} files"
                self.remarks.append(f"{path} and the rest were left out: over {limits}.")
                return
            try:
                contents, target = file.read(), folder / path
                target.parent.mkdir(parents=True, exist_ok=True)
                target.write_bytes(contents)
                target.chmod(0o755)  # A zip file from Windows does not say what is executable.
            except ZIP_ERRORS as error:
                self.remarks.append(f"{path} was left out: {error}.")

    def _opened(
        self, path: PurePosixPath, file: File, depth: int
    ) -> Iterator[tuple[PurePosixPath, File]]:
        if file.source is None:
            return
        if path.is_absolute() or ".." in path.parts or ":" in str(path):
            self.remarks.append(f"{path} was left out: its path leads out of the folder.")
        elif path.suffix.lower() in OTHER_ARCHIVES:
            self.remarks.append(f"{path} was left out: only zip files are unpacked.")
        elif path.suffix.lower() != ".zip" or depth >= NESTING_MAX or file.size > HAND_IN_BYTES_MAX:
            yield path, file
        else:
            try:
                members = _members(file.read())
            except ZIP_ERRORS as error:
                self.remarks.append(f"{path} cannot be unpacked: {error}.")
                return
            for member in members:
                yield from self._opened(path.parent / member.path, member, depth + 1)


def one_hand_in(export: Path) -> HandIn:
    """Return all of the folder or zip file *export* as one student's. Raises ExportError."""
    return HandIn(export.resolve().stem, {file.path: file for file in _files(export)})


def hand_ins(export: Path) -> list[HandIn]:
    """
    Return a hand-in for each student in the folder or zip file *export*. Raises ExportError.

    A folder or a file whose name no platform explains counts as a student of that name.
    """
    files = _without_wrapper(_files(export))
    found: dict[str, HandIn] = {}
    attempts: dict[str, str] = {}
    for file in sorted(files, key=lambda file: file.path):
        student, attempt, path = _owner(file.path)
        hand_in = found.setdefault(student, HandIn(student))
        if attempts.setdefault(student, attempt) != attempt:
            hand_in.remarks.append(
                f"The attempt of {attempts[student]} was replaced by a later one."
            )
            hand_in.files.clear()
            attempts[student] = attempt
        if path in hand_in.files:
            hand_in.remarks.append(f"{hand_in.files[path].path} was replaced by {file.path}.")
        hand_in.files[path] = file
    return list(found.values())


def _owner(path: PurePosixPath) -> tuple[str, str, PurePosixPath]:
    """Return whose file is at *path*, in which attempt, and under what name they handed it in."""
    first, *rest = path.parts
    match = next(filter(None, (platform.fullmatch(first) for platform in PLATFORMS)), None)
    if match is None:
        return (first, "", PurePosixPath(*rest)) if rest else (path.stem, "", path)
    parts = match.groupdict("")
    name = PurePosixPath(*rest or [parts["file"] + parts.get("end", "")])
    return parts["student"] + parts.get("id", ""), parts.get("attempt", ""), name


def _without_wrapper(files: list[File]) -> list[File]:
    """Step into a single folder that holds the whole class, as Gradescope's export has."""
    if len({file.path.parts[0] for file in files}) != 1 or len(files[0].path.parts) == 1:
        return files
    inner = [File(PurePosixPath(*file.path.parts[1:]), file.size, file.source) for file in files]
    tops = {file.path.parts[0] for file in inner}
    is_one_student = _owner(files[0].path)[0] != files[0].path.parts[0] or any(
        top.lower().startswith(("server.", "node.")) for top in tops
    )
    return files if is_one_student or len(tops) == 1 else inner


def _files(export: Path) -> list[File]:
    """Return the files in *export*."""
    try:
        if export.is_dir():
            return [*_walk(export, PurePosixPath())]
        if export.stat().st_size > EXPORT_BYTES_MAX:
            raise ExportError(f"{export} has over {EXPORT_BYTES_MAX // MIB} MiB: unpack it first.")
        return _members(export.read_bytes())
    except OSError as error:
        raise ExportError(f"{error.filename} cannot be read: {error.strerror}.") from error
    except ZIP_ERRORS as error:
        raise ExportError(f"{export} is neither a folder nor a zip file.") from error


def _walk(folder: Path, inside: PurePosixPath) -> Iterator[File]:
    for entry in sorted(folder.iterdir()):
        path = inside / entry.name
        if _is_junk(path):
            continue
        if entry.is_dir() and not entry.is_symlink():
            yield from [*_walk(entry, path)] or [File(path / "nothing", 0, None)]
        else:
            yield File(path, entry.lstat().st_size, entry)


def _members(contents: bytes) -> list[File]:
    archive = zipfile.ZipFile(BytesIO(contents))
    files, folders = [], []
    for member in archive.infolist():
        name = member.filename.replace("\\", "/")  # Some Windows tools write backslashes.
        path = PurePosixPath(name)
        if name.endswith("/"):
            folders.append(path)
        elif path.parts:
            files.append(File(path, member.file_size, (archive, member)))
    filled = {parent for path in (*folders, *(f.path for f in files)) for parent in path.parents}
    files += [File(path / "nothing", 0, None) for path in folders if path not in filled]
    return [file for file in files if not _is_junk(file.path)]


def _is_junk(path: PurePosixPath) -> bool:
    return any(part in JUNK or (part.startswith(".") and part != "..") for part in path.parts)
