"""Checks the arguments of a task against its annotations, and stores them as a JSON object."""

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields
from functools import cached_property, partial
from inspect import BoundArguments, Parameter, Signature, signature, unwrap
from types import SimpleNamespace
from typing import Any, Unpack, get_args, get_origin, get_type_hints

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
        self._check_no_option(keywords)
        try:
            values = self._signature.bind(*arguments, **keywords).arguments
        except TypeError as error:
            raise TypeError(f"the task {self._name!r} cannot be called so: {error}") from None
        members = (
            f"{json.dumps(name, ensure_ascii=False)}:{self._encode_one(name, value)}"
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

    def _encode_one(self, name: str, value: object) -> str:
        codec = self._codecs[name]
        with self._naming_in_errors(name):
            return codec.encode(name, value)

    def _check_no_option(self, keywords: Mapping[str, object]) -> None:
        for name in OPTION_NAMES.intersection(keywords).difference(self._signature.parameters):
            raise TypeError(f"{name} is an option: call {self._name}.using({name}=...).put(...)")

    @cached_property
    def _signature(self) -> Signature:
        parameters = [*signature(self._function, **_LAZY_ANNOTATIONS).parameters.values()]
        return Signature(parameters[1:] if self._takes_item else parameters)

    @cached_property
    def _codecs(self) -> dict[str, TypedCodec]:
        hints = self._read_hints()
        codecs = {}
        for name, parameter in self._signature.parameters.items():
            hint: Any = hints.get(name, Any)
            if hint is Item:
                raise TypeError(f"to give the task {self._name!r} its item, pass takes_item=True")
            if get_origin(hint) in (Unpack, typing_extensions.Unpack):
                (hint,) = get_args(hint)
            elif parameter.kind is Parameter.VAR_POSITIONAL:
                hint = tuple[hint, ...]
            elif parameter.kind is Parameter.VAR_KEYWORD:
                hint = dict[str, hint]
            with self._naming_in_errors(name):
                codecs[name] = TypedCodec(hint)
        return codecs

    def _read_hints(self) -> dict[str, Any]:
        """Evaluate the parameters' annotations. That of the result need not be defined."""
        annotations = {
            name: parameter.annotation
            for name, parameter in self._signature.parameters.items()
            if parameter.annotation is not Parameter.empty
        }
        function = self._function.func if isinstance(self._function, partial) else self._function
        names = getattr(unwrap(function), "__globals__", {})
        try:
            holder = SimpleNamespace(__annotations__=annotations)
            return get_type_hints(holder, names, include_extras=True)
        except NameError as error:
            raise TypeError(
                f"the annotations of the task {self._name!r} cannot be read: {error}. Define or "
                "import it at the top level of the task's module"
            ) from None

    @contextmanager
    def _naming_in_errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except (TypeError, ValueError) as error:
            error.add_note(f"This concerns the argument {name!r} of the task {self._name!r}.")
            raise
