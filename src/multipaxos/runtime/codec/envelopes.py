"""Converts envelopes and messages between JSON and the protocol's dataclasses."""

from typing import Any, TypeAlias, assert_never

import msgspec
from msgspec import Raw

import composable_paxos as paxos
from composable_paxos import ProposalID
from multipaxos.chain import links, messages
from multipaxos.chain.messages import Envelope
from multipaxos.machines.values import result_to_plain
from multipaxos.runtime.codec import wire
from multipaxos.runtime.codec.parts import (
    acceptance_from_wire,
    acceptance_to_wire,
    decode,
    decode_link,
    encode,
    encode_link,
    founders_from_wire,
    founding_from_wire,
    founding_or_none_from_wire,
    founding_or_none_to_wire,
    founding_to_wire,
    link_from_wire,
    link_to_wire,
    proposal_id_from_wire,
    proposal_or_none_to_wire,
    result_from_wire,
    snapshot_from_wire,
    snapshot_to_wire,
    update_from_wire,
    update_to_wire,
)

RELEASE_DIGITS_MAX = 4

AnyMessage: TypeAlias = paxos.Message | messages.ChainMessage

_datagrams: msgspec.json.Decoder[wire.AnyDatagram] = msgspec.json.Decoder(wire.AnyDatagram)

# ---------------------------------------------------------------------------------------- envelopes


def encode_envelope(envelope: Envelope) -> bytes:
    """
    Return *envelope* as JSON; raise MalformedDatagramError if it cannot be encoded.

    The transports enforce the size limits.
    """
    head = {
        "cluster": envelope.cluster,
        "chain": envelope.chain_id,
        "link": envelope.instance,
        "sender": envelope.sender,
        "receiver": envelope.receiver,
        "decided": envelope.decided_by,
    }
    match envelope.message:
        case (
            paxos.Prepare() | paxos.Promise() | paxos.Accept() | paxos.Accepted() | paxos.Nack()
        ) as message:
            datagram = _paxos_to_wire(message, head)
        case message:
            datagram = _chain_to_wire(message, head)
    return encode(datagram, _datagrams)


def decode_envelope(datagram: bytes) -> Envelope:
    """Return the envelope in *datagram*; MalformedDatagramError for anything else."""
    return _envelope_from_wire(decode(datagram, _datagrams))


def _envelope_from_wire(datagram: wire.AnyDatagram) -> Envelope:
    return Envelope(
        cluster=datagram.cluster,
        chain_id=datagram.chain,
        instance=datagram.link,
        sender=datagram.sender,
        receiver=datagram.receiver,
        message=_message_from_wire(datagram),
        decided_by=None if datagram.decided is None else ProposalID(*datagram.decided),
    )


def _paxos_to_wire(message: paxos.Message, head: dict[str, Any]) -> wire.AnyDatagram:
    match message:
        case paxos.Prepare():
            return wire.Prepare(**head, proposal=message.proposal_id)
        case paxos.Promise():
            accepted, value = acceptance_to_wire(message.accepted_id, message.accepted_value)
            return wire.Promise(
                **head,
                acceptor=message.acceptor,
                proposal=message.proposal_id,
                accepted=accepted,
                value=value,
            )
        case paxos.Accept():
            proposal = message.proposal_id
            return wire.Accept(**head, proposal=proposal, value=Raw(encode_link(message.value)))
        case paxos.Accepted():
            return wire.Accepted(
                **head,
                acceptor=message.acceptor,
                proposal=message.proposal_id,
                value=None if message.value is None else link_to_wire(message.value),
            )
        case paxos.Nack():
            return wire.Nack(
                **head,
                acceptor=message.acceptor,
                proposal=message.proposal_id,
                promised=proposal_or_none_to_wire(message.promised_id),
            )
        case _:
            assert_never(message)


def _chain_to_wire(  # noqa: C901, PLR0911 - one case per message
    message: messages.ChainMessage, head: dict[str, Any]
) -> wire.AnyDatagram:
    match message:
        case messages.Sync():
            return wire.Sync(**head, votes_from=message.votes_from, digest=message.digest)
        case messages.CatchUp():
            return wire.CatchUp(
                **head,
                founding=founding_to_wire(message.founding),
                snapshot=snapshot_to_wire(message.snapshot),
            )
        case messages.Decided():
            decided = tuple((each.number, link_to_wire(each.link)) for each in message.links)
            return wire.Decided(**head, links=decided)
        case messages.SnapshotPart():
            return wire.SnapshotPart(
                **head,
                founding=founding_to_wire(message.founding),
                at=message.at,
                number=message.number,
                last=message.is_last,
                snapshot=snapshot_to_wire(message.snapshot),
            )
        case messages.FetchPart():
            return wire.FetchPart(**head, at=message.at, number=message.number)
        case messages.OtherChain():
            return wire.OtherChain(**head)
        case messages.Forward():
            return wire.Forward(**head, updates=tuple(map(update_to_wire, message.updates)))
        case messages.Answered():
            return wire.Answered(
                **head,
                client=message.request_id.client,
                sequence=message.request_id.sequence,
                at=message.link,
                result=result_to_plain(message.result),
            )
        case messages.WhereAreYou():
            return wire.WhereAreYou(**head, birth=_with_release(message.birth, message.release))
        case messages.IAmAt(heard=heard):
            return wire.IAmAt(
                **head,
                asked_in=_with_release(message.asked_in, message.release, is_answer=True),
                birth=message.birth,
                newborn=message.newborn,
                voted=message.may_have_voted_on,
                founders=message.founders,
                founding=founding_or_none_to_wire(message.founding),
                heard=None if heard is None else (heard[0], heard[1]),
                has_backup=message.has_backup,
                clock=message.clock,
                voters=message.voters,
            )
        case _:
            assert_never(message)


def _message_from_wire(datagram: wire.AnyDatagram) -> AnyMessage:
    match datagram:
        case wire.Prepare():
            return paxos.Prepare(proposal_id=ProposalID(*datagram.proposal))
        case wire.Promise():
            proposal_id = ProposalID(*datagram.proposal)
            accepted_id, value = acceptance_from_wire(
                datagram.accepted, datagram.value, proposal_id
            )
            return paxos.Promise(
                acceptor=datagram.acceptor,
                proposal_id=proposal_id,
                accepted_id=accepted_id,
                accepted_value=value,
            )
        case wire.Accept():
            value = decode_link(bytes(datagram.value))
            return paxos.Accept(proposal_id=ProposalID(*datagram.proposal), value=value)
        case wire.Accepted():
            return paxos.Accepted(
                acceptor=datagram.acceptor,
                proposal_id=ProposalID(*datagram.proposal),
                value=None if datagram.value is None else link_from_wire(datagram.value),
            )
        case wire.Nack():
            return paxos.Nack(
                acceptor=datagram.acceptor,
                proposal_id=ProposalID(*datagram.proposal),
                promised_id=proposal_id_from_wire(datagram.promised),
            )
        case chain_datagram:
            return _chain_from_wire(chain_datagram)


def _chain_from_wire(  # noqa: C901, PLR0911 - one case per message
    datagram: wire.Sync
    | wire.CatchUp
    | wire.Decided
    | wire.SnapshotPart
    | wire.FetchPart
    | wire.OtherChain
    | wire.Forward
    | wire.Answered
    | wire.WhereAreYou
    | wire.IAmAt,
) -> messages.ChainMessage:
    match datagram:
        case wire.Sync():
            return messages.Sync(votes_from=datagram.votes_from, digest=datagram.digest)
        case wire.CatchUp():
            return messages.CatchUp(
                founding=founding_from_wire(datagram.founding),
                snapshot=snapshot_from_wire(datagram.snapshot),
            )
        case wire.Decided():
            decided = (
                links.DecidedLink(number=number, link=link_from_wire(link))
                for number, link in datagram.links
            )
            return messages.Decided(links=tuple(decided))
        case wire.SnapshotPart():
            return messages.SnapshotPart(
                founding=founding_from_wire(datagram.founding),
                at=datagram.at,
                number=datagram.number,
                is_last=datagram.last,
                snapshot=snapshot_from_wire(datagram.snapshot),
            )
        case wire.FetchPart():
            return messages.FetchPart(at=datagram.at, number=datagram.number)
        case wire.OtherChain():
            return messages.OtherChain()
        case wire.Forward():
            return messages.Forward(updates=tuple(map(update_from_wire, datagram.updates)))
        case wire.Answered():
            return messages.Answered(
                request_id=links.RequestID(datagram.client, datagram.sequence),
                link=datagram.at,
                result=result_from_wire(datagram.result),
            )
        case wire.WhereAreYou():
            birth, release = _without_release(datagram.birth)
            return messages.WhereAreYou(birth=birth, release=release)
        case wire.IAmAt(heard=heard):
            asked_in, release = _without_release(datagram.asked_in, is_answer=True)
            return messages.IAmAt(
                asked_in=asked_in,
                birth=datagram.birth,
                newborn=datagram.newborn,
                may_have_voted_on=datagram.voted,
                founders=founders_from_wire(datagram.founders),
                founding=founding_or_none_from_wire(datagram.founding),
                release=release,
                heard=None if heard is None else (heard[0], ProposalID(*heard[1])),
                has_backup=datagram.has_backup,
                clock=datagram.clock,
                voters=datagram.voters,
            )
        case _:
            assert_never(datagram)


# A server of release 0 refuses unknown fields, but echoes a birth unchanged. So the release is
# appended to the birth: after one colon in a question, after two in an answer.


def _with_release(birth: str, release: int, *, is_answer: bool = False) -> str:
    return f"{birth}{'::' if is_answer else ':'}{release}" if release else birth


def _without_release(name: str, *, is_answer: bool = False) -> tuple[str, int]:
    """Split *name* into birth and release; a merely echoed question means release 0."""
    birth, colons, release = name.partition("::" if is_answer else ":")
    if colons and birth and release.isdigit() and len(release) < RELEASE_DIGITS_MAX:
        return birth, int(release)
    return name.partition(":")[0] or name, 0
