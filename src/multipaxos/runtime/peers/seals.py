"""
Encrypts and authenticates (*seals*) the messages between servers, with the cluster's key.

A sealed message is::

    MPX1 | name of the key, 4 bytes | nonce, 12 bytes | text, encrypted | tag, 16 bytes

The cipher's associated data consists of the cluster's name and the receiver's name. The receiver
knows both before it decrypts, whereas the sender's name is inside the encrypted text. A message
must thus be sealed separately for each receiver. That costs nothing extra, because each text is
already addressed to a single receiver.

The cipher is AES-256-GCM-SIV (RFC 8452), so random nonces are safe for any number of messages. If a
nonce repeats, for example after a virtual machine was cloned, that reveals only whether the two
messages are equal. With plain AES-GCM, a repeated nonce would allow forgery.

Importing the ``cryptography`` library slows start-up noticeably, so only servers that have a key
import it.
"""

import os
from typing import Any

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.cluster_key import NAME_BYTES, NO_KEY, ClusterKey, Keys
from multipaxos.runtime.peers.arrivals import Refusal, RefusedError

MARK = b"MPX1"
"""The prefix of a sealed message. No JSON text starts with these bytes."""
NONCE_BYTES = 12
TAG_BYTES = 16
_HEAD_BYTES = len(MARK) + NAME_BYTES
_TEXT_AT = _HEAD_BYTES + NONCE_BYTES
SEAL_BYTES = _TEXT_AT + TAG_BYTES
"""The size overhead of a seal."""
TRIED_BYTES_MAX = 65_507
"""
The size, in bytes, of the largest message that is used to test whether a peer has a newer key.

The test is made during key rotation: an extra copy of the message is sealed with each newer key.
"""


class Seals:
    """
    Seals this server's outgoing messages, and decrypts and verifies its incoming ones.

    *uid* is the name of this server, and *cluster* is the name of its cluster.

    During key rotation, servers get a new key at different times. So each message is sealed with
    the newest key that its receiver has been seen to use.

    To find out whether a peer has a newer key, this server sends it extra copies of one message,
    one sealed with each newer key. That happens about once a second (once after each call of
    :meth:`turn`).

    - A peer that has such a key receives a duplicate, and uses that key for its replies.
    - A peer that lacks the key drops the copy.

    Neither case does harm, because Paxos tolerates both duplication and loss.
    """

    def __init__(self, cluster: str, uid: str, keys: Keys = NO_KEY) -> None:
        """Begin with *keys*."""
        self._cluster = cluster
        self._own_binding = self._binding(uid)
        self._used: dict[str, ClusterKey | None] = {}
        """The newest key that each peer has used."""
        self._used_now: dict[str, ClusterKey | None] = {}
        """The newest key that each peer has used since the last call of :meth:`turn`."""
        self._tried: set[str] = set()
        """
        The peers that we have tested for a newer key since the last call of :meth:`turn`.

        The test is to send an extra copy of a message, sealed with the newer key.
        """
        self.retired: tuple[bytes, ...] = ()
        """
        The secrets of earlier keys. They are used only to sign notices to removed servers: see
        ``bulletins``.
        """
        self.take(keys)

    def take(self, keys: Keys) -> None:
        """Switch to *keys*; raise ConfigError if they cannot be used."""
        self._ciphers = _ciphers_of(keys)
        self.keys = keys
        self.extra_bytes = 0 if keys == NO_KEY else SEAL_BYTES
        """How much longer a seal makes a message; 0 if there is no key."""

    def turn(self) -> None:
        """
        Update which key is used for each peer. This is called about once a second.

        A peer may have gone back to an older key. If it has used no newer one since the previous
        call, messages to it are sealed with the older key again. After this call, each peer may
        also be tested once more for whether it has a newer key.
        """
        self._used |= self._used_now
        self._used_now.clear()
        self._tried.clear()

    def seal(self, text: bytes, receiver: str) -> list[bytes]:
        """
        Seal *text* for *receiver*, and return the sealed messages to send: usually just one.

        During key rotation, the list may hold extra copies of a short text. They are sealed with
        newer keys, to find out whether the receiver has those keys yet.
        """
        keys = self.keys
        if len(keys) > 1:
            place = self._place(self._used.get(receiver))
            newer = keys[place + 1 :]
            keys = keys[place : place + 1]
            if newer and len(text) <= TRIED_BYTES_MAX and receiver not in self._tried:
                self._tried.add(receiver)
                keys += newer
        return [text if key is None else self._sealed(text, receiver, key) for key in keys]

    def open(self, message: bytes) -> tuple[bytes, ClusterKey | None]:
        """
        Decrypt *message*; return its text and the key that sealed it (None if it was not sealed).

        Raises RefusedError if the seal is invalid, or if a seal is required and there is none.
        """
        if not message.startswith(MARK):
            if self.keys[0] is None:
                return message, None
            raise RefusedError(Refusal.UNSEALED, "a message without a seal")
        name = message[len(MARK) : _HEAD_BYTES]
        if name not in self._ciphers:
            reason = f"a message sealed with key {name.hex()}, which this server does not have"
            raise RefusedError(Refusal.UNKNOWN_KEY, reason)
        from cryptography.exceptions import InvalidTag  # noqa: PLC0415 - slow import

        key, cipher = self._ciphers[name]
        nonce, sealed = message[_HEAD_BYTES:_TEXT_AT], memoryview(message)[_TEXT_AT:]
        try:
            return cipher.decrypt(nonce, sealed, self._own_binding), key
        except (InvalidTag, ValueError):  # ValueError: the nonce is truncated.
            reason = (
                "a message with a broken seal: damaged, forged, or for another server or cluster"
            )
            raise RefusedError(Refusal.BROKEN_SEAL, reason) from None

    def note(self, sender: str, key: ClusterKey | None) -> None:
        """Note that *sender* has used *key*."""
        if len(self.keys) > 1:
            for used in (self._used, self._used_now):
                if sender not in used or self._place(used[sender]) < self._place(key):
                    used[sender] = key

    def _place(self, key: ClusterKey | None) -> int:
        return self.keys.index(key) if key in self.keys else 0

    def _sealed(self, text: bytes, receiver: str, key: ClusterKey) -> bytes:
        name, nonce = bytes.fromhex(key.name), os.urandom(NONCE_BYTES)
        sealed: bytes = self._ciphers[name][1].encrypt(nonce, text, self._binding(receiver))
        return b"".join((MARK, name, nonce, sealed))

    def _binding(self, receiver: str) -> bytes:
        return f"{self._cluster}/{receiver}".encode()


def _ciphers_of(keys: Keys) -> dict[bytes, tuple[ClusterKey, Any]]:
    """Map the name of each key, as bytes, to that key and its cipher."""
    if keys == NO_KEY:
        return {}
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - slow import
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV  # noqa: PLC0415

    try:
        return {bytes.fromhex(key.name): (key, AESGCMSIV(key.secret)) for key in keys if key}
    except UnsupportedAlgorithm as error:
        raise ConfigError(
            "cluster_key_file: the installed 'cryptography' was built with an OpenSSL older "
            "than 3.2, which has no AES-GCM-SIV: install it as a wheel"
        ) from error
