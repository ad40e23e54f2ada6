"""A register keeps one text without a key, and others by key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from immutables import Map
from tests.chain.support import FOUNDERS, FOUNDING, Hand, link_of, request, stored

from multipaxos.chain.links import Snapshot, Update
from multipaxos.machines.charter import begin_command
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.register import FirstRegister, Register
from multipaxos.machines.state_machine import (
    Command,
    CommandForm,
    Failure,
    StateMachine,
    apply_safely,
)

MACHINE = Register()

BARE = st.sampled_from([("SET", "x"), ("SET", "y"), ("GET",), ("CAS", "x"), ("CAS", "x", "y")])
KEYED = st.sampled_from(
    [
        *(("SET", "a", "1"), ("GET", "a"), ("CAS", "a", "1", "2"), ("DEL", "a"), ("INCR", "a")),
        *(("MSET", "a", "3", "b", "4"), ("MGET", "a", "b"), ("SET", "b", "5", "GET"), ("DEL", "b")),
    ]
)


def applied(machine: StateMachine, commands: list[Command]) -> list[object]:
    """Return the results of *commands*, one after the other."""
    state = machine.initial()
    results: list[object] = []
    for command in commands:
        state, result = apply_safely(machine, state, command)
        results.append(result)
    return results


@given(st.lists(st.one_of(BARE, KEYED)))
def test_the_register_also_holds_values_by_key(commands: list[Command]) -> None:
    """No command with a key has to do with the text without one."""
    by_key = [command for command in commands if len(MACHINE.keys(command)[0])]
    bare = [command for command in commands if command not in by_key]

    results = dict(enumerate(applied(MACHINE, commands)))

    assert [results[n] for n, c in enumerate(commands) if c in bare] == applied(
        FirstRegister(), bare
    )
    assert [results[n] for n, c in enumerate(commands) if c in by_key] == applied(
        Dictionary(), by_key
    )


@pytest.mark.uncounted
@given(st.lists(st.one_of(BARE, KEYED)))
def test_apply_all_equals_applying_each_command(commands: list[Command]) -> None:
    """A pipeline has a quicker way, to the same state."""
    state, results = MACHINE.initial(), []
    for command in commands:
        state, result = apply_safely(MACHINE, state, command)
        results.append(result)

    assert MACHINE.apply_all(MACHINE.initial(), commands) == (state, tuple(results))


def test_a_lone_value_is_stored_as_a_plain_string() -> None:
    """A state file shows it as it is; only keys make a map of it."""
    one, _ = MACHINE.apply(None, ("SET", "hello"))
    two, _ = MACHINE.apply(one, ("SET", "greeting", "hi"))
    again, _ = MACHINE.apply(two, ("DEL", "greeting"))

    assert (one, two, again) == ("hello", Map({"": "hello", "greeting": "hi"}), "hello")
    assert [MACHINE.summary(state) for state in (None, one, two)] == [None, "hello", "2 keys"]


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
def test_a_command_without_the_right_form_is_refused(command: Command, fault: str) -> None:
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
def test_an_old_chain_upgrades_its_machine_with_its_first_charter(
    machine: StateMachine, before: object, keyed: Command
) -> None:
    """By then all servers are of this release, and until then none does what others cannot."""
    hand = Hand(
        state=stored(founding=FOUNDING, snapshot=Snapshot(value=before)),
        machine=Pipelined(machine),
    )
    begin = begin_command(FOUNDERS, hand.value.first_rules())
    early, change, late = _updates(keyed, begin, keyed)

    hand.decide(link_of(early))
    between = hand.value.snapshot.value
    hand.decide(link_of(change))
    hand.decide(link_of(late))

    assert between == before
    assert MACHINE.apply(hand.value.snapshot.value, ("GET", "a"))[1] == "1"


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
