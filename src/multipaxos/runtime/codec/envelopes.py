"""Converts envelopes and messages between JSON and the protocol's dataclasses."""

from dataclasses import replace
from functools import cache, lru_cache, reduce
from operator import or_
from typing import Any

import msgspec

from composable_paxos import Promise, ProposalID
from multipaxos.chain.fields import fault_in_message
from multipaxos.chain.links import RequestID
from multipaxos.chain.messages import Answered, Envelope, IAmAt, WhereAreYou, snake_name
from multipaxos.runtime.codec import derived, wire
from multipaxos.runtime.codec.parts import MalformedDatagramError, check_acceptance, decode, encode

RELEASE_DIGITS_MAX = 4


class UnknownMessageError(MalformedDatagramError):
    """The datagram holds a message of a strategy that this server lacks."""


class _Typed(msgspec.Struct):
    type: wire.Name


_typed = msgspec.json.Decoder(_Typed)


@cache
def _built_in() -> frozenset[type]:
    # Imported late, because commands that only check values should not load all strategies.
    from multipaxos.composition import MESSAGES  # noqa: PLC0415

    return frozenset(MESSAGES.values()) - {Answered} | {derived.Answered}


@lru_cache
def _decoder(own: tuple[type, ...]) -> msgspec.json.Decoder[Any]:
    """Return the decoder for the built-in messages and the *own* ones."""
    structures = (derived.format_of(kind).structure for kind in (*_built_in(), *own))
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
        "from_stamp": envelope.save_count,
    }
    message = _as_sent(envelope.message)
    kind: type = type(message)
    if kind not in _built_in() and (fault := fault_in_message(message)):
        raise MalformedDatagramError(fault)
    its_format = derived.format_of(kind)
    return encode(its_format.to_wire(message, head), its_format.decoder)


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
        message=_as_meant(datagram.format.from_wire(datagram)),
        decided_by=None if datagram.decided is None else ProposalID(*datagram.decided),
        save_count=datagram.from_stamp,
    )


def _check_known(text: bytes, own: tuple[type, ...]) -> None:
    """Raise UnknownMessageError if *text* has a type that is neither built in nor in *own*."""
    try:
        name = decode(text, _typed).type
    except MalformedDatagramError:
        return
    if name not in map(snake_name, (*_built_in(), *own)):
        raise UnknownMessageError(f"no strategy of this server takes a message of type {name}")


def _as_sent(message: Any) -> Any:
    """Return *message* in the shape that the first release gave it."""
    match message:
        case Answered(request_id=(client, sequence), link=link, result=result):
            return derived.Answered(client=client, sequence=sequence, at=link, result=result)
        case WhereAreYou():
            return WhereAreYou(birth=_with_release(message.birth, message.release))
        case IAmAt():
            asked_in = _with_release(message.asked_in, message.release, is_answer=True)
            return replace(message, asked_in=asked_in, release=0)
        case _:
            return message


def _as_meant(message: Any) -> Any:
    """Undo :func:`_as_sent`, and check what concerns several fields."""
    match message:
        case derived.Answered():
            request_id = RequestID(message.client, message.sequence)
            return Answered(request_id=request_id, link=message.at, result=message.result)
        case WhereAreYou():
            birth, release = _without_release(message.birth)
            return WhereAreYou(birth=birth, release=release)
        case IAmAt():
            asked_in, release = _without_release(message.asked_in, is_answer=True)
            return replace(message, asked_in=asked_in, release=release)
        case Promise():
            check_acceptance(message.accepted_id, message.accepted_value, message.proposal_id)
    return message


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
