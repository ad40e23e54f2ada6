"""
Checks that the fields of a message between servers have types and values that can be encoded.

The codec derives a message's wire format from the types of its fields. The simulator and the model
checker encode nothing, so they check messages here, and refuse what real servers could not send.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from functools import lru_cache
from math import isfinite
from types import NoneType, UnionType
from typing import Annotated, Any, TypeAlias, Union, get_args, get_origin, get_type_hints

from composable_paxos import LOWEST, ProposalID
from multipaxos.chain.links import DecidedLink, Founding, Link, RequestID, Snapshot, Update
from multipaxos.chain.proxy_sessions import PROXY_CLIENT_PREFIX
from multipaxos.machines.charter import UID_PATTERN

INTEGER_MAX = 2**53 - 1
"""The largest integer that is safe in any JSON parser."""
NUMBER_MAX = 10**9
"""The highest proposal number: eleven days of a thousand rounds a second on one link."""
CLIENT_LENGTH_MAX = 40
# The client id of our Redis proxy has a prefix that no other client may use.
CLIENT_PATTERN = rf"\A{PROXY_CLIENT_PREFIX}?[A-Za-z0-9_.:-]{{1,{CLIENT_LENGTH_MAX}}}\Z"

SCALARS = (bool, int, float, str)
PROTOCOL_TYPES: tuple[Any, ...] = (
    ProposalID,
    RequestID,
    Update,  # A client's request.
    Link,
    Founding,  # Link 0, which bootstraps a chain.
    DecidedLink,
    Snapshot,
)
"""The protocol's own types that a field may have. Each has its encoding in the codec."""

_ALLOWED_TYPES_TEXT = (
    "bool, int, float, str, ProposalID, RequestID, Update, Link, Snapshot, tuple[X, Y], "
    "tuple[X, ...] or X | None"
)
_SURROGATE = re.compile("[\ud800-\udfff]")


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Narrows a field of a built-in message on the wire: ``Annotated[int, Limits(ge=0)]``."""

    ge: int | None = None
    le: int | None = None
    min_length: int | None = None


Natural: TypeAlias = Annotated[int, Limits(ge=0, le=INTEGER_MAX)]


@lru_cache
def field_types(cls: type) -> Mapping[str, Any]:
    """Return the type of each field of the dataclass *cls*."""
    hints = get_type_hints(cls, include_extras=True)
    return {field.name: hints[field.name] for field in fields(cls)}


def without_none(hint: Any) -> Any:
    """Return ``X`` if *hint* is ``X | None``; otherwise None."""
    options = get_args(hint)
    if get_origin(hint) not in (Union, UnionType) or NoneType not in options:
        return None
    other_options = tuple(option for option in options if option is not NoneType)
    return Union[other_options]  # noqa: UP007 - computed


def is_frozen_dataclass(cls: object) -> bool:
    """Return whether *cls* is a frozen dataclass, as every message is."""
    parameters = getattr(cls, "__dataclass_params__", None)
    return isinstance(cls, type) and parameters is not None and bool(parameters.frozen)


@lru_cache
def why_class_unsendable(cls: type) -> str:
    """Return why no message of class *cls* can be sent; empty if they can."""
    name = cls.__name__
    if not is_frozen_dataclass(cls):
        return f"{name} is not a frozen dataclass"
    try:
        hints = field_types(cls)
    except NameError as error:
        return f"a field of {name} has an unknown type: {error}"
    if "type" in hints:
        return f"{name} has a field named 'type', which traces use for the message's name"
    if not all(field.init for field in fields(cls)):
        return f"{name} has a field that its constructor does not take"
    invalid_fields = [field for field, hint in hints.items() if not _is_allowed_type(hint)]
    if invalid_fields:
        return f"the type of {name}.{invalid_fields[0]} must be {_ALLOWED_TYPES_TEXT}"
    return ""


def why_message_unsendable(message: object) -> str:
    """Return why *message* cannot be sent; empty if it can."""
    cls: type = type(message)
    if problem := why_class_unsendable(cls):
        return problem
    for field, hint in field_types(cls).items():
        value = getattr(message, field)
        if not _matches_type(value, hint):
            return f"{cls.__name__}.{field} cannot hold {value!r:.80}"
    return ""


def _is_allowed_type(hint: Any) -> bool:
    origin = get_origin(hint)
    items = get_args(hint)
    if origin is Annotated:
        return _is_allowed_type(items[0])
    if origin is tuple:
        return bool(items) and all(_is_allowed_type(item) for item in items if item is not Ellipsis)
    inner = without_none(hint)
    if inner is not None:
        return _is_allowed_type(inner)
    return hint in (*SCALARS, *PROTOCOL_TYPES)


def _matches_type(value: Any, hint: Any) -> bool:  # noqa: PLR0911 - one case per type
    origin = get_origin(hint)
    items = get_args(hint)
    if origin is Annotated:
        return _matches_type(value, items[0])
    if origin is tuple:
        if not isinstance(value, tuple):
            return False
        if items[-1] is Ellipsis:
            items = items[:1] * len(value)
        return len(items) == len(value) and all(map(_matches_type, value, items))
    inner = without_none(hint)
    if inner is not None:
        return value is None or _matches_type(value, inner)
    if hint in (int, float):
        is_integer = type(value) is int and abs(value) <= INTEGER_MAX
        return is_integer or (hint is type(value) is float and isfinite(value))
    if hint is str:
        return isinstance(value, str) and not _SURROGATE.search(value)
    return isinstance(value, hint) and _is_valid_id(value)


def _is_valid_id(value: object) -> bool:
    """Return whether *value* is within its limits, if it is a proposal's or a request's id."""
    match value:
        case ProposalID(number, uid) if value != LOWEST:  # LOWEST means "no proposal".
            return 1 <= number <= NUMBER_MAX and bool(re.match(UID_PATTERN, uid))
        case RequestID(client, sequence):
            return 0 <= sequence <= INTEGER_MAX and bool(re.match(CLIENT_PATTERN, client))
        case Update(request_id=request_id):
            return _is_valid_id(request_id)
        case _:
            return True


def is_client_id(text: str) -> bool:
    """Return whether *text* can name a client: 1 to 40 letters, digits, ``_-.:``."""
    return re.search(CLIENT_PATTERN, text) is not None and text[0] != PROXY_CLIENT_PREFIX
