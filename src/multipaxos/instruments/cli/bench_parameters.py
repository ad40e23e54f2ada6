"""Option types that only ``multipaxos bench`` has."""

import re
import shlex
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from multipaxos.cli.connections import read_via
from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import Parsed, host_and_port, must_be, real_number
from multipaxos.client.addresses import Addresses

LIST_LENGTH_MAX = 20
T = TypeVar("T")

share = real_number("a number from 0 to 1, such as 0.5", lambda share: 0 <= share <= 1)


def list_of(one: Parsed[T]) -> Parsed[tuple[T, ...]]:
    """Return the type of a comma-separated list of *one*; repeated values count once."""

    def values(text: str, name: str) -> tuple[T, ...]:
        parts = text.split(",")
        if len(parts) > LIST_LENGTH_MAX:
            raise BadInputError(f"{name} takes at most {LIST_LENGTH_MAX} values, not {len(parts)}")
        return tuple(dict.fromkeys(one.parse(part.strip(), name) for part in parts))

    return Parsed(values)


@Parsed
def addresses(text: str, name: str) -> Addresses:
    """Parse a comma-separated list of server addresses."""
    via = read_via(text)
    found = list_of(host_and_port).parse(",".join(via.servers), name)
    return replace(via, servers=tuple(map(str, found)))


@Parsed
def setting(text: str, name: str) -> tuple[str, str]:
    """Parse a setting's name and value."""
    found = re.fullmatch(r"([a-z_]{1,64})=(-?[0-9.]{1,64}(?:e-?[0-9]{1,9})?)", text)
    with suppress(ValueError):
        if found is not None:
            # TOML has no .5 and no 007.
            whole = found[2].removeprefix("-").isdigit()
            return found[1], repr(int(found[2]) if whole else float(found[2]))
    raise must_be(name, "a name and a number, as in lease_seconds=2", text)


@Parsed
def words(text: str, name: str) -> tuple[str, ...]:
    """Split the arguments of another command, as a shell would."""
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise BadInputError(f"{name} is not valid shell syntax: {str(error).lower()}.") from error
