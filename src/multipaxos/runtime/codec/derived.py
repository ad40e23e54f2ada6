"""
Derives the wire format of a message from its dataclass.

``FetchPart(at=9, number=1)`` becomes ``{"type":"fetch_part",…,"at":9,"number":1}``. A field is left
out if it has its default value.

Every message also has the fields of its *envelope*, such as the sender, the receiver and ``link``
(the number of an entry of the replicated log). If a message's own field has the name of an envelope
field, an underscore is appended to the message's field, as in ``"link_"``.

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
from multipaxos.chain.fields import INTEGER_MAX, Limits, hints_of, without_none
from multipaxos.chain.messages import ChainMessage, IAmAt, WhereAreYou, snake_name
from multipaxos.machines.json_values import result_to_plain
from multipaxos.machines.state_machine import Result
from multipaxos.runtime.codec import parts, wire
from multipaxos.runtime.codec.text import convert

_ENVELOPE = {"type", *wire.Datagram.__struct_fields__, *wire.Datagram.__struct_encode_fields__}


class _Form(NamedTuple):
    """A field's type on the wire, and the conversions to and from it."""

    hint: Any
    to_wire: Callable[[Any], Any] = parts.same
    from_wire: Callable[[Any], Any] = parts.same


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """The wire form of the protocol's message Answered, whose request id is split in two fields."""

    client: str
    sequence: int
    at: int
    result: Result


class Format:
    """The wire format of one *kind* of message, with the functions that convert its fields."""

    def __init__(self, kind: type[ChainMessage]) -> None:
        """Derive the format of *kind*. Its fields must have types that ``chain.fields`` allows."""
        self.kind = kind
        self.names = [field.name for field in fields(kind)]
        """The names of the message's fields in its dataclass."""
        # The names that the message's fields have in the msgspec structure. The prefix keeps them
        # apart from the envelope's fields.
        self.attributes = [f"own_{name}" for name in self.names]
        self.to_wire, self.from_wire, described = [], [], []
        for field, attribute in zip(fields(kind), self.attributes, strict=True):
            name, form = _OLDEST.get(kind, {}).get(field.name) or (
                field.metadata.get("wire", field.name),
                _form_of(hints_of(kind)[field.name]),
            )
            default = msgspec.NODEFAULT if field.default is MISSING else form.to_wire(field.default)
            details = msgspec.field(name=name + "_" * (name in _ENVELOPE), default=default)
            described.append((attribute, form.hint, details))
            self.to_wire.append(form.to_wire)
            self.from_wire.append(form.from_wire)
        self.structure: Any = msgspec.defstruct(
            kind.__name__,
            described,
            bases=(wire.Datagram,),
            tag=snake_name(kind),
            kw_only=True,
            namespace={"format": self},
        )
        """The msgspec class that is encoded: the envelope's fields, then the message's."""


format_of = lru_cache(Format)


def _form_of(hint: Any) -> _Form:
    origin, items = get_origin(hint), get_args(hint)
    if origin is Annotated:
        form, limits = _form_of(items[0]), items[1]
        if not isinstance(limits, Limits):
            return form
        unlimited = int if items[0] is int else form.hint
        return form._replace(hint=Annotated[unlimited, Meta(**asdict(limits))])
    if origin is tuple:
        if items[-1] is Ellipsis:
            return _any_number_of(_form_of(items[0]))
        return _tuple_of([_form_of(item) for item in items])
    return _FORMS.get(hint) or _optional(_form_of(without_none(hint)))


def _optional(inner: _Form) -> _Form:
    if inner == _Form(inner.hint):
        return _Form(inner.hint | None)
    return _Form(
        inner.hint | None,
        lambda value: None if value is None else inner.to_wire(value),
        lambda value: None if value is None else inner.from_wire(value),
    )


def _any_number_of(item: _Form) -> _Form:
    return _Form(
        GenericAlias(tuple, (item.hint, ...)),
        lambda values: tuple(map(item.to_wire, values)),
        lambda values: tuple(map(item.from_wire, values)),
    )


def _tuple_of(forms: list[_Form]) -> _Form:
    whole: Any = GenericAlias(tuple, tuple(form.hint for form in forms))
    if all(form == _Form(form.hint) for form in forms):
        return _Form(whole)
    return _Form(
        whole,
        lambda values: tuple(form.to_wire(one) for form, one in zip(forms, values, strict=True)),
        lambda values: tuple(form.from_wire(one) for form, one in zip(forms, values, strict=True)),
    )


def _proposal_from_wire(pair: tuple[int, str]) -> ProposalID:
    """
    Return the proposal id in *pair*.

    LOWEST, the id below all real proposals, is written as ``[0,""]``. It cannot be written as null,
    because an optional field uses null for None.
    """
    if pair == LOWEST:
        return LOWEST
    return parts.as_proposal(convert(pair, tuple[wire.Number, wire.Uid]))


_FORMS: Mapping[Any, _Form] = {
    bool: _Form(bool),
    int: _Form(Annotated[int, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)]),
    float: _Form(float),
    str: _Form(str),
    ProposalID: _Form(tuple[int, str], from_wire=_proposal_from_wire),
    links.RequestID: _Form(tuple[wire.Client, wire.Integer], from_wire=links.RequestID._make),
    links.Update: _Form(wire.RawUpdate, parts.update_to_wire, parts.update_from_wire),
    links.Founding: _Form(
        wire.Founding, partial(convert, kind=wire.Founding), parts.founding_from_wire
    ),
    links.Snapshot: _Form(wire.Snapshot, parts.snapshot_to_wire, parts.snapshot_from_wire),
    links.DecidedLink: _Form(
        tuple[wire.Integer, Raw],
        lambda decided: (decided.number, parts.link_to_raw(decided.link)),
        lambda pair: links.DecidedLink(number=pair[0], link=parts.link_from_raw(pair[1])),
    ),
    # A Link (a log entry) is embedded as raw JSON, so one encoding serves all its receivers.
    # msgspec does not allow Raw in a union, so ``Link | None`` needs its own entry in this table.
    links.Link: _Form(Raw, parts.link_to_raw, parts.link_from_raw),
    links.Link | None: _Form(Raw, parts.link_or_none_to_raw, parts.link_or_none_from_raw),
}

_NAME, _INTEGER = _Form(wire.Name), _Form(wire.Integer)
_PROPOSAL = _Form(wire.Proposal, from_wire=parts.as_proposal)
_PROPOSAL_OR_NULL = _Form(
    wire.Proposal | None, parts.proposal_or_none_to_wire, parts.proposal_id_from_wire
)
_OF_PAXOS = {
    "acceptor": ("acceptor", _Form(wire.Uid)),
    "proposal_id": ("proposal", _PROPOSAL),
    "promised_id": ("promised", _PROPOSAL_OR_NULL),
    "accepted_id": ("accepted", _PROPOSAL_OR_NULL),
    "accepted_value": ("value", _FORMS[links.Link | None]),
    "value": ("value", _FORMS[links.Link | None]),
}
_OLDEST: Mapping[type, Mapping[str, tuple[str, _Form]]] = {
    **dict.fromkeys((Prepare, Promise, Accepted, Nack), _OF_PAXOS),
    Accept: {**_OF_PAXOS, "value": ("value", _FORMS[links.Link])},
    Answered: {
        "client": ("client", _Form(wire.Client)),
        "sequence": ("sequence", _INTEGER),
        "at": ("at", _INTEGER),
        "result": ("result", _Form(wire.Result, result_to_plain, parts.result_from_wire)),
    },
    WhereAreYou: {"birth": ("birth", _NAME)},
    IAmAt: {
        "asked_in": ("asked_in", _NAME),
        "birth": ("birth", _NAME),
        "may_have_voted_on": ("voted", _INTEGER),
        "founders": ("founders", _Form(wire.Founders, from_wire=parts.founders_from_wire)),
        "heard": ("heard", _optional(_tuple_of([_INTEGER, _PROPOSAL]))),
        "clock": ("clock", _Form(wire.Seconds | None)),
        "voters": ("voters", _Form(wire.Voters)),
        "stamps": ("stamps", _Form(tuple[wire.SaveCount, ...])),
    },
}
"""
The wire name and wire form of each field, for the messages that existed in the first release.

They are listed here, not derived from the dataclasses, because they must never change.
"""
