"""
The cipher behind the seals: AES-256-GCM-SIV (RFC 8452), from the library ``cryptography``.

Random nonces are safe for any number of messages. A repeated nonce, as after cloning a virtual
machine, reveals only whether two messages are equal. With plain AES-GCM it would allow forgery.

Only servers with a key import this module, because the library slows start-up noticeably.
"""

import os

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV

from multipaxos.configuration.address import ConfigError


class Cipher:
    """Encrypts and authenticates texts with one *secret*."""

    def __init__(self, secret: bytes, nonce_bytes: int) -> None:
        """Use *secret* as the key; raise ConfigError if the library lacks the cipher."""
        self._nonce_bytes = nonce_bytes
        try:
            self._cipher = AESGCMSIV(secret)
        except UnsupportedAlgorithm as error:
            raise ConfigError(
                "cluster_key_file: the installed 'cryptography' was built with an OpenSSL older "
                "than 3.2, which has no AES-GCM-SIV: install it as a wheel"
            ) from error

    def encrypt(self, text: bytes, binding: bytes) -> bytes:
        """Return a nonce followed by the encrypted *text*; *binding* is the associated data."""
        nonce = os.urandom(self._nonce_bytes)
        return nonce + self._cipher.encrypt(nonce, text, binding)

    def decrypt(self, sealed: bytes, binding: bytes) -> bytes | None:
        """Return the plaintext of *sealed*, or None if authentication fails."""
        try:
            return self._cipher.decrypt(
                sealed[: self._nonce_bytes], sealed[self._nonce_bytes :], binding
            )
        except (InvalidTag, ValueError):  # ValueError: the nonce is truncated.
            return None
