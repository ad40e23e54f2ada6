"""Reads the clients' password from its file."""

from pathlib import Path

import webencodings

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.private_file import read_secret_file

PASSWORD_BYTES_MAX = 512
FILE_BYTES_MAX = 4096
WHITESPACE = " \t\r\n"


def without_padding(password: bytes) -> bytes:
    """Return the shared *password* without the whitespace around it, which does not count."""
    return password.strip(WHITESPACE.encode()) or password


def read_password(path: Path, key: str) -> str:
    """
    Return the single line of the file *path*, or raise a ConfigError that names the setting *key*.

    Blank lines, and spaces and tabs around the password, are ignored. Error messages never include
    the file's contents.
    """
    content = read_secret_file(path, key, bytes_max=FILE_BYTES_MAX + 1)
    text: str
    try:
        text, _ = webencodings.decode(content, "utf-8", errors="strict")
    except UnicodeDecodeError:
        raise ConfigError(f"{key}: {path} is not UTF-8") from None
    password = text.strip(WHITESPACE)
    size = len(password.encode())
    if len(content) > FILE_BYTES_MAX or size > PASSWORD_BYTES_MAX or "\n" in password:
        raise ConfigError(f"{key}: {path} must hold one line of at most {PASSWORD_BYTES_MAX} bytes")
    if not password:
        raise ConfigError(f"{key}: {path} is empty: it must hold the password on one line")
    return password
