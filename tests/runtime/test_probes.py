"""Tests the nonces that match a peer's reply (IAmAt) to a server's probe (WhereAreYou)."""

from dataclasses import replace
from typing import Any

import pytest
from tests.runtime.fake_sockets import B_ADDRESS, MessengerHarness, envelope_from_a, envelope_to_a

from multipaxos.chain.links import Founding
from multipaxos.chain.messages import CURRENT_RELEASE, IAmAt, WhereAreYou
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.peers import probes
from multipaxos.runtime.peers.receiving import DropReason


def probe_reply(probe_id: str) -> IAmAt:
    """Return the reply of a peer that has state (is not ``newborn``) and link 0 (``founding``)."""
    # Link 0 names the chain, its state machine and its initial members.
    founding = Founding(chain_id="9c61", machine_kind="register", founders=())
    return IAmAt(
        asked_in=probe_id,
        birth="a200",
        newborn=False,
        may_have_voted_on=6,  # A link number.
        founders=(),
        founding=founding,
        release=1,
    )


def send_probe(server: MessengerHarness, sent_at: float = 0.0) -> WhereAreYou:
    """Send a probe from A to B, and return the probe as it was transmitted."""
    server.messenger.send(envelope_from_a(WhereAreYou(birth="4f1c", release=1, asked_at=sent_at)))
    message = decode_envelope(server.reactor.sent_datagrams[-1][0]).message
    assert isinstance(message, WhereAreYou)
    return message


def test_a_reply_to_an_earlier_process_run_is_refused() -> None:
    """An attacker may have recorded the reply before the disk was rolled back."""
    earlier_run = MessengerHarness()
    current_run = MessengerHarness()
    recorded = envelope_to_a(probe_reply(send_probe(earlier_run).birth))
    current = envelope_to_a(probe_reply(send_probe(current_run).birth))

    earlier_run.receive(recorded)
    current_run.receive(recorded)
    current_run.receive(envelope_to_a(probe_reply("4f1c")))
    current_run.receive(current)

    assert earlier_run.received == current_run.received == [envelope_to_a(probe_reply("4f1c"))]
    assert current_run.messenger.refused == {DropReason.STALE_REPLY: 2}
    assert "from before this start" in current_run.dropped[0][0]


def test_a_reply_gets_the_time_of_its_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    """The time is not transmitted, because older releases refuse new fields."""
    monkeypatch.setattr(probes, "PROBES_MAX", 2)
    server = MessengerHarness()
    sent = [send_probe(server, sent_at) for sent_at in (1.0, 2.0, 3.0)]

    for probe in reversed(sent):
        server.receive(envelope_to_a(replace(probe_reply(probe.birth), asked_at=9.0)))

    replies: list[Any] = [envelope.message for envelope in server.received]
    assert [reply.asked_at for reply in replies] == [3.0, 2.0]
    assert b"asked_at" not in server.reactor.sent_datagrams[-1][0]


@pytest.mark.parametrize("birth", ["07be", "07be.1a2b3c4d"], ids=["without", "with"])
def test_a_reply_echoes_the_nonce_of_the_probe(birth: str) -> None:
    server = MessengerHarness()

    server.receive(envelope_to_a(WhereAreYou(birth=birth, release=CURRENT_RELEASE)))
    server.messenger.send(envelope_from_a(probe_reply("07be")))

    assert server.received == [envelope_to_a(WhereAreYou(birth="07be", release=CURRENT_RELEASE))]
    assert server.reactor.sent_datagrams == [
        (encode_envelope(envelope_from_a(probe_reply(birth))), B_ADDRESS)
    ]
