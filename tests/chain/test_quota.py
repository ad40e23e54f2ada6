"""Tests the quota, which refuses exactly those writes that would make the state too large."""

from dataclasses import replace
from typing import Any, ClassVar

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.chain.support import CLUSTER_CONFIG, applied_commands, link_with_updates, make_request_id
from typing_extensions import override

from multipaxos.chain.ledger import LinkEffect, apply_link
from multipaxos.chain.links import Chosen, Snapshot, Update
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Rules
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.quota import (
    ENTRY_BYTES,
    MIB,
    is_over_quota,
    measure_state,
    size_of,
)
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_conditional_transaction, pack_pipeline
from multipaxos.machines.state_machine import (
    Command,
    CommandForm,
    Result,
    State,
    StateMachine,
    apply_safely,
    changes_of,
)
from multipaxos.machines.texts import text_of
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

MACHINE = find_machine("dictionary")
FULL_STATE = Map({"big": "x" * (MIB - 2 * ENTRY_BYTES - len("bigk12")), "k": "12"})


def apply(state: State, command: Command, quota_mib: int = 1) -> tuple[LinkEffect, Result]:
    """Return the effect of a link with *command*, and the command's result."""
    rules = Rules(sessions_max=9, machine_version=3, quota_mib=quota_mib)
    before = Snapshot(value=state, charter=replace(CLUSTER_CONFIG, rules=rules))
    link = link_with_updates(Update(request_id=make_request_id(), command=command, since=1))
    effect = apply_link(before, 1, link, machine=MACHINE, sessions_max=9)
    ((_, outcome),) = effect.outcomes
    assert isinstance(outcome, Chosen)
    return effect, outcome.result


@pytest.mark.parametrize(
    "command",
    [
        "SET n 1",
        "SET k 123",
        "SET k 1é",
        "APPEND k 3",
        "INCRBY k 88",
        "SETRANGE k 2 x",
        "RENAME k kk",
    ],
)
def test_a_write_that_would_exceed_the_quota_changes_nothing(command: str) -> None:
    arguments = tuple(command.split())
    effect, result = apply(FULL_STATE, arguments)

    assert size_of(FULL_STATE) == MIB
    assert is_over_quota(result)
    assert (effect.snapshot.value, applied_commands(effect)) == (FULL_STATE, ())
    assert (
        applied_commands(apply(FULL_STATE, arguments, quota_mib=2)[0])
        == applied_commands(apply(FULL_STATE, arguments, quota_mib=0)[0])
        == (arguments,)
    )


@pytest.mark.parametrize(
    "command",
    ["GET k", "DEL k", "FLUSHALL", "SET k 34 EX 5", "INCR k", "EXPIREAT k 9 NOW 1", "SET big x"],
)
@pytest.mark.parametrize(
    "state", [FULL_STATE, FULL_STATE.set("more", "x" * MIB)], ids=["at", "above"]
)
def test_commands_that_do_not_grow_the_state_still_run(command: str, state: State) -> None:
    """A state can exceed the quota if the quota was set later."""
    arguments = tuple(command.split())
    effect, result = apply(state, arguments)

    assert (effect.snapshot.value, result) == MACHINE.apply(state, arguments)


def test_the_commands_of_a_pipeline_are_refused_one_by_one() -> None:
    """The commands may come from different clients."""
    commands: list[Command] = [("SET", "n", "1" * 9), ("DEL", "k"), ("SET", "m", "1"), ("GET", "n")]

    effect, results = apply(FULL_STATE, pack_pipeline(commands, reads=False))

    assert isinstance(results, tuple)
    assert is_over_quota(results[0])
    assert results[1:] == (1, True, None)
    assert changes_of(applied_commands(effect), FULL_STATE, MACHINE) == (("k", None), ("m", "1"))


def test_a_transaction_is_refused_as_a_whole() -> None:
    move_commands: list[Command] = [("SET", "n", "12"), ("DEL", "k")]

    effect, result = apply(
        FULL_STATE, pack_conditional_transaction([], [*move_commands, ("SET", "m", "1")])
    )

    assert is_over_quota(result)
    assert effect.snapshot.value is FULL_STATE
    assert apply(FULL_STATE, pack_conditional_transaction([], move_commands))[1] == (True, 1)


@pytest.mark.parametrize("template", [("SETRANGE", "2000000", "x"), ("INCRBYFLOAT", "1e4900")])
def test_a_transaction_far_beyond_the_quota_is_not_attempted(template: Command) -> None:
    """These transactions would need 40 GB and 100 MB."""
    commands = [(template[0], str(number), *template[1:]) for number in range(20_000)]

    assert is_over_quota(apply(Map(), pack_conditional_transaction([], commands))[1])


@pytest.mark.parametrize(
    "quota_mib, remembered", [(2, (13, RESULT_TOO_LARGE)), (0, RESULT_TOO_LARGE)]
)
def test_a_transactions_short_results_are_remembered(quota_mib: int, remembered: Result) -> None:
    """A chain without a quota must behave like the second release, which keeps no such results."""
    effect, _ = apply(
        FULL_STATE, pack_conditional_transaction([], [("INCR", "k"), ("GET", "big")]), quota_mib
    )

    assert effect.snapshot.sessions["client"].result == remembered


keys = st.sampled_from(["", "a", "é"])
commands = st.one_of(
    st.tuples(st.sampled_from(["SET", "APPEND", "GETSET"]), keys, st.text(max_size=3)),
    st.tuples(st.sampled_from(["DEL", "INCR", "SET"]), keys),
    st.tuples(st.just("RENAME"), keys, keys),
    st.tuples(st.just("EXPIRE"), keys, st.sampled_from(["0", "9"])),
    st.just(("FLUSHALL",)),
)


@pytest.mark.no_coverage
@given(
    st.sampled_from(["dictionary", "register"]),
    st.lists(st.lists(commands, min_size=1, max_size=3), max_size=6),
)
def test_the_size_depends_only_on_the_state(kind: str, pipelines: list[list[Command]]) -> None:
    """A server that has just loaded the state must refuse the same writes as its peers."""
    machine = find_machine(kind)
    measured = measure_state(machine.initial())

    for pipeline in pipelines:
        measured = apply_within_quota(
            1, machine, measured, pack_pipeline(pipeline, reads=False), time=0
        )[0]
        assert measured == measure_state(measured.state)


@pytest.mark.slow
@given(
    st.sampled_from(["dictionary", "register"]),
    st.dictionaries(keys, st.sampled_from(["", "é", ("text", 5)]), min_size=2),
    st.lists(st.tuples(st.just("SET"), keys | st.just("k" * 4097), keys) | commands, min_size=1),
)
def test_writes_within_the_quota_do_what_the_machine_does(
    kind: str, entries: dict[str, State], commands: list[Command]
) -> None:
    """Plain SETs take a shortcut, alone or in a pipeline."""
    machine = find_machine(kind)
    state = Map(entries)

    for command in (
        commands[0],
        pack_pipeline(commands[:2], reads=False),
        pack_pipeline(commands, reads=False),
    ):
        after, result, _, _ = apply_within_quota(1, machine, measure_state(state), command, time=0)
        assert (after.state, result) == apply_safely(machine, state, command)


class Log(StateMachine):
    """A state machine with a nested state and no keys. ``forms`` declares its commands."""

    kind = "log"
    forms: ClassVar = {"ADD": CommandForm(usage="ADD text", arguments_min=1, arguments_max=1)}

    @override
    def initial(self) -> Any:
        return ()

    @override
    def apply(self, state: Any, command: Command) -> tuple[Any, Result]:
        return (*state, Map({"text": command[1], "seen": None})), True


def test_a_custom_machine_has_a_quota_too() -> None:
    machine = PipelinedMachine(Log())
    add = ("ADD", "x" * (MIB // 2))

    state, result, _, _ = apply_within_quota(1, machine, measure_state(()), add, time=0)

    assert result is True
    assert is_over_quota(apply_within_quota(1, machine, state, add, time=0)[1])


@pytest.mark.parametrize(
    "command, size",
    [
        (("SET", "é", "é"), 128 + 4),
        (("SET", "k", "v", "EX", "9"), 128 + 2),
        (("SET", text_of(b"\xff" * 10), ""), 128 + 40),
    ],
)
def test_a_string_counts_as_the_manual_says(command: Command, size: int) -> None:
    """Sizes are in UTF-8, without the expiry time. An invalid byte in a key counts as four."""
    assert size_of(MACHINE.apply(Map(), command)[0]) == size


@pytest.mark.parametrize(
    "name, element, size",
    [("RPUSH", "{}", 13), ("SADD", "{}", 22), ("HSET", "{} v", 23), ("ZADD", "1 {}", 70)],
)
def test_an_element_counts_about_as_the_manual_says(name: str, element: str, size: int) -> None:
    arguments = " ".join(element.format(f"{number:010}") for number in range(1000)).split()

    state, _ = MACHINE.apply(Map(), (name, "k", *arguments))

    assert size_of(state) / 1000 == pytest.approx(size, abs=2)


def test_an_item_of_a_tuple_counts_eight_bytes_beside_its_text() -> None:
    assert size_of(("ab", "é", 7)) - size_of(("ab",)) == 2 + 2 * 8
