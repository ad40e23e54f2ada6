"""Authenticated encryption of the messages between servers, and rotation of the shared keys."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from cryptography.exceptions import UnsupportedAlgorithm
from hypothesis import given
from hypothesis import strategies as st
from tests.runtime.fake_sockets import B_ADDRESS, MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_peer_tcp import MEBIBYTE, framed, read_frames, snapshot_message

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.cluster_key import NO_KEY, ClusterKey, ClusterKeys
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.encryption import ENCRYPTION_OVERHEAD_BYTES, PeerEncryption
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX
from multipaxos.runtime.peers.receiving import DropReason, MessageDroppedError

OLD_KEY = ClusterKey(b"o" * 32)
NEW_KEY = ClusterKey(b"n" * 32)


def encrypted_by_b(*keys: ClusterKey, cluster: str = "main", receiver: str = "A") -> bytes:
    return PeerEncryption(cluster, "B", keys).encrypt(encode_envelope(envelope_to_a()), receiver)[0]


def deliver_to_a(message: bytes, *keys: ClusterKey | None) -> MessengerHarness:
    server = MessengerHarness(keys=keys)
    server.messenger.receive([(message, B_ADDRESS)])
    return server


def test_an_encrypted_message_is_delivered_and_nobody_else_can_read_it() -> None:
    message = encrypted_by_b(NEW_KEY)

    server = deliver_to_a(message, NEW_KEY)

    assert server.received == [envelope_to_a()]
    assert server.dropped == []
    assert b"main" not in message
    assert len(message) == len(encode_envelope(envelope_to_a())) + ENCRYPTION_OVERHEAD_BYTES


def test_equal_messages_have_different_ciphertexts() -> None:
    assert encrypted_by_b(NEW_KEY) != encrypted_by_b(NEW_KEY)


@pytest.mark.parametrize(
    "message, drop_reason, expected_error",
    [
        (encode_envelope(envelope_to_a()), DropReason.UNENCRYPTED, "unencrypted"),
        (b"", DropReason.UNENCRYPTED, "unencrypted"),
        (
            encrypted_by_b(OLD_KEY),
            DropReason.UNKNOWN_KEY,
            f"encrypted with key {OLD_KEY.fingerprint}, which this server",
        ),
        # "MPX1" is the magic prefix of an encrypted message.
        (b"MPX1", DropReason.UNKNOWN_KEY, "encrypted with key "),
        (
            encrypted_by_b(NEW_KEY)[:-1],
            DropReason.DECRYPTION_FAILED,
            "damaged, forged, or for another",
        ),
        (encrypted_by_b(NEW_KEY)[:20], DropReason.DECRYPTION_FAILED, "undecryptable"),
        (encrypted_by_b(NEW_KEY)[:8], DropReason.DECRYPTION_FAILED, "undecryptable"),
        (encrypted_by_b(NEW_KEY) + b"}", DropReason.DECRYPTION_FAILED, "undecryptable"),
        (encrypted_by_b(NEW_KEY, receiver="C"), DropReason.DECRYPTION_FAILED, "for another server"),
        (
            encrypted_by_b(NEW_KEY, cluster="test"),
            DropReason.DECRYPTION_FAILED,
            "for another server or cluster",
        ),
    ],
    ids=lambda value: "message" if isinstance(value, bytes) else None,  # Nonces are random.
)
def test_a_message_that_fails_decryption_is_refused_before_decoding(
    message: bytes, drop_reason: DropReason, expected_error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.runtime.peers.messenger.decode_envelope", None)

    server = deliver_to_a(message, NEW_KEY)

    ((reason, address),) = server.dropped
    assert server.messenger.refused == {drop_reason: 1}
    assert expected_error in reason
    assert address == "127.0.0.1:7102"


@given(st.data())
def test_a_change_of_any_bit_fails_authentication(data: Any) -> None:
    message = bytearray(encrypted_by_b(NEW_KEY))
    offset = data.draw(st.integers(0, len(message) - 1))
    message[offset] ^= 1 << data.draw(st.integers(0, 7))

    with pytest.raises(MessageDroppedError):
        PeerEncryption("main", "A", (NEW_KEY,)).decrypt(bytes(message))


def test_a_server_without_a_key_reports_an_unknown_key() -> None:
    server = deliver_to_a(encrypted_by_b(NEW_KEY), *NO_KEY)

    assert server.messenger.refused == {DropReason.UNKNOWN_KEY: 1}


def test_successful_decryption_does_not_skip_the_sender_check() -> None:
    plaintext = encode_envelope(replace(envelope_to_a(), sender="C"))

    message = PeerEncryption("main", "B", (NEW_KEY,)).encrypt(plaintext, "A")[0]

    server = deliver_to_a(message, NEW_KEY)

    assert server.messenger.refused == {DropReason.WRONG_ADDRESS: 1}


def decrypt_at_b(message: bytes, keys: ClusterKeys = (NEW_KEY,)) -> bytes:
    return PeerEncryption("main", "B", keys).decrypt(message)[0]


def test_the_datagram_size_limit_includes_the_encryption_overhead() -> None:
    server = MessengerHarness(keys=(NEW_KEY,))
    payload_bytes = (
        DATAGRAM_BYTES_MAX - ENCRYPTION_OVERHEAD_BYTES - len(encode_envelope(snapshot_message(0)))
    )

    server.messenger.send(snapshot_message(payload_bytes))
    server.last_attempt.fail()
    server.reactor.advance(1)
    server.messenger.send(snapshot_message(payload_bytes + 1))

    ((datagram, address),) = server.reactor.sent_datagrams
    assert address == B_ADDRESS
    assert len(datagram) == DATAGRAM_BYTES_MAX
    assert decrypt_at_b(datagram) == encode_envelope(snapshot_message(payload_bytes))
    (frame,) = read_frames(server.last_attempt.succeed().drain())
    assert decrypt_at_b(frame) == encode_envelope(snapshot_message(payload_bytes + 1))


def test_streams_are_encrypted_message_by_message() -> None:
    server = MessengerHarness(tcp_only=True, keys=(NEW_KEY,))
    sent = [envelope_from_a(instance=link) for link in (1, 2, 3)]
    for envelope in (*sent, sent[0]):
        server.messenger.send(envelope)
    short = read_frames(server.last_attempt.succeed().drain())
    server.messenger.send(snapshot_message(MEBIBYTE))

    long = read_frames(server.last_attempt.succeed().drain())

    assert [decrypt_at_b(message) for message in short] == [
        encode_envelope(message) for message in sent
    ]
    assert [decrypt_at_b(message) for message in long] == [
        encode_envelope(snapshot_message(MEBIBYTE))
    ]


def test_an_encrypted_frame_arrives() -> None:
    server = MessengerHarness(keys=(NEW_KEY,))
    connection = server.port.connect()
    assert connection is not None

    connection.receive(framed(encrypted_by_b(NEW_KEY)) + framed(encode_envelope(envelope_to_a())))

    assert server.received == [envelope_to_a()]
    assert server.messenger.refused == {DropReason.UNENCRYPTED: 1}


def test_a_library_without_the_cipher_gets_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some distributions build ``cryptography`` with an older OpenSSL."""

    def raise_unsupported(_: bytes) -> None:
        raise UnsupportedAlgorithm("no such cipher")

    monkeypatch.setattr("cryptography.hazmat.primitives.ciphers.aead.AESGCMSIV", raise_unsupported)

    with pytest.raises(ConfigError, match="OpenSSL older than 3"):
        PeerEncryption("main", "A", (NEW_KEY,))


# ---------------------------------------------------------------------------------- changes of keys

ENABLING_STEPS: tuple[ClusterKeys, ...] = (NO_KEY, (None, OLD_KEY), (OLD_KEY,))
ROTATION_STEPS: tuple[ClusterKeys, ...] = ((OLD_KEY,), (OLD_KEY, NEW_KEY), (NEW_KEY,))


class EncryptingPair:
    """Servers A and B, which encrypt their messages to each other."""

    def __init__(self, keys: ClusterKeys) -> None:
        self.encryptions = {uid: PeerEncryption("main", uid, keys) for uid in "AB"}

    def send(self, sender: str) -> int:
        """Send a message to the other server, and return how many copies it can decrypt."""
        (receiver,) = self.encryptions.keys() - {sender}
        arrived = 0
        for message in self.encryptions[sender].encrypt(b"{}", receiver):
            with suppress(MessageDroppedError):
                plaintext, key = self.encryptions[receiver].decrypt(message)
                assert plaintext == b"{}"
                self.encryptions[receiver].record_peer_key(sender, key)
                arrived += 1
        return arrived

    def pass_a_second(self) -> None:
        for uid, encryption in self.encryptions.items():
            encryption.start_period()
            self.send(uid)


@pytest.mark.parametrize("steps", [ENABLING_STEPS, ROTATION_STEPS], ids=["first key", "next key"])
@pytest.mark.parametrize("order", ["AB", "BA"])
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_rolling_key_rotation_loses_no_message(
    steps: tuple[ClusterKeys, ...], order: str, *, restarts: bool
) -> None:
    """The first server with the new file also uses the key that the others have."""
    pair = EncryptingPair(steps[0])
    for keys in steps[1:]:
        for uid in order:
            if restarts:
                pair.encryptions[uid] = PeerEncryption("main", uid, keys)
                pair.send("A")
                pair.send("B")
            else:
                pair.encryptions[uid].set_keys(keys)

            assert all(pair.send(sender) for sender in "ABABAB")
            pair.pass_a_second()
            pair.pass_a_second()
            assert [pair.send(sender) for sender in "ABABAB"] == [1] * 6

    encrypted = pair.encryptions["A"].encrypt(b"{}", "B")
    newest_key = steps[-1][-1]
    assert [decrypt_at_b(message, (newest_key,)) for message in encrypted] == [b"{}"]


def test_a_key_rotation_can_be_rolled_back() -> None:
    pair = EncryptingPair((OLD_KEY, NEW_KEY))
    pair.pass_a_second()
    pair.pass_a_second()

    pair.encryptions["B"].set_keys((OLD_KEY,))
    lost = pair.send("A")
    pair.pass_a_second()
    pair.pass_a_second()
    pair.pass_a_second()

    assert lost == 0
    assert all(pair.send(sender) for sender in "ABABAB")


def test_large_messages_are_not_copied_to_try_a_key() -> None:
    """A second copy would double the network and CPU cost."""
    encryption = PeerEncryption("main", "A", (OLD_KEY, NEW_KEY))

    assert len(encryption.encrypt(bytes(MEBIBYTE), "B")) == 1
    assert len(encryption.encrypt(b"{}", "B")) == 2
    assert len(encryption.encrypt(b"{}", "B")) == 1


def test_copies_for_both_keys_travel_over_either_transport() -> None:
    for tcp_only in (False, True):
        server = MessengerHarness(tcp_only=tcp_only, keys=(OLD_KEY, NEW_KEY))
        server.messenger.send(envelope_from_a())
        if tcp_only:
            sent = read_frames(server.last_attempt.succeed().drain())
        else:
            sent = [datagram for datagram, _ in server.reactor.sent_datagrams]
        server.messenger.receive([(encrypted_by_b(NEW_KEY), B_ADDRESS)])

        plaintexts = [decrypt_at_b(message, (OLD_KEY, NEW_KEY)) for message in sent]
        assert plaintexts == [encode_envelope(envelope_from_a())] * 2
        assert len(server.messenger.encryption.encrypt(b"{}", "B")) == 1
        assert server.received == [envelope_to_a()]
