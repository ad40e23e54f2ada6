"""The files of one student: reading them from a folder or a zip file, and unpacking them."""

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
    SERVERS,
    is_dependency,
    is_untouched,
    sources_among,
)

MIB = 2**20
HAND_IN_BYTES_MAX = 50 * MIB
HAND_IN_FILES_MAX = 2000
ARCHIVES_BYTES_MAX = 500 * MIB
"""So much of a student's zip files is opened, to choose the files that fit."""

NESTING_MAX = 3
STARTER_BYTES_MAX = 4096
UTF_8_FLAG = 0x800
LITTER = re.compile(r"__MACOSX|__pycache__|Thumbs\.db|desktop\.ini|\.DS_Store|\._.*")
OTHER_ARCHIVES = (".7z", ".rar", ".tar", ".tgz", ".gz", ".bz2", ".xz")
ZIP_ERRORS = (
    *(zipfile.BadZipFile, zlib.error, LZMAError),
    *(EOFError, OSError, RuntimeError, ValueError),
)
COPY_MARK = re.compile(
    r"(?<=.)(?: ?\(\d+\)|-\d{1,2}|-[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})+$"
)
"""What a browser or Canvas adds to a name that is taken."""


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

    @property
    def date(self) -> tuple[int, ...]:
        """When it was last changed, if it is in a zip file."""
        return self.source[1].date_time if isinstance(self.source, tuple) else ()

    def read(self, bytes_max: int) -> bytes:
        """Return its contents, up to *bytes_max*. Raises one of ZIP_ERRORS."""
        if isinstance(self.source, tuple):
            file = self.source[0].open(self.source[1])
        elif self.source is None or self.source.is_symlink() or not self.source.is_file():
            raise ValueError("it is a link, a special file or a locked folder")
        else:
            file = self.source.open("rb")
        with file:
            return file.read(min(self.size, bytes_max))


@dataclass(slots=True)
class HandIn:
    """
    The *files* of one *student* with their paths, and *remarks* about what could not be used.

    *doubts* are the remarks about a choice between two versions, which the teacher should check.
    """

    student: str
    files: list[tuple[PurePosixPath, File]] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    doubts: list[str] = field(default_factory=list)
    _archive_bytes: int = 0

    def doubt(self, remark: str) -> None:
        """Make a *remark* that the teacher should check."""
        self.remarks.append(remark)
        self.doubts.append(remark)

    def unpack(self, folder: Path) -> list[PurePosixPath]:
        """
        Write the files into *folder*, with the contents of zip files in their place.

        Return their paths. ``server (1).py`` is also written, and returned, as ``server.py``.
        """
        files: dict[PurePosixPath, File] = {}
        for outer in self._without_rivals():
            for path, file in self.opened(*outer):
                if path in files:
                    self.doubt(f"There are two of {path}; the last in {outer[1].path} counts.")
                files[path] = file
        written = [path for path in self._fitting(files) if self._write(files[path], folder, path)]
        # The plain name comes first, and then the highest number.
        copies = sorted(written, key=lambda path: (len(path.name), path), reverse=True)
        names = {path: path for path in written if first_name(path) == path or is_dependency(path)}
        for path in copies:
            name = first_name(path)
            if path not in names and name not in names:
                names[name] = path
                self._write(files[path], folder, name)
            elif path not in names and (name in written or name.stem.lower() == "server"):
                role = "" if names[name] == name else f" for {name}"
                self.doubt(f"{names[name]} was taken{role}, and {path} was not.")
        return sorted(names)

    def _without_rivals(self) -> list[tuple[PurePosixPath, File]]:
        """Of the zip files with a server, keep only the newest; beside a loose server, none."""
        if len(self.files) == 1:
            return self.files
        code = {path: code_in(path, file) for path, file in self.files}
        servers = [path for path in code if has_server(code[path])]
        rivals = [path for path in servers if path.suffix.lower() == ".zip"]
        if rivals and rivals == servers:
            dates = {path: max(file.date for file in code[path].values()) for path in rivals}
            rivals.remove(max(rivals, key=lambda path: (dates[path], len(path.name), path)))
        for path in rivals:
            self.doubt(f"{path} was left out: it holds another version.")
        return [(path, file) for path, file in self.files if path not in rivals]

    def _fitting(self, files: dict[PurePosixPath, File]) -> list[PurePosixPath]:
        """Return what fits the limits. The student's own files go first, and small ones."""
        fitting, left_out, size = list[PurePosixPath](), [], 0
        for path in sorted(files, key=lambda p: (is_dependency(p), len(p.parts), files[p].size)):
            if size + files[path].size > HAND_IN_BYTES_MAX or len(fitting) >= HAND_IN_FILES_MAX:
                left_out.append(path)
            else:
                fitting.append(path)
                size += files[path].size
        if left_out:
            more = f" and {len(left_out) - 1:,} more files were" if left_out[1:] else " was"
            limits = f"{HAND_IN_BYTES_MAX // MIB} MiB or {HAND_IN_FILES_MAX:,} files"
            self.remarks.append(f"{left_out[0]}{more} left out: over {limits}.")
        return fitting

    def _write(self, file: File, folder: Path, path: PurePosixPath) -> bool:
        try:
            contents, target = file.read(HAND_IN_BYTES_MAX), folder / path
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(contents)
            target.chmod(0o755)  # A zip file from Windows does not say what is executable.
        except ZIP_ERRORS as error:
            self.remarks.append(f"{path} was left out: {error}.")
            return False
        return True

    def opened(
        self, path: PurePosixPath, file: File, depth: int = 0
    ) -> Iterator[tuple[PurePosixPath, File]]:
        """Yield *file*, or the files in it, with their paths. Remark on what is left out."""
        if file.source is None:
            return
        path = PurePosixPath(str(path).replace(":", "_"))  # On Windows, C:x is on another drive.
        if leads_out(path):
            self.remarks.append(f"{path} was left out: its path leads out of the folder.")
        elif is_dependency(path):
            yield path, file
        elif path.suffix.lower() in OTHER_ARCHIVES:
            self.doubt(f"{path} was left out: only zip files are unpacked.")
        elif _is_starter(path, file):
            self.remarks.append(f"{path} was left out: it is the untouched starter.")
        elif path.suffix.lower() != ".zip":
            yield path, file
        elif depth >= NESTING_MAX or self._archive_bytes + file.size > ARCHIVES_BYTES_MAX:
            self.remarks.append(f"{path} was left out: it is too large, or nested too deeply.")
        else:
            self._archive_bytes += file.size
            try:
                members = _members(BytesIO(file.read(ARCHIVES_BYTES_MAX)))
            except ZIP_ERRORS as error:
                self.remarks.append(f"{path} cannot be unpacked: {error}.")
                return
            for member in members:
                yield from self.opened(path.parent / member.path, member, depth + 1)


def _is_starter(path: PurePosixPath, file: File) -> bool:
    with suppress(*ZIP_ERRORS):
        return bool(sources_among([path])) and is_untouched(file.read(STARTER_BYTES_MAX))
    return False


def code_in(path: PurePosixPath, file: File) -> dict[PurePosixPath, File]:
    """Return the student's own source files in *file*, which may be a zip file."""
    files = dict(HandIn("").opened(path, file))
    return {path: files[path] for path in sources_among(files)}


def has_server(paths: Iterable[PurePosixPath]) -> bool:
    """Tell whether one of *paths* is named like a starter's server."""
    return any(first_name(path).name.lower() in SERVERS for path in paths)


def first_name(path: PurePosixPath) -> PurePosixPath:
    """Return *path* without the marks of a copy: ``server.py`` for ``server (1)-2.py``."""
    return path.parent / (COPY_MARK.sub("", path.stem) + path.suffix)


def shared_start(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the parts that all *rows* begin with."""
    columns = takewhile(lambda column: len({*column}) == 1, zip(*rows, strict=False))
    return [column[0] for column in columns]


def leads_out(path: PurePosixPath) -> bool:
    """Tell whether *path* could name a file outside of the folder that it is joined to."""
    return path.is_absolute() or ".." in path.parts


def one_hand_in(export: Path) -> HandIn:
    """Return all of the folder or zip file *export* as one student's. Raises ExportError."""
    return HandIn(export.resolve().stem, [(file.path, file) for file in files_in(export)])


def files_in(export: Path) -> list[File]:
    """Return the files in the folder or zip file *export*, without litter. Raises ExportError."""
    try:
        return [*_walk(export, PurePosixPath())] if export.is_dir() else _members(export)
    except OSError as error:
        name = error.filename or export
        raise ExportError(f"{name} cannot be read: {error.strerror}.") from error
    except ZIP_ERRORS as error:
        raise ExportError(f"{export} is neither a folder nor a zip file.") from error


def _walk(folder: Path, inside: PurePosixPath) -> Iterator[File]:
    for entry in sorted(folder.iterdir()):
        path = inside / entry.name
        if LITTER.fullmatch(entry.name):
            continue
        if entry.is_dir() and not entry.is_symlink() and os.access(entry, os.R_OK | os.X_OK):
            yield from [*_walk(entry, path)] or [File(path / "nothing", 0, None)]
        else:
            yield File(path, entry.lstat().st_size, entry)


def _members(source: Path | BytesIO) -> list[File]:
    archive = zipfile.ZipFile(source)
    files, folders = [], []
    for member in archive.infolist():
        name = member.filename.replace("\\", "/")  # Some Windows tools write backslashes.
        if not member.flag_bits & UTF_8_FLAG:
            with suppress(UnicodeError):  # Many tools write UTF-8 and do not say so.
                name = name.encode("cp437").decode()
        path = PurePosixPath(unicodedata.normalize("NFC", name))
        if any(map(LITTER.fullmatch, path.parts)):
            continue
        if name.endswith("/"):
            folders.append(path)
        elif path.parts:
            files.append(File(path, member.file_size, (archive, member)))
    filled = {parent for path in (*folders, *(f.path for f in files)) for parent in path.parents}
    empty = (path for path in folders if path.parts and path not in filled)
    return files + [File(path / "nothing", 0, None) for path in empty]
