"""Slow hashes of passwords: scrypt (RFC 7914), written in the PHC string format."""

import hashlib
import re
import secrets
from base64 import b64decode, b64encode
from hmac import compare_digest

COST = 15
"""The binary logarithm of scrypt's N. A hash takes 32 MiB and about a tenth of a second."""
COST_MAX = 17
"""A higher cost would take too much of a server's memory."""
SALT_BYTES = 16
HASH_BYTES = 32
PASSWORD_BYTES = 24

_HASH = re.compile(r"\$scrypt\$ln=([1-9][0-9]?),r=8,p=1\$([A-Za-z0-9+/]{22})\$([A-Za-z0-9+/]{43})")


def make_password() -> str:
    """Return a random password that needs no quoting in a URL or a shell."""
    return secrets.token_hex(PASSWORD_BYTES)


def hash_password(password: str, *, cost: int = COST) -> str:
    """Return a hash of *password* with a new salt."""
    salt = secrets.token_bytes(SALT_BYTES)
    parts = salt, _scrypt(password.encode(), salt, cost)
    encoded = "$".join(b64encode(part).decode().rstrip("=") for part in parts)
    return f"$scrypt$ln={cost},r=8,p=1${encoded}"


def is_hash(text: str) -> bool:
    """Return whether *text* is a hash that :func:`verify_password` can check."""
    match = _HASH.fullmatch(text)
    return match is not None and int(match[1]) <= COST_MAX


def verify_password(password: bytes, hashed: str) -> bool:
    """Return whether *hashed* is a hash of *password*. Hashing releases the GIL."""
    match = _HASH.fullmatch(hashed)
    assert match is not None, "hashes are checked when their file is read"
    cost, encoded_salt, encoded_hash = match.groups()
    # The PHC format omits the base64 padding.
    salt = b64decode(encoded_salt + "==")
    expected = b64decode(encoded_hash + "==")
    return compare_digest(_scrypt(password, salt, int(cost)), expected)


def _scrypt(password: bytes, salt: bytes, cost: int) -> bytes:
    memory_max = 2048 * 2**COST_MAX  # Twice the 128 * r * N bytes that scrypt needs.
    return hashlib.scrypt(
        password, salt=salt, n=2**cost, r=8, p=1, maxmem=memory_max, dklen=HASH_BYTES
    )
