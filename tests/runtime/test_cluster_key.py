"""Parsing the file of shared keys that encrypt the messages between servers."""

import codecs
from pathlib import Path

import pytest

from multipaxos.configuration.cluster_key import ClusterKey, format_key_file, make_key, read_keys
from multipaxos.configuration.config import ConfigError

OLD_KEY = ClusterKey(b"o" * 32)
NEW_KEY = ClusterKey(b"n" * 32)


def write_key_file(directory: Path, content: bytes, mode: int = 0o600) -> Path:
    path = directory / "cluster.key"
    path.write_bytes(content)
    path.chmod(mode)
    return path


@pytest.mark.parametrize(
    "keys", [(NEW_KEY,), (OLD_KEY, NEW_KEY), (None, NEW_KEY), (None, OLD_KEY, NEW_KEY)]
)
def test_keys_survive_the_round_trip(tmp_path: Path, keys: tuple[ClusterKey | None, ...]) -> None:
    assert read_keys(write_key_file(tmp_path, format_key_file(keys).encode())) == keys


@pytest.mark.parametrize(
    "content",
    [
        format_key_file([NEW_KEY]).replace("\n", "\r\n").encode(),
        format_key_file([NEW_KEY]).rstrip().encode(),
        codecs.BOM_UTF8 + format_key_file([NEW_KEY]).encode(),
        format_key_file([NEW_KEY]).encode("utf-16"),
        f"\n  {NEW_KEY.secret.hex().upper()}  \n\n# of the café\n".encode(),
        format_key_file([NEW_KEY, NEW_KEY]).encode(),
    ],
    ids=["windows", "no newline", "mark", "utf-16", "typed", "twice"],
)
@pytest.mark.parametrize("mode", [0o400, 0o640])
def test_a_key_file_is_read_in_any_common_text_format(
    tmp_path: Path, content: bytes, mode: int
) -> None:
    assert read_keys(write_key_file(tmp_path, content, mode)) == (NEW_KEY,)


@pytest.mark.parametrize(
    "content, expected_error",
    [
        (b"", "holds no key: make one with 'multipaxos keygen'"),
        (b"unsealed\n", "holds no key"),
        (
            format_key_file([OLD_KEY, NEW_KEY])[:-40].encode(),
            "line 4 of .* is not a key: copy the whole file",
        ),
        (f"{NEW_KEY.secret.hex()}\nunsealed\n".encode(), "line 2 of .* is not a key"),
        (f"{NEW_KEY.secret.hex()} {OLD_KEY.secret.hex()}".encode(), "line 1 of .* is not a key"),
        (bytes(range(128, 256)), "is not UTF-8"),
        (b"\xff\xfe\x00", "is not UTF-8, or is cut off"),
    ],
)
def test_an_invalid_key_file_gets_a_clear_error(
    tmp_path: Path, content: bytes, expected_error: str
) -> None:
    path = write_key_file(tmp_path, content)

    with pytest.raises(ConfigError, match=expected_error) as caught:
        read_keys(path)

    assert str(caught.value).startswith("cluster_key_file: ")
    assert NEW_KEY.secret.hex() not in str(caught.value)


def test_a_key_that_everybody_can_read_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"every user of this machine can access .*chmod o= "):
        read_keys(write_key_file(tmp_path, format_key_file([NEW_KEY]).encode(), 0o644))
    with pytest.raises(ConfigError, match=r"cluster_key_file: cannot read .*: No such file"):
        read_keys(tmp_path / "none.key")


def test_keys_are_secret_and_differ() -> None:
    first = make_key()
    second = make_key()

    assert first != second
    assert first.fingerprint != second.fingerprint
    assert len(first.secret) == 32
    assert "secret" not in repr(first)
    assert first.secret.hex()[:8] != first.fingerprint
