"""
The cluster key file, which holds the keys that servers seal their messages with.

Each line holds one key as 64 hexadecimal digits, the newest last. ``#`` starts a comment. A first
line ``unsealed`` also allows messages without a seal, so that a running cluster can adopt its first
key. A line ``# retired`` has what is left of an earlier key: enough to sign a bulletin for the
servers that still use it, but not to open a message. Earlier releases take that for a comment.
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
from multipaxos.configuration.private_file import read_private
from multipaxos.text_file import decoded

KEY_BYTES = 32
NAME_BYTES = 4
KEY_FILE_BYTES_MAX = 65_536
UNSEALED = "unsealed"
_ADVICE = "Each server needs a copy. 'multipaxos keygen --help' says how to change the key."
RETIRED_MAX = 8
"""How many earlier keys a file remembers."""


@dataclass(frozen=True)
class ClusterKey:
    """A *secret* that every server of the cluster has, and nobody else."""

    secret: bytes = field(repr=False)

    @cached_property
    def name(self) -> str:
        """The key's fingerprint, used in logs and on the wire. It does not reveal the key."""
        return sha256(b"cluster key " + self.secret).hexdigest()[: 2 * NAME_BYTES]

    @property
    def for_bulletins(self) -> bytes:
        """The secret that signs bulletins. It does not reveal the key."""
        return sha256(b"bulletin key " + self.secret).digest()


Keys: TypeAlias = tuple[ClusterKey | None, ...]
"""The valid keys, newest last; None allows messages without a seal."""
NO_KEY: Keys = (None,)


def names_of(keys: Keys) -> list[str]:
    """Return the names of *keys*, with UNSEALED for None."""
    return [UNSEALED if each is None else each.name for each in keys]


def make_key() -> ClusterKey:
    """Return a new key."""
    return ClusterKey(secrets.token_bytes(KEY_BYTES))


def read_keys(path: Path, key: str = "cluster_key_file") -> Keys:
    """
    Return the keys in the file *path*, or raise a ConfigError that names the setting *key*.

    Error messages never include the file's contents.
    """
    text = _text_in(path, key)
    keys: dict[ClusterKey | None, None] = {}
    for number, line in enumerate(text.splitlines(), 1):
        word = line.partition("#")[0].strip()
        if re.fullmatch(f"[0-9A-Fa-f]{{{2 * KEY_BYTES}}}", word):
            keys[ClusterKey(bytes.fromhex(word))] = None
        elif word == UNSEALED and not keys:
            keys[None] = None
        elif word:
            raise ConfigError(
                f"{key}: line {number} of {path} is not a key: copy the whole file as 'multipaxos "
                "keygen' wrote it"
            )
    if not keys.keys() - {None}:
        raise ConfigError(f"{key}: {path} holds no key: make one with 'multipaxos keygen'")
    return tuple(keys)


def read_retired(path: Path, key: str = "cluster_key_file") -> tuple[bytes, ...]:
    """Return the bulletins' secrets of the earlier keys in the file *path*, the newest last."""
    found = re.findall(rf"(?m)^# retired ([0-9a-f]{{{2 * KEY_BYTES}}})\b", _text_in(path, key))
    return tuple(map(bytes.fromhex, found[-RETIRED_MAX:]))


def _text_in(path: Path, key: str) -> str:
    content = read_private(path, key, bytes_max=KEY_FILE_BYTES_MAX)
    try:
        return decoded(content).read()
    except UnicodeDecodeError as error:
        raise ConfigError(f"{key}: {path} is damaged or cut off") from error


def written(
    keys: Sequence[ClusterKey | None], retired: Sequence[bytes] = (), *, advice: str = _ADVICE
) -> str:
    """Return the text of a file with *keys*, and the bulletins' secrets of the *retired* ones."""
    lines = [
        "# Whoever has a key of this file can speak as any server of the cluster.",
        f"# {advice}",
    ]
    lines += [f"# retired {secret.hex()}" for secret in retired[-RETIRED_MAX:]]
    for each in keys:
        if each is None:
            lines.append(f"{UNSEALED}  # for now, messages without a seal count, too")
        else:
            lines.append(f"{each.secret.hex()}  # key {each.name}")
    return "\n".join(lines) + "\n"
