"""A register keeps one text without a key, and others by key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from immutables import Map
from tests.chain.support import (
    INITIAL_MEMBERS,
    LEGACY_LINK_0,
    ManualReplica,
    link_of,
    request,
    stored_state,
)

from multipaxos.chain.links import Snapshot, Update
from multipaxos.machines.charter import first_charter_command
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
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
    """Return the results of *commands*, one after the other."""
    state = machine.initial()
    results: list[object] = []
    for command in commands:
        state, result = apply_safely(machine, state, command)
        results.append(result)
    return results


@given(st.lists(st.one_of(KEYLESS_COMMANDS, KEYED_COMMANDS)))
def test_the_register_also_holds_values_by_key(commands: list[Command]) -> None:
    """No command with a key has to do with the text without one."""
    by_key = [command for command in commands if len(MACHINE.keys(command)[0])]
    keyless = [command for command in commands if command not in by_key]

    results = dict(enumerate(results_of(MACHINE, commands)))

    assert [results[n] for n, c in enumerate(commands) if c in keyless] == results_of(
        FirstRegister(), keyless
    )
    assert [results[n] for n, c in enumerate(commands) if c in by_key] == results_of(
        Dictionary(), by_key
    )


@pytest.mark.uncounted
@given(st.lists(st.one_of(KEYLESS_COMMANDS, KEYED_COMMANDS)))
def test_apply_all_equals_applying_each_command(commands: list[Command]) -> None:
    """A pipeline has a quicker way, to the same state."""
    state, results = MACHINE.initial(), []
    for command in commands:
        state, result = apply_safely(MACHINE, state, command)
        results.append(result)

    assert MACHINE.apply_all(MACHINE.initial(), commands) == (state, tuple(results))


def test_a_lone_value_is_stored_as_a_plain_string() -> None:
    """A state file shows it as it is; only keys make a map of it."""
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
    "command, fault",
    [
        (("SET",), "ERR wrong number of arguments for 'set' command"),
        (("SET", "a", "b", "c"), "ERR syntax error"),
        (("GET", "a", "b"), "ERR wrong number of arguments for 'get' command"),
        (("CAS",), "ERR wrong number of arguments for 'cas' command"),
        (("FCALL", "a", "b"), "ERR unknown command 'FCALL'"),
    ],
)
def test_a_malformed_command_is_refused(command: Command, fault: str) -> None:
    """With a key or without."""
    assert MACHINE.refusal(command) == fault


def test_watchers_see_changes_with_and_without_a_key() -> None:
    """A change of the text without a key names none."""
    for before, command, changes in (
        (None, ("SET", "x"), ((None, "x"),)),
        ("x", ("SET", "a", "1"), (("a", "1"),)),
        (Map({"": "x", "a": "1"}), ("SET", "y"), ((None, "y"),)),
        (Map({"": "x", "a": "1"}), ("FLUSHALL",), ((None, None), ("a", None))),
    ):
        after, _ = MACHINE.apply(before, command)
        assert MACHINE.changes(before, after, command) == changes


def _updates(*commands: Command) -> list[Update]:
    return [
        Update(request_id=request(1, f"client-{number}"), command=command, since=1)
        for number, command in enumerate(commands)
    ]


@pytest.mark.parametrize(
    "machine, before, keyed",
    [(Register(), "hello", ("SET", "a", "1")), (Dictionary(), Map(b="2"), ("SETNX", "a", "1"))],
)
def test_an_old_chain_upgrades_its_machine_with_its_first_configuration(
    machine: StateMachine, before: object, keyed: Command
) -> None:
    """By then all servers are of this release, and until then none does what others cannot."""
    server = ManualReplica(
        state=stored_state(founding=LEGACY_LINK_0, snapshot=Snapshot(value=before)),
        machine=PipelinedMachine(machine),
    )
    begin = first_charter_command(INITIAL_MEMBERS, server.replica.first_rules())
    early, change, late = _updates(keyed, begin, keyed)

    server.decide(link_of(early))
    between = server.replica.snapshot.value
    server.decide(link_of(change))
    server.decide(link_of(late))

    assert between == before
    assert MACHINE.apply(server.replica.snapshot.value, ("GET", "a"))[1] == "1"


def test_a_subclass_of_a_built_in_machine_has_its_own_versions() -> None:
    """Its chain began with the first, which does its own commands."""

    class Mine(Dictionary):
        kind = "mine"
        forms = {**Dictionary.forms, "SING": CommandForm(usage="SING")}  # noqa: RUF012

    assert (Mine.version, Mine.is_built_in) == (1, False)
    assert Mine.earlier is None


def test_dictionary_version_1_knows_only_its_own_commands() -> None:
    """A server of the first release would not understand the rest."""
    first = Dictionary().of_version(1)

    assert isinstance(first, FirstDictionary)
    assert apply_safely(first, Map(), ("SETNX", "a", "1")) == (
        Map(),
        Failure("ERR unknown command 'SETNX'"),
    )
