"""Atomic file writes and folder locks for the command line, with readable error messages."""

import os
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import BinaryIO

import click

from multipaxos.cli.framework.entry_point import (
    BadInputError,
    CliFailureError,
    report_write_errors,
)
from multipaxos.system.calls import needed_call
from multipaxos.system.files import atomic_file
from multipaxos.system.native import native  # The POSIX or the Windows implementation.


@contextmanager
def write_atomically(
    path: Path, *, may_replace: bool, failure: type[click.ClickException] = CliFailureError
) -> Iterator[BinaryIO]:
    """
    Yield a temporary file that is renamed to *path* at the end, unless there is an exception.

    Only its owner may read it. Raises BadInputError if *path* exists and *may_replace* is false,
    and *failure* if the file cannot be written.
    """
    _check_destination(path, may_replace=may_replace)
    with report_write_errors(path, failure):
        try:
            with atomic_file(path, replaces=may_replace) as file:
                yield file
        except FileExistsError:
            _check_destination(path, may_replace=False)
            raise


def write_secret(path: Path, text: str, *, replaces: bool) -> None:
    """Write *text* to *path*. If it *replaces* a file, that file's owner and permissions stay."""
    with write_atomically(path, may_replace=replaces, failure=BadInputError) as file:
        if replaces and hasattr(os, "fchown"):  # On Windows, the folder's permissions apply.
            old = path.stat()
            with needed_call("chown"):
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
            with needed_call("chmod"):
                os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
        file.write(text.encode())


def _check_destination(path: Path, *, may_replace: bool) -> None:
    if path.exists() and not path.is_file():
        raise BadInputError(f"{path} is not a regular file, so it is not replaced.")
    if path.exists() and not may_replace:
        raise BadInputError(f"{path} exists: name another file, or replace it with --force.")


@contextmanager
def lock_folder(folder: Path) -> Iterator[None]:
    """Lock *folder* against other commands, so that concurrent changes are not lost or mixed."""
    with ExitStack() as stack:
        with report_write_errors(folder, BadInputError):
            stack.enter_context(native.locked_directory(folder))
        yield
