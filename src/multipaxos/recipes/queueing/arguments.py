"""Checks the arguments of a task against its annotations, and stores them as a JSON object."""

import json
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from inspect import BoundArguments, Parameter, Signature, signature, unwrap
from typing import Any, get_type_hints

import msgspec

from multipaxos.objects.codecs.typed import TypedCodec
from multipaxos.recipes.queueing.item import Item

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
        """Return the arguments of the call *text*. Raises TypeError or ValueError."""
        values: Any = {}
        for name, raw in _split_object(text).items():
            if name not in self._codecs:
                raise TypeError(f"the task {self._name!r} has no parameter {name!r}")
            values[name] = self._codecs[name].decode_and_track(name, bytes(raw).decode())
        return BoundArguments(self._signature, values)

    def _encode_one(self, name: str, value: object) -> str:
        codec = self._codecs[name]
        try:
            return codec.encode(name, value)
        except (TypeError, ValueError) as error:
            error.add_note(f"This concerns the argument {name!r} of the task {self._name!r}.")
            raise

    @cached_property
    def _signature(self) -> Signature:
        parameters = [*signature(self._function).parameters.values()]
        return Signature(parameters[1:] if self._takes_item else parameters)

    @cached_property
    def _codecs(self) -> dict[str, TypedCodec]:
        try:
            hints = get_type_hints(unwrap(self._function), include_extras=True)
        except NameError as error:
            raise TypeError(
                f"the annotations of the task {self._name!r} cannot be read: {error}. Define or "
                "import it at the top level of the task's module"
            ) from None
        codecs = {}
        for name, parameter in self._signature.parameters.items():
            hint: Any = hints.get(name, Any)
            if hint is Item:
                raise TypeError(f"to give the task {self._name!r} its item, pass takes_item=True")
            if parameter.kind is Parameter.VAR_POSITIONAL:
                hint = tuple[hint, ...]
            elif parameter.kind is Parameter.VAR_KEYWORD:
                hint = dict[str, hint]
            codecs[name] = TypedCodec(hint)
        return codecs
