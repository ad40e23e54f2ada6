"""Tests the register, and its upgrade from the first release."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.chain.support import (
    INITIAL_MEMBERS,
    LINK_0_WITHOUT_SETTINGS,
    ManualReplica,
    link_with_updates,
    make_request_id,
    stored_state,
)

from multipaxos.chain.links import Snapshot, Update
from multipaxos.machines.charter import first_charter_command
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.maps import Map
from multipaxos.machines.register import FirstRegister, Register
from multipaxos.machines.state_machine import (
    Command,
    CommandForm,
    Failure,
    StateMachine,
    apply_safely,
)

MACHINE = Register()

KEYLESS_COMMANDS = st.sampled_from(
    [("SET", "x"), ("SET", "y"), ("GET",), ("CAS", "x"), ("CAS", "x", "y")]
)
KEYED_COMMANDS = st.sampled_from(
    [
        *(("SET", "a", "1"), ("GET", "a"), ("CAS", "a", "1", "2"), ("DEL", "a"), ("INCR", "a")),
        *(("MSET", "a", "3", "b", "4"), ("MGET", "a", "b"), ("SET", "b", "5", "GET"), ("DEL", "b")),
    ]
)


def results_of(machine: StateMachine, commands: list[Command]) -> list[object]:
    state = machine.initial()
    results: list[object] = []
    for command in commands:
        state, result = apply_safely(machine, state, command)
        results.append(result)
    return results


@given(st.lists(st.one_of(KEYLESS_COMMANDS, KEYED_COMMANDS)))
def test_the_register_also_holds_values_by_key(commands: list[Command]) -> None:
    by_key = [command for command in commands if len(MACHINE.keys(command)[0])]
    keyless = [command for command in commands if command not in by_key]

    results = dict(enumerate(results_of(MACHINE, commands)))

    keyless_results = [results[i] for i, command in enumerate(commands) if command in keyless]
    keyed_results = [results[i] for i, command in enumerate(commands) if command in by_key]
    assert keyless_results == results_of(FirstRegister(), keyless)
    assert keyed_results == results_of(Dictionary(), by_key)


@pytest.mark.no_coverage
@given(st.lists(st.one_of(KEYLESS_COMMANDS, KEYED_COMMANDS)))
def test_apply_all_equals_applying_each_command(commands: list[Command]) -> None:
    state = MACHINE.initial()
    results = []
    for command in commands:
        state, result = apply_safely(MACHINE, state, command)
        results.append(result)

    assert MACHINE.apply_all(MACHINE.initial(), commands) == (state, tuple(results))


def test_a_lone_value_is_stored_as_a_plain_string() -> None:
    one_value, _ = MACHINE.apply(None, ("SET", "hello"))
    two_values, _ = MACHINE.apply(one_value, ("SET", "greeting", "hi"))
    after_delete, _ = MACHINE.apply(two_values, ("DEL", "greeting"))

    assert (one_value, two_values, after_delete) == (
        "hello",
        Map({"": "hello", "greeting": "hi"}),
        "hello",
    )
    assert [MACHINE.summary(state) for state in (None, one_value, two_values)] == [
        None,
        "hello",
        "2 keys",
    ]


@pytest.mark.parametrize(
    "command, expected_error",
    [
        (("SET",), "ERR wrong number of arguments for 'set' command"),
        (("SET", "a", "b", "c"), "ERR syntax error"),
        (("GET", "a", "b"), "ERR wrong number of arguments for 'get' command"),
        (("CAS",), "ERR wrong number of arguments for 'cas' command"),
        (("FCALL", "a", "b"), "ERR unknown command 'FCALL'"),
    ],
)
def test_a_malformed_command_is_refused(command: Command, expected_error: str) -> None:
    assert MACHINE.refusal(command) == expected_error


def test_watchers_see_changes_with_and_without_a_key() -> None:
    for before, command, changes in (
        (None, ("SET", "x"), ((None, "x"),)),
        ("x", ("SET", "a", "1"), (("a", "1"),)),
        (Map({"": "x", "a": "1"}), ("SET", "y"), ((None, "y"),)),
        (Map({"": "x", "a": "1"}), ("FLUSHALL",), ((None, None), ("a", None))),
    ):
        after, _ = MACHINE.apply(before, command)
        assert MACHINE.changes(before, after, command) == changes


def _updates(*commands: Command) -> list[Update]:
    """Return a client request for each command, first sent while link 1 was in progress."""
    return [
        Update(request_id=make_request_id(1, f"client-{number}"), command=command, since=1)
        for number, command in enumerate(commands)
    ]


@pytest.mark.parametrize(
    "machine, before, keyed",
    [(Register(), "hello", ("SET", "a", "1")), (Dictionary(), Map(b="2"), ("SETNX", "a", "1"))],
)
def test_an_old_chain_upgrades_its_machine_with_its_first_configuration(
    machine: StateMachine, before: object, keyed: Command
) -> None:
    """Until then, some servers may still run a release that lacks the new commands."""
    server = ManualReplica(
        state=stored_state(founding=LINK_0_WITHOUT_SETTINGS, snapshot=Snapshot(value=before)),
        machine=PipelinedMachine(machine),
    )
    begin = first_charter_command(INITIAL_MEMBERS, server.replica.first_rules())
    early, change, late = _updates(keyed, begin, keyed)

    server.decide(link_with_updates(early))
    between = server.replica.snapshot.value
    server.decide(link_with_updates(change))
    server.decide(link_with_updates(late))

    assert between == before
    assert MACHINE.apply(server.replica.snapshot.value, ("GET", "a"))[1] == "1"


def test_a_subclass_of_a_built_in_machine_has_its_own_versions() -> None:
    class Mine(Dictionary):
        kind = "mine"
        forms = {**Dictionary.forms, "SING": CommandForm(usage="SING")}  # noqa: RUF012

    assert (Mine.version, Mine.is_built_in) == (1, False)
    previous_version_class = Mine.earlier
    assert previous_version_class is None


def test_dictionary_version_1_knows_only_its_own_commands() -> None:
    first = Dictionary().of_version(1)

    assert isinstance(first, FirstDictionary)
    assert apply_safely(first, Map(), ("SETNX", "a", "1")) == (
        Map(),
        Failure("ERR unknown command 'SETNX'"),
    )
