"""Files that hold a secret. They are refused if every user of the machine has access."""

import os
import stat
import sys
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.advice import shell_quote


def read_secret_file(path: Path, key: str, *, bytes_max: int) -> bytes:
    """Return the first *bytes_max* bytes of a private file. A ConfigError names setting *key*."""
    try:
        content, mode = read_with_mode(path, bytes_max=bytes_max)
        check_private_permissions(path, mode)
    except ConfigError as error:
        raise ConfigError(f"{key}: {error}") from error
    return content


def read_with_mode(path: Path, *, bytes_max: int) -> tuple[bytes, int]:
    """Return the first *bytes_max* bytes of a file and its permissions, or raise ConfigError."""
    try:
        with path.open("rb") as file:
            return file.read(bytes_max), stat.S_IMODE(os.fstat(file.fileno()).st_mode)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error


def check_private_permissions(path: Path, mode: int) -> None:
    """Raise ConfigError if *mode* gives access to others than the file's owner and group."""
    # Windows has access control lists instead, and reports every file as open to all.
    if mode & stat.S_IRWXO and sys.platform != "win32":
        raise ConfigError(
            f"every user of this machine can access {path}: restrict it with "
            f"chmod o= {shell_quote(path)}"
        )
