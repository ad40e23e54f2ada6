"""
Reads a student's submission from a folder or a zip file, and unpacks it for grading.

Students write a server program, beginning with the *starter*, a skeleton that we provide.
"""

import os
import re
import unicodedata
import zipfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from io import BytesIO
from itertools import takewhile
from lzma import LZMAError
from pathlib import Path, PurePosixPath

from multipaxos.instruments.course.starter import (
    SERVER_FILE_NAMES,
    is_dependency,
    is_unmodified_starter,
    student_sources,
)
from multipaxos.units import MIB

SUBMISSION_BYTES_MAX = 50 * MIB
SUBMISSION_FILES_MAX = 2000
ARCHIVES_BYTES_MAX = 500 * MIB
"""The maximum total size of the zip files that are opened for one student."""

NESTING_MAX = 3
STARTER_BYTES_MAX = 4096
UTF_8_FLAG = 0x800
JUNK_FILE_NAME = re.compile(r"__MACOSX|__pycache__|Thumbs\.db|desktop\.ini|\.DS_Store|\._.*")
UNSUPPORTED_ARCHIVES = (".7z", ".rar", ".tar", ".tgz", ".gz", ".bz2", ".xz")
ZIP_ERRORS = (
    zipfile.BadZipFile,
    zlib.error,
    LZMAError,
    EOFError,
    OSError,
    RuntimeError,
    ValueError,
)
COPY_SUFFIX = re.compile(
    r"(?<=.)(?: ?\(\d+\)|-\d{1,2}|-[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})+$"
)
"""What a browser or the learning platform Canvas adds to a file name that is already in use."""


class ExportError(Exception):
    """The learning platform's export as a whole cannot be read."""


@dataclass(frozen=True, slots=True)
class SubmittedFile:
    """
    A file on disk or in a zip file: its *path* there, and its *size* in bytes.

    A file without a *source* is a placeholder in an empty folder, so that its student is listed.
    """

    path: PurePosixPath
    size: int
    source: Path | tuple[zipfile.ZipFile, zipfile.ZipInfo] | None

    @property
    def date(self) -> tuple[int, ...]:
        """When it was last changed, if it is in a zip file."""
        if isinstance(self.source, tuple):
            _, member = self.source
            return member.date_time
        return ()

    def read(self, bytes_max: int) -> bytes:
        """Return its contents, up to *bytes_max*. Raises one of ZIP_ERRORS."""
        if isinstance(self.source, tuple):
            archive, member = self.source
            file = archive.open(member)
        elif self.source is None or self.source.is_symlink() or not self.source.is_file():
            raise ValueError("it is a link, a special file or a locked folder")
        else:
            file = self.source.open("rb")
        with file:
            return file.read(min(self.size, bytes_max))


@dataclass(slots=True)
class Submission:
    """
    The *files* of one *student* with their paths, and *remarks* about what could not be used.

    *ambiguities* are the remarks about a choice between versions, which the teacher should check.
    """

    student: str
    files: list[tuple[PurePosixPath, SubmittedFile]] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    ambiguities: list[str] = field(default_factory=list)
    _archive_bytes: int = 0

    def flag_ambiguity(self, remark: str) -> None:
        """Add a *remark* that the teacher should check."""
        self.remarks.append(remark)
        self.ambiguities.append(remark)

    def unpack(self, folder: Path) -> list[PurePosixPath]:
        """
        Write the files into *folder*, with the contents of zip files in their place.

        Return their paths. ``server (1).py`` is also written, and returned, as ``server.py``.
        """
        files: dict[PurePosixPath, SubmittedFile] = {}
        for outer_path, outer_file in self._drop_superseded_archives():
            for path, file in self.expand_archives(outer_path, outer_file):
                if path in files:
                    self.flag_ambiguity(
                        f"There are two of {path}; the last in {outer_file.path} counts."
                    )
                files[path] = file
        written = [
            path
            for path in self._select_within_limits(files)
            if self._write(files[path], folder, path)
        ]
        # Prefer the name without a copy suffix, and then the copy with the highest number.
        copies = sorted(written, key=lambda path: (len(path.name), path), reverse=True)
        names = {
            path: path for path in written if strip_copy_suffix(path) == path or is_dependency(path)
        }
        for path in copies:
            name = strip_copy_suffix(path)
            if path not in names and name not in names:
                names[name] = path
                self._write(files[path], folder, name)
            elif path not in names and (name in written or name.stem.lower() == "server"):
                role = "" if names[name] == name else f" for {name}"
                self.flag_ambiguity(f"{names[name]} was taken{role}, and {path} was not.")
        return sorted(names)

    def _drop_superseded_archives(self) -> list[tuple[PurePosixPath, SubmittedFile]]:
        """Keep only the newest zip file with a server, or none if there is an unzipped server."""
        if len(self.files) == 1:
            return self.files
        code = {path: source_files_in(path, file) for path, file in self.files}
        servers = [path for path in code if has_server_source_file(code[path])]
        superseded = [path for path in servers if path.suffix.lower() == ".zip"]
        if superseded and superseded == servers:
            dates = {path: max(file.date for file in code[path].values()) for path in superseded}
            newest = max(superseded, key=lambda path: (dates[path], len(path.name), path))
            superseded.remove(newest)
        for path in superseded:
            self.flag_ambiguity(f"{path} was left out: it holds another version.")
        return [(path, file) for path, file in self.files if path not in superseded]

    def _select_within_limits(
        self, files: dict[PurePosixPath, SubmittedFile]
    ) -> list[PurePosixPath]:
        """Return the paths that fit the limits. Installed libraries and large files come last."""
        selected: list[PurePosixPath] = []
        omitted = []
        size = 0
        for path in sorted(files, key=lambda p: (is_dependency(p), len(p.parts), files[p].size)):
            if (
                size + files[path].size > SUBMISSION_BYTES_MAX
                or len(selected) >= SUBMISSION_FILES_MAX
            ):
                omitted.append(path)
            else:
                selected.append(path)
                size += files[path].size
        if omitted:
            more = f" and {len(omitted) - 1:,} more files were" if len(omitted) > 1 else " was"
            limits = f"{SUBMISSION_BYTES_MAX // MIB} MiB or {SUBMISSION_FILES_MAX:,} files"
            self.remarks.append(f"{omitted[0]}{more} left out: over {limits}.")
        return selected

    def _write(self, file: SubmittedFile, folder: Path, path: PurePosixPath) -> bool:
        try:
            contents = file.read(SUBMISSION_BYTES_MAX)
            target = folder / path
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(contents)
            target.chmod(0o755)  # A zip file from Windows does not say what is executable.
        except ZIP_ERRORS as error:
            self.remarks.append(f"{path} was left out: {error}.")
            return False
        return True

    def expand_archives(
        self, path: PurePosixPath, file: SubmittedFile, depth: int = 0
    ) -> Iterator[tuple[PurePosixPath, SubmittedFile]]:
        """Yield *file*, or the files in it, with their paths. Remark on what is left out."""
        if file.source is None:
            return
        path = PurePosixPath(str(path).replace(":", "_"))  # On Windows, C:x is on another drive.
        if escapes_folder(path):
            self.remarks.append(f"{path} was left out: its path leads out of the folder.")
        elif is_dependency(path):
            yield path, file
        elif path.suffix.lower() in UNSUPPORTED_ARCHIVES:
            self.flag_ambiguity(f"{path} was left out: only zip files are unpacked.")
        elif _is_starter(path, file):
            self.remarks.append(f"{path} was left out: it is the untouched starter.")
        elif path.suffix.lower() != ".zip":
            yield path, file
        elif depth >= NESTING_MAX or self._archive_bytes + file.size > ARCHIVES_BYTES_MAX:
            self.remarks.append(f"{path} was left out: it is too large, or nested too deeply.")
        else:
            self._archive_bytes += file.size
            try:
                members = _zip_members(BytesIO(file.read(ARCHIVES_BYTES_MAX)))
            except ZIP_ERRORS as error:
                self.remarks.append(f"{path} cannot be unpacked: {error}.")
                return
            for member in members:
                yield from self.expand_archives(path.parent / member.path, member, depth + 1)


def _is_starter(path: PurePosixPath, file: SubmittedFile) -> bool:
    with suppress(*ZIP_ERRORS):
        return bool(student_sources([path])) and is_unmodified_starter(file.read(STARTER_BYTES_MAX))
    return False


def source_files_in(path: PurePosixPath, file: SubmittedFile) -> dict[PurePosixPath, SubmittedFile]:
    """Return the student's own source files in *file*, which may be a zip file."""
    files = dict(Submission("").expand_archives(path, file))
    return {path: files[path] for path in student_sources(files)}


def has_server_source_file(paths: Iterable[PurePosixPath]) -> bool:
    """Return whether one of *paths* is named like a starter's server."""
    return any(strip_copy_suffix(path).name.lower() in SERVER_FILE_NAMES for path in paths)


def strip_copy_suffix(path: PurePosixPath) -> PurePosixPath:
    """Return *path* without its copy suffix: ``server.py`` for ``server (1)-2.py``."""
    return path.parent / (COPY_SUFFIX.sub("", path.stem) + path.suffix)


def common_prefix(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the parts that all *rows* begin with."""
    columns = takewhile(lambda column: len({*column}) == 1, zip(*rows, strict=False))
    return [column[0] for column in columns]


def escapes_folder(path: PurePosixPath) -> bool:
    """Return whether *path* could name a file outside of the folder that it is joined to."""
    return path.is_absolute() or ".." in path.parts


def read_single_submission(export: Path) -> Submission:
    """Return the whole folder or zip file *export* as one submission. Raises ExportError."""
    return Submission(export.resolve().stem, [(file.path, file) for file in list_files(export)])


def list_files(export: Path) -> list[SubmittedFile]:
    """Return the files in the folder or zip file *export*, except junk. Raises ExportError."""
    try:
        if export.is_dir():
            return list(_walk(export, PurePosixPath()))
        return _zip_members(export)
    except OSError as error:
        name = error.filename or export
        raise ExportError(f"{name} cannot be read: {error.strerror}.") from error
    except ZIP_ERRORS as error:
        raise ExportError(f"{export} is neither a folder nor a zip file.") from error


def _walk(folder: Path, relative_path: PurePosixPath) -> Iterator[SubmittedFile]:
    for entry in sorted(folder.iterdir()):
        path = relative_path / entry.name
        if JUNK_FILE_NAME.fullmatch(entry.name):
            continue
        if entry.is_dir() and not entry.is_symlink() and os.access(entry, os.R_OK | os.X_OK):
            yield from [*_walk(entry, path)] or [SubmittedFile(path / "nothing", 0, None)]
        else:
            yield SubmittedFile(path, entry.lstat().st_size, entry)


def _zip_members(source: Path | BytesIO) -> list[SubmittedFile]:
    archive = zipfile.ZipFile(source)
    files = []
    folders = []
    for member in archive.infolist():
        name = member.filename.replace("\\", "/")  # Some Windows tools write backslashes.
        if not member.flag_bits & UTF_8_FLAG:
            with suppress(UnicodeError):  # Many tools write UTF-8 and do not say so.
                name = name.encode("cp437").decode()
        path = PurePosixPath(unicodedata.normalize("NFC", name))
        if any(map(JUNK_FILE_NAME.fullmatch, path.parts)):
            continue
        if name.endswith("/"):
            folders.append(path)
        elif path.parts:
            files.append(SubmittedFile(path, member.file_size, (archive, member)))
    all_paths = folders + [file.path for file in files]
    non_empty = {parent for path in all_paths for parent in path.parents}
    empty = (path for path in folders if path.parts and path not in non_empty)
    return files + [SubmittedFile(path / "nothing", 0, None) for path in empty]
