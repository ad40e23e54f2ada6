"""Seals: who has no key of the cluster can neither write nor read a message between servers."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from cryptography.exceptions import UnsupportedAlgorithm
from hypothesis import given
from hypothesis import strategies as st
from tests.runtime.sockets import B_ADDRESS, Server, from_a, to_a
from tests.runtime.test_stream import MEBIBYTE, catch_up, framed, read

from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.cluster_key import NO_KEY, ClusterKey, Keys
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.arrivals import Refusal, RefusedError
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX
from multipaxos.runtime.peers.seals import SEAL_BYTES, Seals

OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)


def sealed_by_b(*keys: ClusterKey, cluster: str = "main", receiver: str = "A") -> bytes:
    """Return a message from B to A, with a seal for *receiver* in *cluster*."""
    return Seals(cluster, "B", keys).seal(encode_envelope(to_a()), receiver)[0]


def arrive(message: bytes, *keys: ClusterKey | None) -> Server:
    """Return server A with *keys*, where *message* has arrived."""
    server = Server(keys=keys)
    server.messenger.receive([(message, B_ADDRESS)])
    return server


def test_a_sealed_message_is_handed_on_and_nobody_else_can_read_it() -> None:
    """The receiver has the key; on the way nothing of the text can be seen."""
    message = sealed_by_b(NEW)

    server = arrive(message, NEW)

    assert server.received == [to_a()]
    assert server.refused == []
    assert b"main" not in message
    assert len(message) == len(encode_envelope(to_a())) + SEAL_BYTES


def test_equal_messages_have_different_ciphertexts() -> None:
    """Each seal has a nonce of its own."""
    assert sealed_by_b(NEW) != sealed_by_b(NEW)


@pytest.mark.parametrize(
    "message, refusal, sentence",
    [
        (encode_envelope(to_a()), Refusal.UNSEALED, "without a seal"),
        (b"", Refusal.UNSEALED, "without a seal"),
        (sealed_by_b(OLD), Refusal.UNKNOWN_KEY, f"sealed with key {OLD.name}, which this server"),
        (b"MPX1", Refusal.UNKNOWN_KEY, "sealed with key "),
        (sealed_by_b(NEW)[:-1], Refusal.BROKEN_SEAL, "damaged, forged, or for another"),
        (sealed_by_b(NEW)[:20], Refusal.BROKEN_SEAL, "broken seal"),
        (sealed_by_b(NEW)[:8], Refusal.BROKEN_SEAL, "broken seal"),
        (sealed_by_b(NEW) + b"}", Refusal.BROKEN_SEAL, "broken seal"),
        (sealed_by_b(NEW, receiver="C"), Refusal.BROKEN_SEAL, "for another server"),
        (sealed_by_b(NEW, cluster="test"), Refusal.BROKEN_SEAL, "for another server or cluster"),
    ],
)
def test_a_message_with_an_invalid_seal_is_refused_before_decoding(
    message: bytes, refusal: Refusal, sentence: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is only counted and logged."""
    monkeypatch.setattr("multipaxos.runtime.peers.messenger.decode_envelope", None)

    server = arrive(message, NEW)

    ((reason, address),) = server.refused
    assert server.messenger.refused == {refusal: 1}
    assert sentence in reason
    assert address == "127.0.0.1:7102"


@given(st.data())
def test_a_change_of_any_bit_breaks_the_seal(data: Any) -> None:
    """Wherever it is."""
    message = bytearray(sealed_by_b(NEW))
    place = data.draw(st.integers(0, len(message) - 1))
    message[place] ^= 1 << data.draw(st.integers(0, 7))

    with pytest.raises(RefusedError):
        Seals("main", "A", (NEW,)).open(bytes(message))


def test_a_server_without_a_key_reports_an_unknown_key() -> None:
    """It was started without the cluster's key file."""
    server = arrive(sealed_by_b(NEW), *NO_KEY)

    assert server.messenger.refused == {Refusal.UNKNOWN_KEY: 1}


def test_a_valid_seal_does_not_skip_the_sender_check() -> None:
    """The sender's address is still checked."""
    text = encode_envelope(replace(to_a(), sender="C"))

    server = arrive(Seals("main", "B", (NEW,)).seal(text, "A")[0], NEW)

    assert server.messenger.refused == {Refusal.WRONG_ADDRESS: 1}


def open_at_b(message: bytes, keys: Keys = (NEW,)) -> bytes:
    """Return the text of *message*, as B reads it."""
    return Seals("main", "B", keys).open(message)[0]


def test_the_datagram_size_limit_includes_the_seal() -> None:
    """A longer message goes over TCP."""
    server = Server(keys=(NEW,))
    spare = DATAGRAM_BYTES_MAX - SEAL_BYTES - len(encode_envelope(catch_up(0)))

    server.messenger.send(catch_up(spare))
    server.attempt.fail()
    server.reactor.advance(1)
    server.messenger.send(catch_up(spare + 1))

    ((datagram, address),) = server.reactor.written
    assert address == B_ADDRESS
    assert len(datagram) == DATAGRAM_BYTES_MAX
    assert open_at_b(datagram) == encode_envelope(catch_up(spare))
    (frame,) = read(server.attempt.succeed().drain())
    assert open_at_b(frame) == encode_envelope(catch_up(spare + 1))


def test_streams_are_sealed_message_by_message() -> None:
    """Short ones that leave together, a long one that leaves in pieces; and none goes twice."""
    server = Server(tcp_only=True, keys=(NEW,))
    sent = [from_a(instance=link) for link in (1, 2, 3)]
    for envelope in (*sent, sent[0]):
        server.messenger.send(envelope)
    short = read(server.attempt.succeed().drain())
    server.messenger.send(catch_up(MEBIBYTE))

    long = read(server.attempt.succeed().drain())

    assert [open_at_b(each) for each in short] == [encode_envelope(each) for each in sent]
    assert [open_at_b(each) for each in long] == [encode_envelope(catch_up(MEBIBYTE))]


def test_a_sealed_frame_arrives() -> None:
    """As a sealed datagram does."""
    server = Server(keys=(NEW,))
    connection = server.port.connect()
    assert connection is not None

    connection.arrive(framed(sealed_by_b(NEW)) + framed(encode_envelope(to_a())))

    assert server.received == [to_a()]
    assert server.messenger.refused == {Refusal.UNSEALED: 1}


def test_a_library_without_the_cipher_gets_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some distributions build it with an older OpenSSL."""

    def lack(_: bytes) -> None:
        raise UnsupportedAlgorithm("no such cipher")

    monkeypatch.setattr("cryptography.hazmat.primitives.ciphers.aead.AESGCMSIV", lack)

    with pytest.raises(ConfigError, match="OpenSSL older than 3"):
        Seals("main", "A", (NEW,))


# ---------------------------------------------------------------------------------- changes of keys

FIRST_KEY: tuple[Keys, ...] = (NO_KEY, (None, OLD), (OLD,))
NEXT_KEY: tuple[Keys, ...] = ((OLD,), (OLD, NEW), (NEW,))


class Sealing:
    """Servers A and B, each with keys, which seal what they send each other."""

    def __init__(self, keys: Keys) -> None:
        self.seals = {uid: Seals("main", uid, keys) for uid in "AB"}

    def send(self, sender: str) -> int:
        """Send a message to the other one; return how often it arrives."""
        (receiver,) = self.seals.keys() - {sender}
        arrived = 0
        for message in self.seals[sender].seal(b"{}", receiver):
            with suppress(RefusedError):
                text, key = self.seals[receiver].open(message)
                assert text == b"{}"
                self.seals[receiver].note(sender, key)
                arrived += 1
        return arrived

    def pass_a_second(self) -> None:
        """Let each send something."""
        for uid, seals in self.seals.items():
            seals.turn()
            self.send(uid)


@pytest.mark.parametrize("steps", [FIRST_KEY, NEXT_KEY], ids=["first key", "next key"])
@pytest.mark.parametrize("order", ["AB", "BA"])
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_rolling_key_rotation_loses_no_message(
    steps: tuple[Keys, ...], order: str, *, restarts: bool
) -> None:
    """The first server with the new file also uses the key that the others have."""
    pair = Sealing(steps[0])
    for keys in steps[1:]:
        for uid in order:
            if restarts:
                pair.seals[uid] = Seals("main", uid, keys)
                pair.send("A")
                pair.send("B")
            else:
                pair.seals[uid].take(keys)

            assert all(pair.send(sender) for sender in "ABABAB")
            pair.pass_a_second()
            pair.pass_a_second()
            assert [pair.send(sender) for sender in "ABABAB"] == [1] * 6

    sealed = pair.seals["A"].seal(b"{}", "B")
    assert [Seals("main", "B", steps[-1][-1:]).open(each)[0] for each in sealed] == [b"{}"]


def test_a_key_rotation_can_be_rolled_back() -> None:
    """Peers return to the old key within two seconds."""
    pair = Sealing((OLD, NEW))
    pair.pass_a_second()
    pair.pass_a_second()

    pair.seals["B"].take((OLD,))
    lost = pair.send("A")
    pair.pass_a_second()
    pair.pass_a_second()
    pair.pass_a_second()

    assert lost == 0
    assert all(pair.send(sender) for sender in "ABABAB")


def test_long_messages_are_not_copied_to_try_a_key() -> None:
    """They would take the network's and the processor's time twice."""
    seals = Seals("main", "A", (OLD, NEW))

    assert len(seals.seal(bytes(MEBIBYTE), "B")) == 1
    assert len(seals.seal(b"{}", "B")) == 2
    assert len(seals.seal(b"{}", "B")) == 1


def test_copies_for_both_keys_travel_over_either_transport() -> None:
    """With both keys, until the receiver has used the newer one."""
    for tcp_only in (False, True):
        server = Server(tcp_only=tcp_only, keys=(OLD, NEW))
        server.messenger.send(from_a())
        sent = (
            read(server.attempt.succeed().drain())
            if tcp_only
            else [datagram for datagram, _ in server.reactor.written]
        )
        server.messenger.receive([(sealed_by_b(NEW), B_ADDRESS)])

        assert [open_at_b(each, (OLD, NEW)) for each in sent] == [encode_envelope(from_a())] * 2
        assert len(server.messenger.seals.seal(b"{}", "B")) == 1
        assert server.received == [to_a()]
