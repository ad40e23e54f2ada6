"""Converts envelopes and messages between JSON and the protocol's dataclasses."""

from functools import cache, lru_cache, reduce
from operator import or_
from typing import Any, get_args

import msgspec
from msgspec import Raw

import composable_paxos as paxos
from composable_paxos import ProposalID
from multipaxos.chain import links, messages
from multipaxos.chain.fields import fault_in_message
from multipaxos.chain.messages import Envelope
from multipaxos.machines.values import result_to_plain
from multipaxos.runtime.codec import wire
from multipaxos.runtime.codec.derived import Format, format_of
from multipaxos.runtime.codec.parts import (
    MalformedDatagramError,
    acceptance_from_wire,
    acceptance_to_wire,
    decode,
    decode_link,
    encode,
    encode_link,
    founders_from_wire,
    founding_or_none_from_wire,
    founding_or_none_to_wire,
    link_from_wire,
    link_to_wire,
    proposal_id_from_wire,
    proposal_or_none_to_wire,
    result_from_wire,
)

RELEASE_DIGITS_MAX = 4

_HANDWRITTEN = {
    kind: structure
    for structure in get_args(wire.Handwritten)
    for kind in messages.SHARED
    if kind.__name__ == structure.__name__
}


class UnknownMessageError(MalformedDatagramError):
    """The datagram holds a message of a strategy that this server lacks."""


class _Typed(msgspec.Struct):
    type: wire.Name


_typed = msgspec.json.Decoder(_Typed)


@cache
def _built_in() -> frozenset[type]:
    # Imported late, because commands that only check values should not load all strategies.
    from multipaxos.composition import MESSAGES  # noqa: PLC0415

    return frozenset(MESSAGES.values())


@lru_cache
def _decoder(own: tuple[type, ...]) -> msgspec.json.Decoder[Any]:
    """Return the decoder for the built-in messages and the *own* ones."""
    structures = (
        _HANDWRITTEN.get(kind) or format_of(kind).structure for kind in (*_built_in(), *own)
    )
    return msgspec.json.Decoder(reduce(or_, structures))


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
        "from_stamp": envelope.stamp,
    }
    message = envelope.message
    kind: type = type(message)
    if kind in _HANDWRITTEN:
        return encode(_to_wire(message, head), _decoder(()))
    if kind not in _built_in() and (fault := fault_in_message(message)):
        raise MalformedDatagramError(fault)
    derived = format_of(kind)
    return encode(derived.to_wire(message, head), derived.decoder)


def decode_envelope(text: bytes, own: tuple[type, ...] = ()) -> Envelope:
    """
    Return the envelope in *text*; MalformedDatagramError for anything else.

    *own* are the messages that the user's strategies declare.
    """
    try:
        datagram = decode(text, _decoder(own))
    except MalformedDatagramError:
        _check_known(text, own)
        raise
    return Envelope(
        cluster=datagram.cluster,
        chain_id=datagram.chain,
        instance=datagram.link,
        sender=datagram.sender,
        receiver=datagram.receiver,
        message=_message_from_wire(datagram),
        decided_by=None if datagram.decided is None else ProposalID(*datagram.decided),
        stamp=datagram.from_stamp,
    )


def _check_known(text: bytes, own: tuple[type, ...]) -> None:
    """Raise UnknownMessageError if *text* has a type that is neither built in nor in *own*."""
    try:
        name = decode(text, _typed).type
    except MalformedDatagramError:
        return
    if name not in map(messages.snake_name, (*_built_in(), *own)):
        raise UnknownMessageError(f"no strategy of this server takes a message of type {name}")


def _to_wire(  # noqa: PLR0911 - one case per message
    message: Any, head: dict[str, Any]
) -> wire.Datagram:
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
        case _:
            heard = message.heard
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
                stamps=message.stamps,
            )


def _message_from_wire(  # noqa: PLR0911 - one case per message
    datagram: Any,
) -> paxos.Message | messages.ChainMessage:
    derived: Format | None = datagram.format
    if derived is not None:
        return derived.from_wire(datagram)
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
        case wire.Answered():
            return messages.Answered(
                request_id=links.RequestID(datagram.client, datagram.sequence),
                link=datagram.at,
                result=result_from_wire(datagram.result),
            )
        case wire.WhereAreYou():
            birth, release = _without_release(datagram.birth)
            return messages.WhereAreYou(birth=birth, release=release)
        case _:
            heard = datagram.heard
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
                stamps=datagram.stamps,
            )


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
