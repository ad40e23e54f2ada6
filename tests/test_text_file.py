"""Tests of reading users' text files: encodings, line endings, compression, limits and ``~``."""

import bz2
import gzip
import io
import lzma
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from multipaxos import text_file
from multipaxos.cli.framework.parameters import FilePath
from multipaxos.configuration.config import load_config
from multipaxos.configuration.tls_files import TlsFiles
from multipaxos.text_file import STANDARD_INPUT, TextFileError, read_lines, read_text, user_path

TEXT = "# größer 値\npropose A x\n"

ENCODERS: dict[str, Callable[[str], bytes]] = {
    "as it is": str.encode,
    "with a byte-order mark": lambda text: text.encode("utf-8-sig"),
    "in UTF-16": lambda text: text.encode("utf-16"),
    "in UTF-16, the other way round": lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
    "with the ends of Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "with the ends of old Macs": lambda text: text.replace("\n", "\r").encode(),
    "by gzip": lambda text: gzip.compress(text.encode()),
    "by gzip, in two parts": lambda text: (
        gzip.compress(text[:9].encode()) + gzip.compress(text[9:].encode())
    ),
    "by bzip2": lambda text: bz2.compress(text.encode()),
    "by xz": lambda text: lzma.compress(text.encode()),
    "by gzip, in UTF-16": lambda text: gzip.compress(text.encode("utf-16")),
}


@pytest.mark.parametrize("file_format", ENCODERS)
def test_text_is_read_in_any_encoding_line_ending_or_compression(
    tmp_path: Path, file_format: str
) -> None:
    path = tmp_path / "script"
    path.write_bytes(ENCODERS[file_format](TEXT))

    assert read_text(path) == TEXT
    assert list(read_lines(path)) == TEXT.splitlines(keepends=True)


@pytest.mark.parametrize("file_format", ENCODERS)
def test_standard_input_is_read_alike_and_stays_open(
    monkeypatch: pytest.MonkeyPatch, file_format: str
) -> None:
    stdin = io.TextIOWrapper(io.BufferedReader(io.BytesIO(ENCODERS[file_format](TEXT))))
    monkeypatch.setattr(sys, "stdin", stdin)

    assert read_text(STANDARD_INPUT) == TEXT
    assert not stdin.closed


def test_a_closed_standard_input_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """A shell's ``<&-`` makes ``sys.stdin`` None."""
    monkeypatch.setattr(sys, "stdin", None)

    with pytest.raises(TextFileError, match="standard input is closed"):
        read_text(STANDARD_INPUT)


@pytest.mark.parametrize(
    "content, expected_error",
    [
        (
            "a\ngrößer\n".encode("cp1252"),
            "^line 2: byte 0xF6 is not UTF-8: save the file as UTF-8$",
        ),
        ("a\nb".encode("utf-16")[:-1], "^line 2: byte 0x62 is not UTF-16"),
        (gzip.compress(TEXT.encode(), mtime=0)[:-9], "compressed, and damaged or cut off"),
        (
            gzip.compress(TEXT.encode(), mtime=0)[:-8] + b"\0" * 8,
            "compressed, and damaged or cut off",
        ),
        (bz2.compress(TEXT.encode())[:-20] + b"\0" * 20, "compressed, and damaged or cut off"),
        (lzma.compress(TEXT.encode())[:-9], "compressed, and damaged or cut off"),
        (b"\x1f\x8b no gzip", "compressed, and damaged or cut off"),
        (b"\x28\xb5\x2f\xfd...", "byte 0xB5 is not UTF-8"),
    ],
)
def test_a_file_that_is_not_text_is_refused(
    tmp_path: Path, content: bytes, expected_error: str
) -> None:
    path = tmp_path / "script"
    path.write_bytes(content)

    with pytest.raises(TextFileError, match=expected_error):
        read_text(path)


def test_reading_an_endless_file_stops_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    endless = SimpleNamespace(read=b"x".__mul__, read1=b"x".__mul__)
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=endless))

    with pytest.raises(TextFileError, match="it has more than 1,000 bytes"):
        read_text(STANDARD_INPUT, bytes_max=1000)


def test_a_small_file_does_not_unpack_to_a_huge_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(text_file, "DECOMPRESSED_BYTES_MAX", 100_000)
    path = tmp_path / "bomb"
    path.write_bytes(gzip.compress(b"x\n" * 50_001))

    with pytest.raises(TextFileError, match="more than 100,000 bytes: unpack it first"):
        read_text(path)


def test_a_missing_file_raises_file_not_found(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        read_text(tmp_path / "none")


def test_a_tilde_is_the_home_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No shell expands a tilde in a configuration file."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    (tmp_path / "home/password").touch(mode=0o600)
    (tmp_path / "home/password").write_text("sesame")
    (tmp_path / "home/cluster.toml").write_text(
        'cluster = "main"\nclient_password_file = "~/password"\ncluster_key_file = "~/key"\n'
        '[servers.A]\npeer = "127.0.0.1:1"\nclient = "127.0.0.1:2"\n[tls]\nca_file = "~/ca.crt"\n'
    )

    config = load_config("~/cluster.toml")

    assert config.client_password == "sesame"
    assert config.cluster_key_file == tmp_path / "home/key"
    assert config.tls == TlsFiles(ca_file=tmp_path / "home/ca.crt")
    assert FilePath(what="file").convert("~/run.txt", None, None) == tmp_path / "home/run.txt"


def test_a_path_that_exists_with_a_tilde_is_kept(tmp_path: Path) -> None:
    """Earlier versions stored state in a directory named ~, and it must not count as lost."""
    (tmp_path / "~/state").mkdir(parents=True)

    assert user_path("~/state", tmp_path) == tmp_path / "~/state"
    assert user_path("~no-such-user.txt", tmp_path) == tmp_path / "~no-such-user.txt"


def test_a_line_is_yielded_before_the_rest_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    source = io.BytesIO(b"a line\r\n" * 100_000)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(source))

    lines = read_lines(STANDARD_INPUT)

    assert next(lines) == "a line\n"
    assert source.tell() < 2 * text_file.BLOCK_BYTES
    assert [*lines] == ["a line\n"] * 99_999


@pytest.mark.parametrize("encoding", ["utf-32", "utf-16-le", "utf-16-be"])
def test_an_encoding_that_would_be_misread_is_refused(encoding: str) -> None:
    with pytest.raises(TextFileError, match="save the file as UTF-8"):
        text_file.decode_text("secret".encode(encoding))
