"""
Derives the wire format of a message from its dataclass.

``FetchPart(at=9, number=1)`` becomes ``{"type":"fetch_part",…,"at":9,"number":1}``. A field is left
out if it has its default value.

Every message also has the fields of its *envelope*, such as the sender, the receiver and ``link``.
If a message's own field has the name of an envelope field, an underscore is appended to the
message's field, as in ``"link_"``.

Messages that existed in the first release keep that release's field names and limits.
"""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, asdict, dataclass, fields
from functools import lru_cache, partial
from types import GenericAlias
from typing import Annotated, Any, NamedTuple, get_args, get_origin

import msgspec
from msgspec import Meta, Raw

from composable_paxos import LOWEST, Accept, Accepted, Nack, Prepare, Promise, ProposalID
from multipaxos.chain import links
from multipaxos.chain.message_fields import INTEGER_MAX, Limits, field_types, without_none
from multipaxos.chain.messages import ChainMessage, IAmAt, WhereAreYou, snake_name
from multipaxos.machines.json_values import result_to_json
from multipaxos.machines.state_machine import Result
from multipaxos.runtime.codec import conversions, wire
from multipaxos.runtime.codec.chunked_json import convert

_ENVELOPE_FIELDS = {
    "type",
    *wire.Datagram.__struct_fields__,
    *wire.Datagram.__struct_encode_fields__,
}


class _FieldCodec(NamedTuple):
    """A field's type on the wire, and the conversions to and from it."""

    wire_type: Any
    to_wire: Callable[[Any], Any] = conversions.identity
    from_wire: Callable[[Any], Any] = conversions.identity


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """The wire form of the message that reports a request's *result*, and its link (*at*)."""

    client: str
    sequence: int
    at: int
    result: Result


class MessageFormat:
    """The wire format of one type of message, with the functions that convert its fields."""

    def __init__(self, message_type: type[ChainMessage]) -> None:
        """Derive the format. The fields must have types that ``chain.message_fields`` allows."""
        self.message_type = message_type
        self.field_names = [field.name for field in fields(message_type)]
        """The names of the message's fields in its dataclass."""
        # The names that the message's fields have in the msgspec structure. The prefix keeps them
        # apart from the envelope's fields.
        self.struct_attributes = [f"own_{name}" for name in self.field_names]
        self.to_wire = []
        self.from_wire = []
        struct_fields = []
        first_release_fields = _FIRST_RELEASE_FIELDS.get(message_type, {})
        for field, attribute in zip(fields(message_type), self.struct_attributes, strict=True):
            if field.name in first_release_fields:
                name, codec = first_release_fields[field.name]
            else:
                name = field.metadata.get("wire", field.name)
                codec = _codec_for_type(field_types(message_type)[field.name])
            default: Any = msgspec.NODEFAULT
            if field.default is not MISSING:
                default = codec.to_wire(field.default)
            wire_name = f"{name}_" if name in _ENVELOPE_FIELDS else name
            struct_field = msgspec.field(name=wire_name, default=default)
            struct_fields.append((attribute, codec.wire_type, struct_field))
            self.to_wire.append(codec.to_wire)
            self.from_wire.append(codec.from_wire)
        self.struct_type: Any = msgspec.defstruct(
            message_type.__name__,
            struct_fields,
            bases=(wire.Datagram,),
            tag=snake_name(message_type),
            kw_only=True,
            namespace={"format": self},
        )
        """The msgspec class that is encoded: the envelope's fields, then the message's."""


message_format = lru_cache(MessageFormat)


def _codec_for_type(hint: Any) -> _FieldCodec:
    origin = get_origin(hint)
    type_arguments = get_args(hint)
    if origin is Annotated:
        codec = _codec_for_type(type_arguments[0])
        limits = type_arguments[1]
        if not isinstance(limits, Limits):
            return codec
        base_type = int if type_arguments[0] is int else codec.wire_type
        return codec._replace(wire_type=Annotated[base_type, Meta(**asdict(limits))])
    if origin is tuple:
        if type_arguments[-1] is Ellipsis:
            return _variadic_tuple_codec(_codec_for_type(type_arguments[0]))
        return _fixed_tuple_codec([_codec_for_type(item) for item in type_arguments])
    return _FIELD_CODECS.get(hint) or _optional_codec(_codec_for_type(without_none(hint)))


def _optional_codec(inner: _FieldCodec) -> _FieldCodec:
    if inner == _FieldCodec(inner.wire_type):
        return _FieldCodec(inner.wire_type | None)
    return _FieldCodec(
        inner.wire_type | None,
        lambda value: None if value is None else inner.to_wire(value),
        lambda value: None if value is None else inner.from_wire(value),
    )


def _variadic_tuple_codec(item: _FieldCodec) -> _FieldCodec:
    return _FieldCodec(
        GenericAlias(tuple, (item.wire_type, ...)),
        lambda values: tuple(map(item.to_wire, values)),
        lambda values: tuple(map(item.from_wire, values)),
    )


def _fixed_tuple_codec(codecs: list[_FieldCodec]) -> _FieldCodec:
    tuple_type: Any = GenericAlias(tuple, tuple(codec.wire_type for codec in codecs))
    if all(codec == _FieldCodec(codec.wire_type) for codec in codecs):
        return _FieldCodec(tuple_type)
    return _FieldCodec(
        tuple_type,
        lambda values: tuple(
            codec.to_wire(value) for codec, value in zip(codecs, values, strict=True)
        ),
        lambda values: tuple(
            codec.from_wire(value) for codec, value in zip(codecs, values, strict=True)
        ),
    )


def _proposal_from_wire(pair: tuple[int, str]) -> ProposalID:
    """
    Return the proposal id in *pair*.

    LOWEST, the id below all real proposals, is written as ``[0,""]``. It cannot be written as null,
    because an optional field uses null for None.
    """
    if pair == LOWEST:
        return LOWEST
    return conversions.to_proposal_id(convert(pair, tuple[wire.PositiveInteger, wire.Uid]))


_FIELD_CODECS: Mapping[Any, _FieldCodec] = {
    bool: _FieldCodec(bool),
    int: _FieldCodec(Annotated[int, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)]),
    float: _FieldCodec(float),
    str: _FieldCodec(str),
    ProposalID: _FieldCodec(tuple[int, str], from_wire=_proposal_from_wire),
    links.RequestID: _FieldCodec(
        tuple[wire.ClientId, wire.Integer], from_wire=links.RequestID._make
    ),
    links.Update: _FieldCodec(
        wire.RawUpdate, conversions.update_to_wire, conversions.update_from_wire
    ),
    # Link 0, which bootstraps the cluster.
    links.Founding: _FieldCodec(
        wire.WireFounding, partial(convert, kind=wire.WireFounding), conversions.founding_from_wire
    ),
    links.Snapshot: _FieldCodec(
        wire.WireSnapshot, conversions.snapshot_to_wire, conversions.snapshot_from_wire
    ),
    links.DecidedLink: _FieldCodec(
        tuple[wire.Integer, Raw],
        lambda decided: (decided.number, conversions.link_to_raw(decided.link)),
        lambda pair: links.DecidedLink(number=pair[0], link=conversions.link_from_raw(pair[1])),
    ),
    # A Link is embedded as raw JSON, so one encoding serves all its receivers. msgspec does not
    # allow Raw in a union, so ``Link | None`` needs its own entry in this table.
    links.Link: _FieldCodec(Raw, conversions.link_to_raw, conversions.link_from_raw),
    links.Link | None: _FieldCodec(
        Raw, conversions.link_or_none_to_raw, conversions.link_or_none_from_raw
    ),
}

_NAME = _FieldCodec(wire.Name)
_INTEGER = _FieldCodec(wire.Integer)
_PROPOSAL = _FieldCodec(wire.Proposal, from_wire=conversions.to_proposal_id)
_PROPOSAL_OR_NULL = _FieldCodec(
    wire.Proposal | None, conversions.proposal_or_none_to_wire, conversions.proposal_id_from_wire
)
_PAXOS_FIELDS = {
    "acceptor": ("acceptor", _FieldCodec(wire.Uid)),
    "proposal_id": ("proposal", _PROPOSAL),
    "promised_id": ("promised", _PROPOSAL_OR_NULL),
    "accepted_id": ("accepted", _PROPOSAL_OR_NULL),
    "accepted_value": ("value", _FIELD_CODECS[links.Link | None]),
    "value": ("value", _FIELD_CODECS[links.Link | None]),
}
_FIRST_RELEASE_FIELDS: Mapping[type, Mapping[str, tuple[str, _FieldCodec]]] = {
    **dict.fromkeys((Prepare, Promise, Accepted, Nack), _PAXOS_FIELDS),
    Accept: {**_PAXOS_FIELDS, "value": ("value", _FIELD_CODECS[links.Link])},
    Answered: {
        "client": ("client", _FieldCodec(wire.ClientId)),
        "sequence": ("sequence", _INTEGER),
        "at": ("at", _INTEGER),
        "result": (
            "result",
            _FieldCodec(wire.Result, result_to_json, conversions.result_from_wire),
        ),
    },
    # A status probe and its reply. "birth" is the sender's incarnation id, and "asked_in" echoes
    # the probe's "birth". "founders" are the initial members, and "stamps" are counts of saves to
    # disk. Only earlier releases send "heard", a link number with a proposal id.
    WhereAreYou: {"birth": ("birth", _NAME)},
    IAmAt: {
        "asked_in": ("asked_in", _NAME),
        "birth": ("birth", _NAME),
        "may_have_voted_on": ("voted", _INTEGER),
        "founders": (
            "founders",
            _FieldCodec(wire.Founders, from_wire=conversions.founders_from_wire),
        ),
        "heard": ("heard", _optional_codec(_fixed_tuple_codec([_INTEGER, _PROPOSAL]))),
        "clock": ("clock", _FieldCodec(wire.Seconds | None)),
        "voters": ("voters", _FieldCodec(wire.Voters)),
        "stamps": ("stamps", _FieldCodec(tuple[wire.SaveCount, ...])),
    },
}
"""
The wire name and wire form of each field, for the messages that existed in the first release.

They are listed here, not derived from the dataclasses, because they must never change.
"""
