"""Reads ``valkey.conf`` and an ``aclfile`` by Valkey's rules, and remembers where each line is."""

import glob
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from multipaxos.configuration.address import ConfigError
from multipaxos.text_file import decode_text

INCLUDE_DEPTH_MAX = 10
FILE_BYTES_MAX = 64 * 2**20
ORIGIN_COMMENT = "# multipaxos setup has copied the next line from "
"""Our deployment tool writes this before a line, so that errors can name its original location."""
_SPACE = " \t\r\n\v\f"
_ARGUMENT = re.compile(
    rb"""([^ \t\r\n"']*)(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*+)')?(?:\s+|\Z)""", re.DOTALL
)
"""Unquoted characters, and then an optional quoted string, which ends the argument."""
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class Directive(NamedTuple):
    """One line of a configuration."""

    location: str
    """The file and the number of the line."""
    name: str
    arguments: tuple[str, ...]

    @property
    def value(self) -> str:
        """The first argument. Raises ConfigError if there is none."""
        if not self.arguments:
            raise self.error(f"{self.name} needs a value")
        return self.arguments[0]

    def text(self) -> str:
        """Return the line for Valkey."""
        return " ".join(map(quote_argument, (self.name, *self.arguments)))

    def error(self, reason: str) -> ConfigError:
        """Return the error that names this line."""
        return ConfigError(f"in {self.location}: {reason}")


def read_directives(path: Path, *, depth: int) -> Iterator[Directive]:
    """Yield the directives of a configuration that is included at this *depth*."""
    if depth > INCLUDE_DEPTH_MAX:
        raise ConfigError(f"{path} includes itself")
    for location, line in _located_lines(path):
        name, *arguments = _split_arguments(line, location)
        yield Directive(location, name.lower(), tuple(arguments))


def read_acl_file(path: Path) -> Iterator[Directive]:
    """Yield the lines of an ``aclfile``, in which quotation marks are ordinary characters."""
    for location, line in _located_lines(path):
        name, *arguments = filter(None, re.split("[ \t]", line))
        if name.lower() != "user":
            raise ConfigError(f"in {location}: each line of an aclfile must begin with 'user'")
        yield Directive(location, "user", tuple(arguments))


def expand_include(directory: Path, pattern: str) -> list[Path]:
    """Return the files that ``include`` reads for *pattern*."""
    if not set(pattern) & set("*?["):
        return [directory / pattern]
    return [directory / name for name in sorted(glob.glob(pattern, root_dir=directory))]  # noqa: PTH207 - it may be absolute


def quote_argument(argument: object) -> str:
    """Quote *argument* so that Valkey reads it unchanged, as a single argument."""
    text = str(argument)
    if re.fullmatch(r"""[^\x00-\x20"'\\]+""", text):
        return text
    escaped = re.sub(r'[\\"]', r"\\\g<0>", text).replace("\n", "\\n")
    escaped = re.sub(r"[\x00-\x1f]", lambda match: f"\\x{ord(match[0]):02x}", escaped)
    return f'"{escaped}"'


def _located_lines(path: Path) -> Iterator[tuple[str, str]]:
    """Yield the location and the content of each line that is neither blank nor a comment."""
    try:
        with path.open("rb") as file:
            contents = file.read(FILE_BYTES_MAX + 1)
        if len(contents) > FILE_BYTES_MAX:
            raise ConfigError(f"{path} has more than {FILE_BYTES_MAX // 2**20} MiB")
        lines = decode_text(contents).split("\n")
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path} is not a text file: {error}") from error
    origin = ""
    for number, raw_line in enumerate(lines, start=1):
        if "\0" in raw_line:
            raise ConfigError(f"{path} is not a text file")
        line = raw_line.strip(_SPACE)
        if line and not line.startswith("#"):
            yield origin or f"{path}, line {number}", line
        origin = line.removeprefix(ORIGIN_COMMENT) if line.startswith(ORIGIN_COMMENT) else ""


def _split_arguments(line: str, location: str) -> Iterator[str]:
    text = line.encode(errors="surrogateescape")
    offset = 0
    while offset < len(text):
        if not (match := _ARGUMENT.match(text, offset)):
            raise ConfigError(f"in {location}: a quotation mark is missing, or a space after one")
        plain, double, single = match.groups(b"")
        argument = plain + _ESCAPE.sub(_unescape, double) + single.replace(b"\\'", b"'")
        yield argument.decode(errors="surrogateescape")
        offset = match.end()


def _unescape(match: re.Match[bytes]) -> bytes:
    hex_digits, character = match.groups()
    if hex_digits:
        return bytes([int(hex_digits, 16)])
    return _ESCAPED.get(character, character)
