"""Unusual arguments of Redis commands, found by fuzzing. The expected replies are Redis 7.2's."""

from random import Random
from typing import Any

import pytest
from harness.virtual.request_paths import NON_ATOMIC_PATHS, SimulatedStore, wrap_in_script

from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    RedisCommandGenerator,
)
from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.maps import Map
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts import text_of

LOOKALIKES = str.maketrans("IS", "\u0131\u017f")
"""Maps I and S to non-ASCII letters that ``str.upper`` turns back into I and S."""
MACHINE_V7 = Dictionary().of_version(7)


def replies_to(lines: str) -> list[Any]:
    """Return the replies of a new server to the commands between the semicolons."""
    return SimulatedStore().send([tuple(line.encode().split()) for line in lines.split(";")])


def with_lookalikes(name: str) -> set[Command]:
    """Return valid commands of this *name*, each with one option spelled with a lookalike."""
    generator = RedisCommandGenerator(Random(name), COMMANDS)
    usage = COMMANDS[name].usage.partition(" ")[2]
    generated = (
        MACHINE_V7.dated(tuple(map(text_of, generator.command(name))), 1) for _ in range(30)
    )
    return {
        (*command[:index], argument.translate(LOOKALIKES), *command[index + 1 :])
        for command in generated
        if MACHINE_V7.refusal(command) is None
        for index, argument in enumerate(command)
        if index
        and argument.isupper()
        and argument in usage
        and argument.translate(LOOKALIKES) != argument
    }


def test_an_option_with_a_unicode_lookalike_is_refused_since_version_8() -> None:
    commands = [command for name in MACHINE_V7.forms for command in with_lookalikes(name)]

    assert len({command[0] for command in commands}) > 35
    assert [command for command in commands if Dictionary().refusal(command) is None] == []
    assert [command for command in commands if MACHINE_V7.refusal(command) is not None] == []


@pytest.mark.parametrize(
    "line",
    [
        "SET a 1",
        "PING",
        "COMMAND LIST",
        "COMMAND LIST FILTERBY PATTERN a",
        "MULTIPAXOS STALE STRLEN a",
        # Our own commands: a read without consensus, and a subscription to changes.
        "MULTIPAXOS WATCH 0 0 PREFIX a",
    ],
)
def test_a_command_name_with_a_unicode_lookalike_is_refused(line: str) -> None:
    arguments = line.split()
    index = max(
        position
        for position, argument in enumerate(arguments)
        if argument.translate(LOOKALIKES) != argument
    )
    arguments[index] = arguments[index].translate(LOOKALIKES)
    command = tuple(map(str.encode, arguments))

    direct_reply, (in_script,) = SimulatedStore().send([command, wrap_in_script([command])])

    assert direct_reply.startswith(("ERR unknown", SYNTAX_ERROR))
    assert in_script.startswith("ERR")


# The command is sent as plain Redis, or with a request id for deduplicating retries.
@pytest.mark.parametrize("path", ["alone", "with an id"])
@pytest.mark.parametrize(
    "line, reply",
    [
        ("XREADGROUP COUNT 1 GROUP g c STREAMS s >", [[b"s", [[b"1-0", [b"a", b"b"]]]]]),
        ("XREADGROUP BLOCK 9 GROUP g c COUNT 1 STREAMS s >", [[b"s", [[b"1-0", [b"a", b"b"]]]]]),
        ("XREADGROUP NOACK COUNT 1 GROUP g COUNT STREAMS s 0", [[b"s", []]]),
        ("XTRIM s LIMIT 0 MAXLEN ~ 0", 2),
    ],
)
def test_options_may_precede_a_required_clause(path: str, line: str, reply: Any) -> None:
    store = SimulatedStore()
    setup = b"XADD s 1 a b;XADD s 2 c d;XGROUP CREATE s g 0"
    store.send([tuple(setup_line.split()) for setup_line in setup.split(b";")])

    assert NON_ATOMIC_PATHS[path](store, [tuple(line.encode().split())]) == [reply]
    assert MACHINE_V7.apply(Map(), tuple(line.split()))[1] == Failure(SYNTAX_ERROR)


@pytest.mark.parametrize("options", ["SAMPLES", "SAMPLES -1", "OTHER 1"])
def test_the_options_of_memory_are_checked(options: str) -> None:
    command = tuple(f"MEMORY USAGE a {options}".split())

    assert Dictionary().apply(Map(a="1"), command)[1] == Failure(SYNTAX_ERROR)
    assert MACHINE_V7.apply(Map(a="1"), command)[1] == 2


def test_memory_has_only_one_subcommand_in_each_version() -> None:
    """A log of version 7 may contain another subcommand, which must fail on replay as it did."""
    for machine in (Dictionary(), MACHINE_V7):
        _, result = machine.apply(Map(a="1"), ("MEMORY", "STATS", "a"))

        assert result == Failure("ERR unknown subcommand 'STATS'.")


@pytest.mark.parametrize("line", ["WATCH", "MULTI x", "DISCARD x", "RESET x"])
def test_a_wrong_number_of_arguments_discards_a_transaction(line: str) -> None:
    *_, refused, exec_reply, value = replies_to(f"MULTI;SET a 1;{line};EXEC;GET a")

    assert (refused[:16], exec_reply[:9], value) == ("ERR wrong number", "EXECABORT", None)


def test_exec_with_an_argument_ends_its_transaction() -> None:
    *_, exec_reply, value = replies_to("MULTI;SET a 1;EXEC now;GET a")

    assert (exec_reply[:9], value) == ("EXECABORT", None)


def test_a_client_name_must_be_ascii() -> None:
    (reply,) = SimulatedStore().send([(b"CLIENT", b"SETNAME", b"a\xff")])

    assert reply.startswith("ERR Client names cannot contain")


def test_config_get_takes_patterns() -> None:
    by_pattern, by_name, too_many = replies_to(
        "CONFIG GET MAXMEMORY* sa?e;CONFIG GET maxmemory maxmemory-policy save;CONFIG GET "
        + f"{'?' * 100} " * 100
    )

    assert (by_pattern, len(by_name)) == (by_name, 6)
    assert too_many.startswith("REFUSED")
