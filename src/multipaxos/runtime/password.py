"""Reads the clients' password from its file."""

from codecs import BOM_UTF8
from pathlib import Path

from multipaxos.runtime.address import ConfigError
from multipaxos.runtime.private_file import read_private

PASSWORD_BYTES_MAX = 512


def read_password(path: Path, key: str) -> str:
    """
    Return the single line of the file *path*, or raise a ConfigError that names *key*.

    Error messages never include the file's contents.
    """
    bytes_max = len(BOM_UTF8) + PASSWORD_BYTES_MAX + len(b"\r\n") + 1
    content = read_private(path, key, bytes_max=bytes_max)
    # Some editors add a byte-order mark.
    line = content.removeprefix(BOM_UTF8).removesuffix(b"\n").removesuffix(b"\r")
    if not line:
        raise ConfigError(f"{key}: {path} is empty: it must hold the password on one line")
    if len(line) > PASSWORD_BYTES_MAX or b"\n" in line:
        raise ConfigError(f"{key}: {path} must hold one line of at most {PASSWORD_BYTES_MAX} bytes")
    try:
        return line.decode()
    except UnicodeDecodeError:
        raise ConfigError(f"{key}: {path} is not UTF-8") from None
