"""
The cluster key file, which holds the keys with which servers encrypt ("seal") their messages.

Each line holds one key as 64 hexadecimal digits, the newest last. ``#`` starts a comment. A first
line ``unsealed`` also allows unencrypted messages, so that a running cluster can adopt its first
key. A line ``# retired`` holds a secret derived from an earlier key. That secret cannot decrypt a
message. It only signs a removal notice, which tells a server that still uses the key that it is no
longer a member. Earlier releases read the line as a comment.
"""

import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from typing import TypeAlias

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.private_file import read_secret_file
from multipaxos.text_file import TextFileError, decode_text

KEY_BYTES = 32
FINGERPRINT_BYTES = 4
KEY_FILE_BYTES_MAX = 65_536
UNENCRYPTED = "unsealed"
_ADVICE = "Each server needs a copy. 'multipaxos keygen --help' says how to change the key."
RETIRED_MAX = 8
"""How many earlier keys a file remembers."""


@dataclass(frozen=True)
class ClusterKey:
    """A *secret* that every server of the cluster has, and nobody else."""

    secret: bytes = field(repr=False)

    @cached_property
    def fingerprint(self) -> str:
        """The key's fingerprint, used in logs and on the wire. It does not reveal the key."""
        return sha256(b"cluster key " + self.secret).hexdigest()[: 2 * FINGERPRINT_BYTES]

    @property
    def removal_notice_secret(self) -> bytes:
        """The secret that signs removal notices. It does not reveal the key."""
        return sha256(b"bulletin key " + self.secret).digest()


ClusterKeys: TypeAlias = tuple[ClusterKey | None, ...]
"""The valid keys, newest last; None allows unencrypted messages."""
NO_KEY: ClusterKeys = (None,)


def fingerprints_of(keys: ClusterKeys) -> list[str]:
    """Return the fingerprints of *keys*, with UNENCRYPTED for None."""
    fingerprints = []
    for cluster_key in keys:
        if cluster_key is None:
            fingerprints.append(UNENCRYPTED)
        else:
            fingerprints.append(cluster_key.fingerprint)
    return fingerprints


def make_key() -> ClusterKey:
    """Return a new key."""
    return ClusterKey(secrets.token_bytes(KEY_BYTES))


def read_keys(path: Path, setting: str = "cluster_key_file") -> ClusterKeys:
    """
    Return the keys in the file *path*, or raise a ConfigError that names *setting*.

    Error messages never include the file's contents.
    """
    text = _read_key_file(path, setting)
    keys: dict[ClusterKey | None, None] = {}
    for number, line in enumerate(text.splitlines(), 1):
        token = line.partition("#")[0].strip()
        if re.fullmatch(f"[0-9A-Fa-f]{{{2 * KEY_BYTES}}}", token):
            keys[ClusterKey(bytes.fromhex(token))] = None
        elif token == UNENCRYPTED and not keys:
            keys[None] = None
        elif token:
            raise ConfigError(
                f"{setting}: line {number} of {path} is not a key: copy the whole file as "
                "'multipaxos keygen' wrote it"
            )
    if not keys.keys() - {None}:
        raise ConfigError(f"{setting}: {path} holds no key: make one with 'multipaxos keygen'")
    return tuple(keys)


def read_retired(path: Path, setting: str = "cluster_key_file") -> tuple[bytes, ...]:
    """Return the removal notice secrets of the retired keys in the file *path*, newest last."""
    text = _read_key_file(path, setting)
    hex_secrets = re.findall(rf"(?m)^# retired ([0-9a-f]{{{2 * KEY_BYTES}}})\b", text)
    return tuple(map(bytes.fromhex, hex_secrets[-RETIRED_MAX:]))


def _read_key_file(path: Path, setting: str) -> str:
    content = read_secret_file(path, setting, bytes_max=KEY_FILE_BYTES_MAX)
    try:
        return decode_text(content)
    except TextFileError:
        raise ConfigError(f"{setting}: {path} is not UTF-8, or is cut off") from None


def format_key_file(
    keys: Sequence[ClusterKey | None], retired: Sequence[bytes] = (), *, advice: str = _ADVICE
) -> str:
    """Return the content of a file with *keys*, and the *retired* removal notice secrets."""
    lines = [
        "# Whoever has a key of this file can speak as any server of the cluster.",
        f"# {advice}",
    ]
    lines += [f"# retired {secret.hex()}" for secret in retired[-RETIRED_MAX:]]
    for cluster_key in keys:
        if cluster_key is None:
            lines.append(f"{UNENCRYPTED}  # for now, messages without a seal count, too")
        else:
            lines.append(f"{cluster_key.secret.hex()}  # key {cluster_key.fingerprint}")
    return "\n".join(lines) + "\n"
