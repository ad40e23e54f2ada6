"""
Derives the wire format of a message from its dataclass.

``FetchPart(at=9, number=1)`` becomes ``{"type":"fetch_part",…,"at":9,"number":1}``. A field at its
default is left out. One whose name the envelope uses gets an underscore: ``"link_"``.
"""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, asdict, fields
from functools import lru_cache
from types import GenericAlias
from typing import Annotated, Any, NamedTuple, get_args, get_origin

import msgspec
from msgspec import Meta, Raw

from composable_paxos import LOWEST, ProposalID
from multipaxos.chain import links
from multipaxos.chain.fields import INTEGER_MAX, Limits, hints_of, without_none
from multipaxos.chain.messages import ChainMessage, snake_name
from multipaxos.runtime.codec import parts, wire

_ENVELOPE = {"type", *wire.Datagram.__struct_fields__, *wire.Datagram.__struct_encode_fields__}
_NULL = b"null"


def _same(value: Any) -> Any:
    return value


class _Form(NamedTuple):
    """A field's type on the wire, and the conversions to and from it."""

    hint: Any
    to_wire: Callable[[Any], Any] = _same
    from_wire: Callable[[Any], Any] = _same


class Format:
    """The *structure* that carries one class of message, and a *decoder* for it alone."""

    def __init__(self, kind: type[ChainMessage]) -> None:
        """Derive the format of *kind*, whose fields must have allowed types."""
        self._kind = kind
        self._fields: list[tuple[str, str, _Form]] = []
        described = []
        for field in fields(kind):
            form, name = (
                _form_of(hints_of(kind)[field.name]),
                field.metadata.get("wire", field.name),
            )
            default = msgspec.NODEFAULT if field.default is MISSING else form.to_wire(field.default)
            details = msgspec.field(name=name + "_" * (name in _ENVELOPE), default=default)
            attribute = f"own_{field.name}"  # It must not hide one of the envelope.
            described.append((attribute, form.hint, details))
            self._fields.append((field.name, attribute, form))
        self.structure: Any = msgspec.defstruct(
            kind.__name__,
            described,
            bases=(wire.Datagram,),
            tag=snake_name(kind),
            kw_only=True,
            namespace={"format": self},
        )
        self.decoder = msgspec.json.Decoder(self.structure)

    def to_wire(self, message: object, head: Mapping[str, Any]) -> Any:
        """Convert *message* to a structure with the envelope's fields *head*."""
        own = {}
        for name, attribute, form in self._fields:
            value = getattr(message, name)
            own[attribute] = value if form.to_wire is _same else form.to_wire(value)
        return self.structure(**head, **own)

    def from_wire(self, datagram: wire.Datagram) -> ChainMessage:
        """Convert *datagram* back to a message."""
        own = {}
        for name, attribute, form in self._fields:
            value = getattr(datagram, attribute)
            own[name] = value if form.from_wire is _same else form.from_wire(value)
        try:
            return self._kind(**own)
        except (AssertionError, ValueError) as error:  # The class checks its own fields.
            raise parts.MalformedDatagramError(str(error)) from error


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
        return _tuple_of(items)
    if hint in _FORMS:
        return _FORMS[hint]
    inner = _form_of(without_none(hint))
    if inner == _Form(inner.hint):
        return _Form(inner.hint | None)
    return _Form(
        inner.hint | None,
        lambda value: None if value is None else inner.to_wire(value),
        lambda value: None if value is None else inner.from_wire(value),
    )


def _tuple_of(items: tuple[Any, ...]) -> _Form:
    if items[-1] is Ellipsis:
        hint, to_wire, from_wire = _form_of(items[0])
        return _Form(
            GenericAlias(tuple, (hint, ...)),
            lambda values: tuple(map(to_wire, values)),
            lambda values: tuple(map(from_wire, values)),
        )
    forms = [_form_of(item) for item in items]
    whole: Any = GenericAlias(tuple, tuple(form.hint for form in forms))
    if all(form == _Form(form.hint) for form in forms):
        return _Form(whole)
    return _Form(
        whole,
        lambda values: tuple(form.to_wire(one) for form, one in zip(forms, values, strict=True)),
        lambda values: tuple(form.from_wire(one) for form, one in zip(forms, values, strict=True)),
    )


def _proposal_from_wire(pair: tuple[int, str]) -> ProposalID:
    """Return the proposal in *pair*, where ``[0,""]`` is LOWEST: null stands for None here."""
    if pair == LOWEST:
        return LOWEST
    try:
        return ProposalID(*msgspec.convert(pair, wire.Proposal))
    except msgspec.ValidationError as error:
        raise parts.MalformedDatagramError(str(error)) from error


_FORMS: Mapping[Any, _Form] = {
    bool: _Form(bool),
    int: _Form(Annotated[int, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)]),
    float: _Form(float),
    str: _Form(str),
    ProposalID: _Form(tuple[int, str], from_wire=_proposal_from_wire),
    links.RequestID: _Form(tuple[wire.Client, wire.Integer], from_wire=links.RequestID._make),
    links.Update: _Form(wire.Update, parts.update_to_wire, parts.update_from_wire),
    links.Founding: _Form(wire.Founding, parts.founding_to_wire, parts.founding_from_wire),
    links.Snapshot: _Form(wire.Snapshot, parts.snapshot_to_wire, parts.snapshot_from_wire),
    links.DecidedLink: _Form(
        tuple[wire.Integer, wire.Link],
        lambda decided: (decided.number, parts.link_to_wire(decided.link)),
        lambda pair: links.DecidedLink(number=pair[0], link=parts.link_from_wire(pair[1])),
    ),
    # A link is encoded once, however many servers it goes to. Raw text cannot be in a union.
    links.Link: _Form(
        Raw, lambda link: Raw(parts.encode_link(link)), lambda raw: parts.decode_link(bytes(raw))
    ),
    links.Link | None: _Form(
        Raw,
        lambda link: Raw(_NULL if link is None else parts.encode_link(link)),
        lambda raw: None if bytes(raw) == _NULL else parts.decode_link(bytes(raw)),
    ),
}
