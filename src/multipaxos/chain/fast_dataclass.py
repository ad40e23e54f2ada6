"""Internal values that every write builds, and that must therefore be quick to build."""

from dataclasses import dataclass, field
from typing import TypeVar

from typing_extensions import dataclass_transform

T = TypeVar("T")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def fast_dataclass(cls: type[T]) -> type[T]:
    """
    Make *cls* a dataclass that is frozen for the type checker only.

    One that is also frozen at run time, as public ones are, takes three times as long to build.
    Keywords double the time too, so code that runs for every event passes the fields in order.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)
