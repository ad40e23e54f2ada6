"""Reads the clients' password from its file."""

import io
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.private_file import read_private
from multipaxos.text_file import decoded

PASSWORD_BYTES_MAX = 512
FILE_BYTES_MAX = 4096


def read_password(path: Path, key: str) -> str:
    """
    Return the single line of the file *path*, or raise a ConfigError that names *key*.

    Blank lines, and spaces and tabs around the password, are ignored. Error messages never include
    the file's contents.
    """
    content = read_private(path, key, bytes_max=FILE_BYTES_MAX + 1)
    try:
        text = decoded(io.BufferedReader(io.BytesIO(content)))
        text.reconfigure(newline="")
        password = text.read().strip(" \t\r\n")
        size = len(password.encode())
    except UnicodeError:
        raise ConfigError(f"{key}: {path} is not UTF-8") from None
    if len(content) > FILE_BYTES_MAX or size > PASSWORD_BYTES_MAX or "\n" in password:
        raise ConfigError(f"{key}: {path} must hold one line of at most {PASSWORD_BYTES_MAX} bytes")
    if not password:
        raise ConfigError(f"{key}: {path} is empty: it must hold the password on one line")
    return password
