"""A dataclass decorator for internal objects on the write path, which must be quick to build."""

from dataclasses import dataclass, field
from typing import TypeVar

from typing_extensions import dataclass_transform

T = TypeVar("T")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def fast_dataclass(cls: type[T]) -> type[T]:
    """
    Make *cls* a dataclass that is frozen for the type checker only.

    A dataclass that is also frozen at run time, as our public classes are, takes three times as
    long to build. Keyword arguments double the time too, so hot code passes fields by position.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)
