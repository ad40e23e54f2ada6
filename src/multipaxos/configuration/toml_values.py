"""Checks the tables of a configuration with msgspec; errors name the key and what it must be."""

import re
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta

from multipaxos.configuration.address import ConfigError

SECONDS_MAX = 3600.0
INTEGER_MAX = 10**9

Flag = Annotated[bool, Meta(description="true or false")]
Text = Annotated[str, Meta(min_length=1, description="a string in quotes")]
FileName = Annotated[str, Meta(min_length=1, description="the name of a file, in quotes")]
Seconds = Annotated[
    float, Meta(gt=0, le=SECONDS_MAX, description=f"a number above 0 and at most {SECONDS_MAX:g}")
]


def whole_number(minimum: int, maximum: int = INTEGER_MAX) -> Meta:
    """Return the annotation of an integer from *minimum* to *maximum*."""
    return Meta(ge=minimum, le=maximum, description=f"a whole number from {minimum} to {maximum}")


class Table(msgspec.Struct, forbid_unknown_fields=True):
    """
    The keys of one table. The *description* of each key's type completes "it must be ...".

    Defaults are not checked, so an empty string stands for a key that was left out. A table within
    a table has the type ``Any``, and is read by a call of its own.
    """


T = TypeVar("T", bound=Table)


def read_table(value: object, key: str, schema: type[T], *, has_secrets: bool = False) -> T:
    """Return the table *key*, or raise ConfigError. Errors show no value if it *has_secrets*."""
    try:
        return msgspec.convert(value, schema)
    except msgspec.ValidationError as error:
        raise ConfigError(_explain(error, value, key, schema, has_secrets=has_secrets)) from None


def _explain(
    error: msgspec.ValidationError, table: Any, key: str, schema: type[Table], *, has_secrets: bool
) -> str:
    """Say what msgspec has found, in the terms of a configuration file."""
    prefix = f"{key}." if key else ""
    types = {field.name: field.type for field in msgspec.structs.fields(schema)}
    if match := re.fullmatch(r"(?s)Object contains unknown field `(.*)`", str(error)):
        return f"{prefix}{match[1]} is not a known key; the keys are {', '.join(types)}"
    if match := re.fullmatch(r"Object missing required field `(\w+)`", str(error)):
        return f"{prefix}{match[1]} is missing: it must be {_describe(types[match[1]])}"
    if match := re.search(r" - at `\$\.(\w+)[^`]*`$", str(error)):
        message, value = f"{prefix}{match[1]} must be {_describe(types[match[1]])}", table[match[1]]
    else:
        message, value = f"[{key}] must be a table", table
    return message if has_secrets else f"{message}, not {value!r}"


def _describe(annotated: Any) -> str:
    return str(annotated.__metadata__[-1].description)
