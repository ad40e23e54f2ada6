"""
Encrypts and authenticates the messages between servers, with the cluster's key.

An encrypted message is::

    MPX1 | key fingerprint, 4 bytes | nonce, 12 bytes | ciphertext | tag, 16 bytes

The cipher's associated data consists of the cluster's name and the receiver's name. The receiver
knows both before it decrypts, whereas the sender's name is inside the ciphertext. A message must
thus be encrypted separately for each receiver. That costs nothing extra, because each message is
already addressed to a single receiver.

The cipher is AES-256-GCM-SIV (RFC 8452), so random nonces are safe for any number of messages. If a
nonce repeats, for example after a virtual machine was cloned, that reveals only whether the two
messages are equal. With plain AES-GCM, a repeated nonce would allow forgery.

A recorded message can be replayed until the key is changed. The data stays safe: Paxos tolerates
delays and duplicates, requests have ids, position reports echo a nonce, and each lease renewal is
granted only once. But a replay can make a dead server look alive, which blocks a recovery. It can
apply a forwarded write that was never applied or answered. After a recovery or a restore, it can
make a server stop, or join the old chain. A replayed lease renewal that a server had missed can
delay, once, the moment when that server notices that it is cut off.

Importing the ``cryptography`` library slows start-up noticeably, so only servers that have a key
import it.
"""

import os
from typing import Any

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.cluster_key import FINGERPRINT_BYTES, NO_KEY, ClusterKey, ClusterKeys
from multipaxos.runtime.peers.receiving import DropReason, MessageDroppedError

ENCRYPTED_PREFIX = b"MPX1"
"""The prefix of an encrypted message. No JSON text starts with these bytes."""
NONCE_BYTES = 12
TAG_BYTES = 16
_HEADER_BYTES = len(ENCRYPTED_PREFIX) + FINGERPRINT_BYTES
_CIPHERTEXT_OFFSET = _HEADER_BYTES + NONCE_BYTES
ENCRYPTION_OVERHEAD_BYTES = _CIPHERTEXT_OFFSET + TAG_BYTES
KEY_PROBE_BYTES_MAX = 65_507
"""
The size, in bytes, of the largest message that is used to test whether a peer has a newer key.

The test is made during key rotation: an extra copy of the message is encrypted with each newer key.
"""


class PeerEncryption:
    """
    Encrypts this server's outgoing messages, and decrypts and verifies its incoming messages.

    *uid* is the name of this server, and *cluster* is the name of its cluster.

    During key rotation, servers get a new key at different times. So each message is encrypted with
    the newest key that its receiver has been seen to use.

    To find out whether a peer has a newer key, this server sends it extra copies of one message,
    one encrypted with each newer key. That happens about once a second (once after each call of
    :meth:`start_period`).

    - A peer that has such a key receives a duplicate, and uses that key for its replies.
    - A peer that lacks the key drops the copy.

    Neither case does harm, because Paxos tolerates both duplication and loss.
    """

    def __init__(self, cluster: str, uid: str, keys: ClusterKeys = NO_KEY) -> None:
        self._cluster = cluster
        self._local_associated_data = self._associated_data(uid)
        self._peer_keys: dict[str, ClusterKey | None] = {}
        """The newest key that each peer has used."""
        self._peer_keys_this_period: dict[str, ClusterKey | None] = {}
        """The newest key that each peer has used since the last call of :meth:`start_period`."""
        self._probed_peers: set[str] = set()
        """
        The peers that we have tested for a newer key since the last call of :meth:`start_period`.

        The test is to send an extra copy of a message, encrypted with the newer key.
        """
        self.retired_secrets: tuple[bytes, ...] = ()
        """The secrets of earlier keys, only for signing the notice that a server was removed."""
        self.set_keys(keys)

    def set_keys(self, keys: ClusterKeys) -> None:
        """Switch to *keys* (newest last; None allows plaintext), or raise ConfigError."""
        self._ciphers = _make_ciphers(keys)
        self.keys = keys
        self.overhead_bytes = 0 if keys == NO_KEY else ENCRYPTION_OVERHEAD_BYTES
        """The bytes that encryption adds to a message; 0 if there is no key."""

    def start_period(self) -> None:
        """
        Update which key is used for each peer. This is called about once a second.

        A peer may have gone back to an older key. If it has used no newer one since the previous
        call, messages to it are encrypted with the older key again. After this call, each peer may
        also be tested once more for whether it has a newer key.
        """
        self._peer_keys |= self._peer_keys_this_period
        self._peer_keys_this_period.clear()
        self._probed_peers.clear()

    def encrypt(self, plaintext: bytes, receiver: str) -> list[bytes]:
        """
        Encrypt *plaintext* for *receiver*, and return the messages to send: usually just one.

        During key rotation, the list may hold extra copies of a small message, encrypted with
        newer keys, to find out whether the receiver has those keys yet.
        """
        keys = self.keys
        if len(keys) > 1:
            index = self._key_index(self._peer_keys.get(receiver))
            newer = keys[index + 1 :]
            keys = keys[index : index + 1]
            if (
                newer
                and len(plaintext) <= KEY_PROBE_BYTES_MAX
                and receiver not in self._probed_peers
            ):
                self._probed_peers.add(receiver)
                keys += newer
        return [
            plaintext if key is None else self._encrypt_with_key(plaintext, receiver, key)
            for key in keys
        ]

    def decrypt(self, message: bytes) -> tuple[bytes, ClusterKey | None]:
        """
        Decrypt *message*; return its plaintext and its key (None if it was not encrypted).

        Raises MessageDroppedError if decryption fails, or if the message lacks required encryption.
        """
        if not message.startswith(ENCRYPTED_PREFIX):
            if self.keys[0] is None:
                return message, None
            raise MessageDroppedError(DropReason.UNENCRYPTED, "an unencrypted message")
        fingerprint = message[len(ENCRYPTED_PREFIX) : _HEADER_BYTES]
        if fingerprint not in self._ciphers:
            reason = (
                f"a message encrypted with key {fingerprint.hex()}, which this server does not have"
            )
            raise MessageDroppedError(DropReason.UNKNOWN_KEY, reason)
        from cryptography.exceptions import InvalidTag  # noqa: PLC0415 - slow import

        key, cipher = self._ciphers[fingerprint]
        nonce = message[_HEADER_BYTES:_CIPHERTEXT_OFFSET]
        ciphertext = memoryview(message)[_CIPHERTEXT_OFFSET:]
        try:
            return cipher.decrypt(nonce, ciphertext, self._local_associated_data), key
        except (InvalidTag, ValueError):  # ValueError: the nonce is truncated.
            reason = "an undecryptable message: damaged, forged, or for another server or cluster"
            raise MessageDroppedError(DropReason.DECRYPTION_FAILED, reason) from None

    def record_peer_key(self, sender: str, key: ClusterKey | None) -> None:
        """Record that *sender* has used *key*."""
        if len(self.keys) > 1:
            index = self._key_index(key)
            for peer_keys in (self._peer_keys, self._peer_keys_this_period):
                if sender not in peer_keys or self._key_index(peer_keys[sender]) < index:
                    peer_keys[sender] = key

    def _key_index(self, key: ClusterKey | None) -> int:
        return self.keys.index(key) if key in self.keys else 0

    def _encrypt_with_key(self, plaintext: bytes, receiver: str, key: ClusterKey) -> bytes:
        fingerprint = bytes.fromhex(key.fingerprint)
        nonce = os.urandom(NONCE_BYTES)
        _, cipher = self._ciphers[fingerprint]
        ciphertext: bytes = cipher.encrypt(nonce, plaintext, self._associated_data(receiver))
        return b"".join((ENCRYPTED_PREFIX, fingerprint, nonce, ciphertext))

    def _associated_data(self, receiver: str) -> bytes:
        return f"{self._cluster}/{receiver}".encode()


def _make_ciphers(keys: ClusterKeys) -> dict[bytes, tuple[ClusterKey, Any]]:
    """Map the fingerprint of each key, as bytes, to that key and its cipher."""
    if keys == NO_KEY:
        return {}
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415 - slow import
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV  # noqa: PLC0415

    try:
        return {bytes.fromhex(key.fingerprint): (key, AESGCMSIV(key.secret)) for key in keys if key}
    except UnsupportedAlgorithm as error:
        raise ConfigError(
            "cluster_key_file: the installed 'cryptography' was built with an OpenSSL older "
            "than 3.2, which has no AES-GCM-SIV: install it as a wheel"
        ) from error
