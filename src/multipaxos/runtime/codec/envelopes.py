"""Converts messages and their envelopes (sender, receiver and so on) to JSON and back."""

from collections.abc import Callable
from dataclasses import replace
from functools import cache, lru_cache, partial, reduce
from operator import attrgetter, call, or_
from typing import Any

import msgspec
from msgspec.structs import astuple

from composable_paxos import Promise
from multipaxos.chain.links import RequestID
from multipaxos.chain.message_fields import why_message_unsendable
from multipaxos.chain.messages import Answered, Envelope, IAmAt, WhereAreYou, snake_name
from multipaxos.runtime.codec import message_formats, wire
from multipaxos.runtime.codec.chunked_json import MalformedDatagramError, decode, to_json
from multipaxos.runtime.codec.conversions import check_acceptance, to_proposal_id
from multipaxos.runtime.codec.notices import KnownCommands, LongMessageComing, Subscribers

RELEASE_DIGITS_MAX = 4


class UnknownMessageError(MalformedDatagramError):
    """The datagram holds a type of message that none of this server's strategies declares."""


class _TypeField(msgspec.Struct):
    type: wire.Name


_type_field_decoder = msgspec.json.Decoder(_TypeField)
_envelope_fields = attrgetter(
    "cluster", "chain_id", "instance", "sender", "receiver", "decided_by", "save_count"
)
"""
Returns the fields of an envelope in the order of :class:`wire.Datagram`.

``instance`` is a link's number, and ``decided_by`` the proposal that decided the link before it.
``save_count`` counts the sender's writes to disk, so that peers can detect a disk rollback.
"""
_NEEDS_CONVERSION = frozenset({message_formats.Answered, WhereAreYou, IAmAt, Promise})
"""The messages that go through :func:`_to_wire_layout` and :func:`_from_wire_layout`."""


@cache
def _built_in_types() -> frozenset[type]:
    # This import loads all strategies. It is done late, so that command-line tools that use this
    # package only to validate their input need not load them.
    from multipaxos.composition import MESSAGES  # noqa: PLC0415

    # The runtime handles these messages itself, outside the Paxos protocol.
    notices = {KnownCommands, LongMessageComing, Subscribers}
    return frozenset(MESSAGES.values()) - {Answered} | {message_formats.Answered} | notices


@cache
def _direct_formats() -> dict[type, message_formats.MessageFormat]:
    """Return the formats of the built-in messages whose fields need no rearranging or checking."""
    return {
        message_type: message_formats.message_format(message_type)
        for message_type in _built_in_types() - _NEEDS_CONVERSION
    }


@lru_cache
def _decoder(custom_types: tuple[type, ...]) -> msgspec.json.Decoder[Any]:
    """Return a decoder for the built-in message types and the user's *custom_types*."""
    message_types = _built_in_types().union(custom_types) - {Answered}
    wire_formats = map(message_formats.message_format, message_types)
    union_type = reduce(or_, (wire_format.struct_type for wire_format in wire_formats))
    return msgspec.json.Decoder(union_type)


# ---------------------------------------------------------------------------------------- envelopes


class Encoder:
    """
    Turns envelopes into JSON.

    The same message is usually encoded several times in a row, with different envelopes. So the
    last message is cached in its wire form.
    """

    def __init__(self) -> None:
        self._cached_message: object = None
        self._build_datagram: Callable[..., wire.Datagram]

    def encode(self, envelope: Envelope, *, fail_if_slow: bool = False) -> bytes:
        """
        Return *envelope* as JSON; raise MalformedDatagramError if it cannot be encoded.

        If *fail_if_slow* is true, a message that is slow to encode raises SlowEncodingError
        instead.

        This method validates only log entries and user-defined messages. The receiver validates
        everything else, and the transports enforce the size limits.
        """
        if envelope.message is not self._cached_message:
            self._build_datagram = _to_wire(envelope.message)
            self._cached_message = envelope.message
        return to_json(self._build_datagram(*_envelope_fields(envelope)), fail_if_slow=fail_if_slow)


def _to_wire(message: Any) -> Callable[..., wire.Datagram]:
    """Return a function that takes an envelope's fields and returns *message* in its wire form."""
    wire_format = _direct_formats().get(type(message))
    if wire_format is None:
        message = _to_wire_layout(message)
        wire_format = message_formats.message_format(message.__class__)
    values = map(call, wire_format.to_wire, map(message.__getattribute__, wire_format.field_names))
    return partial(wire_format.struct_type, **dict(zip(wire_format.struct_attributes, values)))  # noqa: B905


def decode_envelope(encoded: bytes, custom_types: tuple[type, ...] = ()) -> Envelope:
    """
    Decode the envelope in *encoded*; raise MalformedDatagramError if it is invalid.

    *custom_types* lists the user-defined message types, which are accepted besides the built-in
    ones.
    """
    try:
        datagram = decode(encoded, _decoder(custom_types))
    except MalformedDatagramError:
        _check_type_is_known(encoded, custom_types)
        raise
    wire_format = datagram.format
    cluster, chain_id, instance, sender, receiver, decided, save_count, *values = astuple(datagram)
    try:
        fields = dict(zip(wire_format.field_names, map(call, wire_format.from_wire, values)))  # noqa: B905
        message = wire_format.message_type(**fields)
    except (AssertionError, ValueError) as error:  # The message's constructor rejected a field.
        raise MalformedDatagramError(str(error)) from error
    if wire_format.message_type in _NEEDS_CONVERSION:
        message = _from_wire_layout(message)
    return Envelope(
        cluster=cluster,
        chain_id=chain_id,
        instance=instance,
        sender=sender,
        receiver=receiver,
        message=message,
        decided_by=decided and to_proposal_id(decided),
        save_count=save_count,
    )


def _check_type_is_known(encoded: bytes, custom_types: tuple[type, ...]) -> None:
    """Raise UnknownMessageError if the message's type is neither built in nor in *custom_types*."""
    try:
        name = decode(encoded, _type_field_decoder).type
    except MalformedDatagramError:
        return
    if name not in map(snake_name, (*_built_in_types(), *custom_types)):
        raise UnknownMessageError(f"no strategy of this server handles a message of type {name}")


def _to_wire_layout(message: Any) -> Any:
    """
    Return *message* with its fields arranged as this package's first release expects them.

    A user-defined message is only validated, and returned unchanged.
    """
    match message:
        # The master's reply to a read that another server has forwarded.
        case Answered(request_id=(client, sequence), link=link, result=result):
            return message_formats.Answered(
                client=client, sequence=sequence, at=link, result=result
            )
        case WhereAreYou():
            return WhereAreYou(birth=_append_release(message.birth, message.release))
        case IAmAt():
            asked_in = _append_release(message.asked_in, message.release, is_reply=True)
            return replace(message, asked_in=asked_in, release=0)
    if type(message) not in _built_in_types() and (problem := why_message_unsendable(message)):
        raise MalformedDatagramError(problem)
    return message


def _from_wire_layout(message: Any) -> Any:
    """
    Convert a received *message* from the first release's layout to the one that the code uses.

    This undoes :func:`_to_wire_layout`. A Promise has the same layout in both, so it is only
    checked for fields that contradict each other.
    """
    match message:
        case message_formats.Answered():
            request_id = RequestID(message.client, message.sequence)
            return Answered(request_id=request_id, link=message.at, result=message.result)
        case WhereAreYou():
            incarnation_id, release = _split_release(message.birth)
            return WhereAreYou(birth=incarnation_id, release=release)
        case IAmAt():
            asked_in, release = _split_release(message.asked_in, is_reply=True)
            return replace(message, asked_in=asked_in, release=release)
    check_acceptance(message.accepted_id, message.accepted_value, message.proposal_id)
    return message


# Servers exchange their release numbers in the status probe WhereAreYou and its reply IAmAt. The
# number cannot have a field of its own, because the first release refuses unknown fields. So it is
# appended to the probing server's incarnation id: "birth" in the probe, and "asked_in" in the
# reply.
#
# A probe has "id:number", and a reply has "id::number". The separators differ because a server of
# the first release copies "id:number" unchanged into its reply. The probing server must not mistake
# that number for the replying server's release.


def _append_release(incarnation_id: str, release: int, *, is_reply: bool = False) -> str:
    separator = "::" if is_reply else ":"
    return f"{incarnation_id}{separator}{release}" if release else incarnation_id


def _split_release(name: str, *, is_reply: bool = False) -> tuple[str, int]:
    """
    Split *name* into the probing server's incarnation id and the appended release number.

    The release is 0 if the sender appended no number. A server of the first release appends none:
    its reply only repeats the name from the probe, including the probing server's number.
    """
    separator = "::" if is_reply else ":"
    incarnation_id, colons, release = name.partition(separator)
    if colons and incarnation_id and release.isdigit() and len(release) < RELEASE_DIGITS_MAX:
        return incarnation_id, int(release)
    return name.partition(":")[0] or name, 0
