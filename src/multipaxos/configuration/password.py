"""Reads the clients' password from its file."""

from pathlib import Path

import webencodings

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.private_file import read_secret_file

PASSWORD_BYTES_MAX = 512
FILE_BYTES_MAX = 4096
WHITESPACE = " \t\r\n"


class _PaddedPassword(str):
    """A password that has whitespace around it in its file. *line* is the unstripped form."""

    __slots__ = ("line",)
    line: str


def whitespace_variants(password: str) -> tuple[str, ...]:
    """
    Return *password* without its surrounding whitespace, and also with it if it has any.

    The whitespace is significant in release 0.2.0, but not in 0.3.0. So servers accept both forms,
    and clients try both.
    """
    line = password.line if isinstance(password, _PaddedPassword) else password
    return tuple(dict.fromkeys([line.strip(WHITESPACE) or line, line]))


def read_password(path: Path, key: str) -> str:
    """
    Return the single line of the file *path*, or raise a ConfigError that names the setting *key*.

    Blank lines, and spaces and tabs around the password, are ignored, but see
    :func:`whitespace_variants`. Error messages never include the file's contents.
    """
    content = read_secret_file(path, key, bytes_max=FILE_BYTES_MAX + 1)
    text: str
    try:
        text, _ = webencodings.decode(content, "utf-8", errors="strict")
    except UnicodeDecodeError:
        raise ConfigError(f"{key}: {path} is not UTF-8") from None
    line = text.removesuffix("\n").removesuffix("\r")
    password = line.strip(WHITESPACE)
    size = len(password.encode())
    if len(content) > FILE_BYTES_MAX or size > PASSWORD_BYTES_MAX or "\n" in password:
        raise ConfigError(f"{key}: {path} must hold one line of at most {PASSWORD_BYTES_MAX} bytes")
    if not password:
        raise ConfigError(f"{key}: {path} is empty: it must hold the password on one line")
    if line == password or "\n" in line:
        return password
    padded = _PaddedPassword(password)
    padded.line = line
    return padded
