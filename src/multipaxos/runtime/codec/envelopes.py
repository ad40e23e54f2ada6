"""
Converts messages and their envelopes (sender, receiver and so on) to JSON and back.

A *strategy* is a mixin that adds one feature to the protocol.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import cache, lru_cache, partial, reduce
from operator import attrgetter, call, or_
from typing import Any

import msgspec
from msgspec.structs import astuple

from composable_paxos import Promise
from multipaxos.chain.fields import fault_in_message
from multipaxos.chain.links import RequestID
from multipaxos.chain.messages import Answered, Envelope, IAmAt, WhereAreYou, snake_name
from multipaxos.runtime.codec import derived, wire
from multipaxos.runtime.codec.notices import KnownCommands, LongMessageComing, Subscribers
from multipaxos.runtime.codec.parts import as_proposal, check_acceptance
from multipaxos.runtime.codec.text import MalformedDatagramError, as_json, decode

RELEASE_DIGITS_MAX = 4


class UnknownMessageError(MalformedDatagramError):
    """The datagram holds a type of message that none of this server's strategies declares."""


class _Typed(msgspec.Struct):
    type: wire.Name


_typed = msgspec.json.Decoder(_Typed)
_head_of = attrgetter(
    "cluster", "chain_id", "instance", "sender", "receiver", "decided_by", "save_count"
)
"""Returns the fields of an envelope in the order of :class:`wire.Datagram`."""
_RESHAPED = frozenset({derived.Answered, WhereAreYou, IAmAt, Promise})


@cache
def _built_in() -> frozenset[type]:
    # This import loads all strategies. It is done late, so that command-line tools that use this
    # package only to validate their input need not load them.
    from multipaxos.composition import MESSAGES  # noqa: PLC0415

    notices = {KnownCommands, LongMessageComing, Subscribers}
    return frozenset(MESSAGES.values()) - {Answered} | {derived.Answered} | notices


@cache
def _plain_formats() -> dict[type, derived.Format]:
    """Return the formats of the built-in messages whose fields need no rearranging or checking."""
    return {kind: derived.format_of(kind) for kind in _built_in() - _RESHAPED}


@lru_cache
def _decoder(own: tuple[type, ...]) -> msgspec.json.Decoder[Any]:
    """Return a decoder for the built-in message types plus the user-defined types in *own*."""
    kinds = _built_in().union(own) - {Answered}
    return msgspec.json.Decoder(reduce(or_, (derived.format_of(kind).structure for kind in kinds)))


# ---------------------------------------------------------------------------------------- envelopes


class Encoder:
    """
    Turns envelopes into JSON.

    The same message is usually encoded several times in a row, with different envelopes. So the
    last message is cached in its wire form.
    """

    def __init__(self) -> None:
        self._message: object = None
        self._with_head: Callable[..., wire.Datagram]

    def encode(self, envelope: Envelope, *, at_once: bool = False) -> bytes:
        """
        Return *envelope* as JSON; raise MalformedDatagramError if it cannot be encoded.

        If *at_once* is true, a message that is slow to encode raises TakesLongError instead.

        This method validates only log entries and user-defined messages. The receiver validates
        everything else, and the transports enforce the size limits.
        """
        if envelope.message is not self._message:
            self._with_head, self._message = _to_wire(envelope.message), envelope.message
        return as_json(self._with_head(*_head_of(envelope)), at_once=at_once)


def _to_wire(message: Any) -> Callable[..., wire.Datagram]:
    """Return a function that takes an envelope's fields and returns *message* in its wire form."""
    its = _plain_formats().get(type(message))
    if its is None:
        message = _as_sent(message)
        its = derived.format_of(message.__class__)
    values = map(call, its.to_wire, map(message.__getattribute__, its.names))
    return partial(its.structure, **dict(zip(its.attributes, values)))  # noqa: B905


def decode_envelope(text: bytes, own: tuple[type, ...] = ()) -> Envelope:
    """
    Decode the envelope in *text*; raise MalformedDatagramError if it is invalid.

    *own* lists the user-defined message types, which are accepted besides the built-in ones.
    """
    try:
        datagram = decode(text, _decoder(own))
    except MalformedDatagramError:
        _check_known(text, own)
        raise
    its = datagram.format
    cluster, chain_id, instance, sender, receiver, decided, save_count, *values = astuple(datagram)
    try:
        message = its.kind(**dict(zip(its.names, map(call, its.from_wire, values))))  # noqa: B905
    except (AssertionError, ValueError) as error:  # The message's constructor rejected a field.
        raise MalformedDatagramError(str(error)) from error
    return Envelope(
        cluster=cluster,
        chain_id=chain_id,
        instance=instance,
        sender=sender,
        receiver=receiver,
        message=_as_meant(message) if its.kind in _RESHAPED else message,
        decided_by=decided and as_proposal(decided),
        save_count=save_count,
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
    """
    Return *message* with its fields arranged as the first release expects them.

    A user-defined message is only validated, and returned unchanged.
    """
    match message:
        case Answered(request_id=(client, sequence), link=link, result=result):
            return derived.Answered(client=client, sequence=sequence, at=link, result=result)
        case WhereAreYou():
            return WhereAreYou(birth=_with_release(message.birth, message.release))
        case IAmAt():
            asked_in = _with_release(message.asked_in, message.release, is_answer=True)
            return replace(message, asked_in=asked_in, release=0)
    if type(message) not in _built_in() and (fault := fault_in_message(message)):
        raise MalformedDatagramError(fault)
    return message


def _as_meant(message: Any) -> Any:
    """
    Convert a received *message* from the first release's layout to the one that the code uses.

    This undoes :func:`_as_sent`. A Promise has the same layout in both, so it is only checked for
    fields that contradict each other.
    """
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
    check_acceptance(message.accepted_id, message.accepted_value, message.proposal_id)
    return message


# Servers tell each other their release number in the question WhereAreYou and its answer IAmAt. The
# number cannot have a field of its own, because the first release refuses unknown fields. So it is
# appended to the asker's random id ("birth"), which both messages carry.
#
# A question has "id:number", and an answer has "id::number". The separators differ because a server
# of the first release copies "id:number" unchanged into its answer. The asker must not mistake that
# number for the answering server's release.


def _with_release(birth: str, release: int, *, is_answer: bool = False) -> str:
    return f"{birth}{'::' if is_answer else ':'}{release}" if release else birth


def _without_release(name: str, *, is_answer: bool = False) -> tuple[str, int]:
    """
    Split *name* into the asker's random id and the release number that was appended to it.

    The release is 0 if the sender appended no number. A server of the first release appends none:
    its answer only repeats the name from the question, including the asker's number.
    """
    birth, colons, release = name.partition("::" if is_answer else ":")
    if colons and birth and release.isdigit() and len(release) < RELEASE_DIGITS_MAX:
        return birth, int(release)
    return name.partition(":")[0] or name, 0
