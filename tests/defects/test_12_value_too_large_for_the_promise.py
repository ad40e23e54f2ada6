"""Defect 12 of the original: a value that fit an Accept, but not a Promise, stalled the cluster."""

from typing import Any

import pytest
from tests.defects.support import SNAPSHOT_CATCH_UP, RecordingCluster
from tests.runtime.fake_sockets import MessengerHarness, envelope_from_a
from typing_extensions import override

from composable_paxos import Accept, Accepted, Prepare, Promise, ProposalID
from multipaxos.chain.links import (
    Chosen,
    Founding,
    NewMaster,
    RequestID,
    Session,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.message_fields import CLIENT_LENGTH_MAX, INTEGER_MAX, NUMBER_MAX
from multipaxos.chain.messages import Answered, CatchUp, Envelope, Forward
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.configuration.limits import CLUSTER_LENGTH_MAX
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandConfig, ConnectionState, Propose
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.machines.charter import UID_LENGTH_MAX
from multipaxos.machines.register import Register
from multipaxos.machines.texts.sizes import VALUE_BYTES_DEFAULT
from multipaxos.runtime.codec import (
    decode_envelope,
    encode_envelope,
    value_bytes,
    wire,
)
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX, MESSAGE_BYTES_MAX

SESSIONS_MAX = Settings().sessions_max
LARGEST_VALUE_BYTES = VALUE_BYTES_DEFAULT
CHARACTERS = {"ascii": "x", "escaped": "\n", "wide": "\N{GREEK SMALL LETTER PI}"}

LARGEST_INTEGER = INTEGER_MAX
LONG_UID = "S" * UID_LENGTH_MAX
LONG_NAME = "n" * wire.NAME_LENGTH_MAX
LONG_PROPOSAL = ProposalID(NUMBER_MAX, LONG_UID)
LONG_REQUEST = RequestID("c" * CLIENT_LENGTH_MAX, LARGEST_INTEGER)
BOOTSTRAP_LINK = Founding(chain_id=LONG_NAME, machine_kind=LONG_NAME, founders=())


def value_of_size(size: int, text: str) -> str:
    """Return *text*, repeated and padded with x, so that it takes *size* bytes as JSON."""
    content_bytes = size - value_bytes("")
    count, rest = divmod(content_bytes, value_bytes(text) - value_bytes(""))
    return text * count + "x" * rest


def largest_messages(value: str) -> list[Any]:
    """Return the longest message of each kind that a value ever travels in."""
    # The fields since and forgotten_before are link numbers. Only their length matters here.
    update = Update(request_id=LONG_REQUEST, command=("SET", value), since=LARGEST_INTEGER)
    link = Updates(updates=(update,))
    initial_members = tuple((f"{n}{LONG_UID[1:]}", LONG_NAME) for n in range(wire.SERVERS_MAX))
    sessions = {
        f"{n:0{CLIENT_LENGTH_MAX}}": Session(
            sequence=LARGEST_INTEGER, link=LARGEST_INTEGER, result=None
        )
        for n in range(SESSIONS_MAX)
    }
    return [
        Forward(updates=(update,)),  # Passes a request to the leader. Answered replies to a read.
        Accept(proposal_id=LONG_PROPOSAL, value=link),
        Accepted(acceptor=LONG_UID, proposal_id=LONG_PROPOSAL, value=link),
        Promise(
            acceptor=LONG_UID,
            proposal_id=LONG_PROPOSAL,
            accepted_id=LONG_PROPOSAL,
            accepted_value=link,
        ),
        Answered(request_id=LONG_REQUEST, link=LARGEST_INTEGER, result=value),
        CatchUp(
            founding=Founding(chain_id=LONG_NAME, machine_kind=LONG_NAME, founders=initial_members),
            snapshot=Snapshot(
                value=value,
                sessions=sessions,
                forgotten_before=LARGEST_INTEGER,
                master=NewMaster(uid=LONG_UID, lease_seconds=3599.9999999999995, bid=LONG_NAME),
            ),
        ),
    ]


def largest_envelope(message: Any) -> Envelope:
    """Return *message* in the longest envelope."""
    return Envelope(
        cluster="c" * CLUSTER_LENGTH_MAX,
        chain_id=LONG_NAME,
        instance=LARGEST_INTEGER,
        sender=LONG_UID,
        receiver=LONG_UID,
        message=message,
    )


@pytest.mark.parametrize("text", CHARACTERS.values(), ids=CHARACTERS.keys())
def test_the_largest_allowed_value_fits_every_message_type(text: str) -> None:
    value = value_of_size(LARGEST_VALUE_BYTES, text)

    sizes = {
        type(message).__name__: len(encode_envelope(largest_envelope(message)))
        for message in largest_messages(value)
    }

    assert value_bytes(value) == LARGEST_VALUE_BYTES
    assert max(sizes.values()) <= MESSAGE_BYTES_MAX
    assert sizes["Accept"] < sizes["Promise"] < sizes["CatchUp"]


@pytest.mark.parametrize("text", CHARACTERS.values(), ids=CHARACTERS.keys())
def test_a_larger_value_is_refused_before_it_is_proposed(text: str) -> None:
    fits = text.encode() * (LARGEST_VALUE_BYTES // len(text.encode()))
    too_large = fits + text.encode()

    config = CommandConfig(machine=Register(), value_bytes_max=LARGEST_VALUE_BYTES)
    accepted = interpret([b"SET", b"", fits], client_state=ConnectionState(), config=config)
    refused = interpret([b"SET", b"", too_large], client_state=ConnectionState(), config=config)

    assert isinstance(accepted, Propose)
    assert isinstance(refused, bytes)
    assert refused[:1] == resp.error("")[:1]
    assert b"the value is too large" in refused


@pytest.mark.parametrize("size", [DATAGRAM_BYTES_MAX, DATAGRAM_BYTES_MAX + 1, 5 * 2**20])
def test_no_message_is_truncated(size: int) -> None:
    """The original truncated what it received at 8192 bytes."""
    server = MessengerHarness()
    empty = len(
        encode_envelope(
            envelope_from_a(CatchUp(founding=BOOTSTRAP_LINK, snapshot=Snapshot(value="")))
        )
    )
    snapshot = Snapshot(value="x" * (size - empty))
    envelope = envelope_from_a(CatchUp(founding=BOOTSTRAP_LINK, snapshot=snapshot))

    server.messenger.send(envelope)

    if size <= DATAGRAM_BYTES_MAX:
        ((sent, _),) = server.reactor.sent_datagrams
    else:
        server.reactor.advance(0)
        tcp_connection = server.last_attempt.succeed()
        sent = tcp_connection.drain()[4:]  # Skip the length prefix.
    assert len(sent) == size
    assert decode_envelope(sent) == envelope


class SerializingCluster(RecordingCluster):
    """A cluster that encodes and decodes each message that it sends."""

    @override
    def send(self, envelope: Envelope) -> None:
        super().send(decode_envelope(encode_envelope(envelope)))


def test_the_largest_value_survives_its_proposer() -> None:
    """
    In the original's worst case, the value travels in an Accept, a Promise and a CatchUp.

    All client sessions are in use, to fill the snapshot. Another test in this file checks the size
    with the default number of sessions.
    """
    sessions_max = 40
    settings = Settings(sessions_max=sessions_max)
    cluster = SerializingCluster(replica_class=compose(SNAPSHOT_CATCH_UP), settings=settings)
    cluster.start()
    for number in range(sessions_max):
        call = cluster.submit("A", ("SET", "-"), client=f"{number:040}")
        cluster.wait_for(call)
    cluster.run_for(1)
    cluster.crash("C")
    cluster.is_manual = True
    value = value_of_size(LARGEST_VALUE_BYTES, "x")
    cluster.submit("A", ("SET", value), client="c" * 40)
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    cluster.deliver("A->B", Accept)
    cluster.crash("A")
    cluster.end_manual_delivery()
    cluster.start("C")

    read = cluster.submit("C", ("GET",))
    cluster.run_for(10)
    cluster.start("A")
    cluster.run_for(1)

    assert {cluster.value_on_disk(uid) for uid in cluster.uids} == {value}
    assert isinstance(read.outcome, Chosen)
    assert read.outcome.result == value
    assert any(p.accepted_value is not None for p in cluster.sent(Promise, by="B"))
    assert len(cluster.sent(CatchUp)) > 0
