"""What is derived from a command's usage line: its arity, key positions and reply shape."""

from math import inf

import pytest

from multipaxos.machines.declaring.command_info import (
    CommandInfo,
    info_by_subcommand,
    info_from_form,
)
from multipaxos.machines.declaring.reply_shapes import PLAIN
from multipaxos.machines.declaring.usage import arguments_max, arguments_min, parse_usage
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.state_machine import CommandForm


@pytest.mark.parametrize(
    "line, minimum, maximum",
    [
        ("A", 0, 0),
        ("A key [NX | EX seconds] [GET]", 1, 4),
        ("A key <NX | EX seconds>", 2, 3),
        ("A [start end [BYTE|BIT]]", 0, 3),
        ("A key [member ...]", 1, inf),
        ("A field value [field value ...] timeout", 3, inf),
        ("A [TYPE type | ID id ...]", 0, inf),
    ],
)
def test_a_usage_line_bounds_the_number_of_arguments(
    line: str, minimum: int, maximum: float
) -> None:
    (parts,) = parse_usage(line).variants

    assert (arguments_min(parts), arguments_max(parts)) == (minimum, maximum)


@pytest.mark.parametrize(
    "line, command_info",
    [
        ("APPEND key value [bytes_max]", CommandInfo(3, 1, 1, 1)),
        ("MSET key value [key value ...]", CommandInfo(-3, 1, -1, 2)),
        ("BLPOP key [key ...] timeout", CommandInfo(-3, 1, -2, 1)),
        ("COPY sourcekey destinationkey [REPLACE]", CommandInfo(-3, 1, 2, 1)),
        ("ZDIFF numkeys key [key ...]", CommandInfo(-3, has_movable_keys=True)),
    ],
)
def test_a_usage_line_determines_arity_and_key_positions(
    line: str, command_info: CommandInfo
) -> None:
    """An argument that the server injects, such as ``bytes_max``, does not count."""
    assert info_by_subcommand([line]) == {"": command_info}


def test_each_subcommand_has_its_own_command_info() -> None:
    assert info_by_subcommand(["A GET key | HELP"]) == {
        "": CommandInfo(-2),
        "GET": CommandInfo(3, 2, 2, 1),
        "HELP": CommandInfo(2),
    }
    assert info_by_subcommand(["A", "A COUNT"])[""] == CommandInfo(-1)


def test_the_info_of_a_custom_command_follows_from_its_command_form() -> None:
    """A form's usage may be any text, and its key positions count arguments from 0."""
    keyed = CommandForm(usage="[", arguments_min=1, arguments_max=None, first_key=0, last_key=-1)

    assert info_from_form(keyed) == CommandInfo(-2, 1, -1, 1)
    assert info_from_form(CommandForm(usage="[")) == CommandInfo(1)


def test_a_reply_shape_applies_only_if_all_its_options_are_given() -> None:
    search = ("GEORADIUSBYMEMBER", "k", "m", "1", "km", "WITHDIST")

    assert COMMANDS[search[0]].reply_shape_for(search) is PLAIN
    assert COMMANDS[search[0]].reply_shape_for((*search, "WITHCOORD")) is not PLAIN
