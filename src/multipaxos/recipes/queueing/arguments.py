"""Checks the arguments of a task against its annotations, and stores them as a JSON object."""

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields
from functools import cached_property, partial
from inspect import BoundArguments, Parameter, Signature, signature, unwrap
from types import SimpleNamespace
from typing import Any, NotRequired, Required, Unpack, get_args, get_origin, get_type_hints

import msgspec
import typing_extensions

from multipaxos.objects.codecs.typed import TypedCodec
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.options import PutOptions
from multipaxos.recipes.queueing.outcomes import CannotStartError

OPTION_NAMES = frozenset(field.name for field in fields(PutOptions))

_LAZY_ANNOTATIONS: dict[str, Any] = {}
if sys.version_info >= (3, 14):
    from annotationlib import Format

    _LAZY_ANNOTATIONS["annotation_format"] = Format.FORWARDREF

_split_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class ArgumentCodec:
    """
    The codec for the calls of *function*, the task *name*. Each argument is stored by its name.

    The annotations are read at the first use, because they may name a class that is defined later.
    """

    def __init__(self, function: Callable[..., object], name: str, *, takes_item: bool) -> None:
        self._function = function
        self._name = name
        self._takes_item = takes_item

    def encode(self, arguments: Sequence[object], keywords: Mapping[str, object]) -> str:
        """Return the JSON of a call. Raises TypeError or ValueError."""
        for name in OPTION_NAMES.intersection(keywords).difference(self._signature.parameters):
            raise TypeError(f"{name} is an option: call {self._name}.using({name}=...).put(...)")
        codecs = self._codecs
        try:
            values = self._signature.bind(*arguments, **keywords).arguments
        except TypeError as error:
            raise TypeError(f"the task {self._name!r} cannot be called so: {error}") from None
        members = (
            f"{json.dumps(name, ensure_ascii=False)}:{self._encode_one(codecs[name], name, value)}"
            for name, value in values.items()
        )
        return "{" + ",".join(members) + "}"

    def decode(self, text: str) -> BoundArguments:
        """Return the arguments of the call *text*. Raises CannotStartError or ValueError."""
        values: Any = {}
        for name, raw in _split_object(text).items():
            if name not in self._codecs:
                raise CannotStartError(f"the task {self._name!r} has no parameter {name!r} here")
            values[name] = self._codecs[name].decode_and_track(name, bytes(raw).decode())
        return BoundArguments(self._signature, values)

    def _encode_one(self, codec: TypedCodec, name: str, value: object) -> str:
        with self._naming_in_errors(name):
            return codec.encode(name, value)

    @cached_property
    def _signature(self) -> Signature:
        """The parameters that ``put`` fills, with their annotations evaluated."""
        declared = [*signature(self._function, **_LAZY_ANNOTATIONS).parameters.values()]
        parameters: list[Parameter] = []
        try:
            for parameter in declared[1:] if self._takes_item else declared:
                hint = self._evaluate(parameter.annotation)
                is_unpacked = get_origin(hint) in (Unpack, typing_extensions.Unpack)
                if is_unpacked and parameter.kind is Parameter.VAR_KEYWORD:
                    parameters += _keys_as_parameters(*get_args(hint))
                else:
                    parameters.append(parameter.replace(annotation=hint))
        except NameError as error:
            raise TypeError(
                f"the annotations of the task {self._name!r} cannot be read: {error}. Define or "
                "import it at the top level of the task's module"
            ) from None
        return Signature(parameters)

    def _evaluate(self, annotation: object) -> Any:
        """Evaluate one annotation, so that the one of the function's result need not be defined."""
        function = self._function.func if isinstance(self._function, partial) else self._function
        names = getattr(unwrap(function), "__globals__", {})
        holder = SimpleNamespace(__annotations__={"hint": annotation})
        hint = get_type_hints(holder, names, include_extras=True)["hint"]
        return Any if hint is Parameter.empty else hint

    @cached_property
    def _codecs(self) -> dict[str, TypedCodec]:
        codecs = {}
        for name, parameter in self._signature.parameters.items():
            hint: Any = parameter.annotation
            if parameter.kind is Parameter.VAR_POSITIONAL:
                hint = tuple[hint, ...]
            elif parameter.kind is Parameter.VAR_KEYWORD:
                hint = dict[str, hint]
            if hint is Item:
                raise TypeError(f"to give the task {self._name!r} its item, pass takes_item=True")
            with self._naming_in_errors(name):
                codecs[name] = TypedCodec(hint)
        return codecs

    @contextmanager
    def _naming_in_errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except (TypeError, ValueError) as error:
            error.add_note(f"This concerns the argument {name!r} of the task {self._name!r}.")
            raise


def _keys_as_parameters(typed_dict: Any) -> Iterator[Parameter]:
    """Yield the parameters for which ``**keywords: Unpack[typed_dict]`` stands."""
    for name, declared in get_type_hints(typed_dict, include_extras=True).items():
        hint, is_required = declared, name in typed_dict.__required_keys__
        if get_origin(declared) in (Required, NotRequired):
            (hint,), is_required = get_args(declared), get_origin(declared) is Required
        default = Parameter.empty if is_required else None
        yield Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=hint)
