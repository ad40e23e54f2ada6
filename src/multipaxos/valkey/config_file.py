"""Reads ``valkey.conf`` and an ``aclfile`` by Valkey's rules, and remembers where each line is."""

import glob
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from multipaxos.configuration.address import ConfigError
from multipaxos.text_file import decoded

INCLUDE_DEPTH_MAX = 10
FILE_BYTES_MAX = 64 * 2**20
ORIGIN = "# multipaxos setup has copied the next line from "
_SPACE = " \t\r\n\v\f"
_WORD = re.compile(
    rb"""([^ \t\r\n"']*)(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*+)')?(?:\s+|\Z)""", re.DOTALL
)
"""Plain characters, and then perhaps a quotation, which ends the word."""
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class Directive(NamedTuple):
    """One line of a configuration."""

    place: str
    """The file and the number of the line."""
    name: str
    arguments: tuple[str, ...]

    @property
    def value(self) -> str:
        """The first argument. Raises ConfigError if there is none."""
        if not self.arguments:
            raise self.refused(f"{self.name} needs a value")
        return self.arguments[0]

    def text(self) -> str:
        """Return the line for Valkey."""
        return " ".join(map(quoted, (self.name, *self.arguments)))

    def refused(self, reason: str) -> ConfigError:
        """Return the error that names this line."""
        return ConfigError(f"in {self.place}: {reason}")


def directives_in(path: Path, *, depth: int) -> Iterator[Directive]:
    """Yield the directives of a configuration that is included at this *depth*."""
    if depth > INCLUDE_DEPTH_MAX:
        raise ConfigError(f"{path} includes itself")
    for place, line in _lines_of(path):
        name, *arguments = _words(line, place)
        yield Directive(place, name.lower(), tuple(arguments))


def users_in(path: Path) -> Iterator[Directive]:
    """Yield the lines of an ``aclfile``, in which quotation marks are ordinary characters."""
    for place, line in _lines_of(path):
        name, *arguments = filter(None, re.split("[ \t]", line))
        if name.lower() != "user":
            raise ConfigError(f"in {place}: each line of an aclfile must begin with 'user'")
        yield Directive(place, "user", tuple(arguments))


def matches(directory: Path, pattern: str) -> list[Path]:
    """Return the files that ``include`` reads for *pattern*."""
    if not set(pattern) & set("*?["):
        return [directory / pattern]
    return [directory / name for name in sorted(glob.glob(pattern, root_dir=directory))]  # noqa: PTH207 - it may be absolute


def quoted(word: object) -> str:
    """Return what Valkey reads as exactly this one *word*."""
    if re.fullmatch(r"""[^\x00-\x20"'\\]+""", text := str(word)):
        return text
    escaped = re.sub(r'[\\"]', r"\\\g<0>", text).replace("\n", "\\n")
    return '"' + re.sub(r"[\x00-\x1f]", lambda found: f"\\x{ord(found[0]):02x}", escaped) + '"'


def _lines_of(path: Path) -> Iterator[tuple[str, str]]:
    """Yield each line that is no comment, after words that say where it is."""
    try:
        with path.open("rb") as file:
            contents = file.read(FILE_BYTES_MAX + 1)
        if len(contents) > FILE_BYTES_MAX:
            raise ConfigError(f"{path} has more than {FILE_BYTES_MAX // 2**20} MiB")
        lines = decoded(contents).readlines()
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path} is not a text file") from error
    origin = ""
    for number, whole in enumerate(lines, start=1):
        if "\0" in whole:
            raise ConfigError(f"{path} is not a text file")
        if (line := whole.strip(_SPACE)) and not line.startswith("#"):
            yield origin or f"{path}, line {number}", line
        origin = line.removeprefix(ORIGIN) if line.startswith(ORIGIN) else ""


def _words(line: str, place: str) -> Iterator[str]:
    text, at = line.encode(errors="surrogateescape"), 0
    while at < len(text):
        if not (found := _WORD.match(text, at)):
            raise ConfigError(f"in {place}: a quotation mark is missing, or a space after one")
        plain, double, single = found.groups(b"")
        word = plain + _ESCAPE.sub(_unescaped, double) + single.replace(b"\\'", b"'")
        yield word.decode(errors="surrogateescape")
        at = found.end()


def _unescaped(found: re.Match[bytes]) -> bytes:
    return bytes([int(found[1], 16)]) if found[1] else _ESCAPED.get(found[2], found[2])
