"""
Each Redis command is charged for the time and memory that it really uses.

Cost is a deterministic estimate of processor time. Limits on cost therefore bound time and memory.
``populated_state()`` has keys of every type, such as ``s:text`` (a set) and ``r:several`` (a list).
"""

import tracemalloc
from collections.abc import Sized
from functools import partial

import pytest
from harness.allocations import start_tracing
from harness.workloads.cost_search import (
    COPIED_BYTES_PER_COST_UNIT,
    MACHINE,
    REPEATS,
    SMALL_SCALE,
    MeasuredCost,
    costliest_cases,
    decode_and_timestamp,
    measure_cost,
    populated_state,
    repeating_requests,
    sample_costs,
)

from multipaxos.machines.collections.data_types import ELEMENT_BYTES_MAX, Set
from multipaxos.machines.execution import running
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace import cost as cost_model
from multipaxos.machines.keyspace import legacy_cost_limits
from multipaxos.machines.pipelines import pack_conditional_transaction
from multipaxos.machines.state_machine import Command, Failure

FREE_CALLS_PER_ARGUMENT = 100
COST_PER_CALL_MIN = 25
"""Beyond the free Python calls for each argument, every call must be charged this cost."""
UNCHARGED_COPIES_MAX = 4
"""A command may copy one value just before it is charged, but not one value per operand."""
COPIES_PER_FREED_BYTE = 3
"""Deleted data is measured once more. That cost was charged when the data was added."""


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_pays_for_its_work_as_it_goes(name: str) -> None:
    """
    The samples have repeated operands, large elements, extreme counts and slow patterns.

    The costliest samples are then repeated in a transaction, and as the writes of a script.
    """
    samples = [*sample_costs(name)]
    for case, cost in samples:
        assert_cost_covers_usage(
            cost, case.raw_command(SMALL_SCALE), freed_bytes=max(0, -cost.growth_bytes)
        )
    for case in costliest_cases(samples):
        freed_bytes = REPEATS * abs(dict(samples)[case].growth_bytes)
        for request in repeating_requests(case):
            cost = measure_cost(request)

            assert type(cost.result) is tuple, request
            assert_cost_covers_usage(cost, request, freed_bytes=freed_bytes)
            if cost.charged_cost > cost_model.COST_BETWEEN_CHECKS:
                # A server must be able to move such a request to the background.
                keyspace = MACHINE.keyspace_of(populated_state().state, populated_state())
                with pytest.raises(cost_model.AbandonedError):
                    cost_model.abandonable_context(lambda: True).run(
                        running.run_request, MACHINE, keyspace, request
                    )


def assert_cost_covers_usage(cost: MeasuredCost, arguments: Sized, *, freed_bytes: int) -> None:
    """Assert that the request with these *arguments* was charged enough for what it used."""
    charged = cost.charged_cost
    value_bytes = SMALL_SCALE.value_bytes
    free_calls = FREE_CALLS_PER_ARGUMENT * (1 + len(arguments))
    free_bytes = value_bytes / 2 + COPIES_PER_FREED_BYTE * freed_bytes
    assert cost.python_calls <= free_calls + charged / COST_PER_CALL_MIN, arguments
    assert cost.allocated_bytes <= COPIED_BYTES_PER_COST_UNIT * charged + free_bytes, arguments
    assert cost.uncharged_bytes <= UNCHARGED_COPIES_MAX * value_bytes + free_bytes, arguments
    assert cost.growth_bytes <= cost_model.BYTES_PER_COST_UNIT * charged + value_bytes / 2, (
        arguments
    )


def test_an_abandoned_request_raises_instead_of_returning_an_error() -> None:
    """Other servers may finish the request, so abandoning it must never become its result."""
    apply = partial(
        apply_within_quota,
        quota_mib=0,
        machine=PipelinedMachine(MACHINE),
        before=populated_state(),
        command=padded_transaction("SUNION s:text"),
        time=0,
    )

    with pytest.raises(cost_model.AbandonedError):
        cost_model.abandonable_context(lambda: True).run(apply)

    assert type(apply()[1]) is tuple


@pytest.mark.parametrize("command", [("DEL", "k"), ("SET", "k", "short"), ("PEXPIRE", "k", "0")])
def test_removing_long_text_that_is_not_ascii_can_be_abandoned(command: Command) -> None:
    """The string must be encoded to be measured. That is not charged, but it can be slow."""
    keyspace = MACHINE.keyspace_of(populated_state().state, populated_state())
    running.run_request(MACHINE, keyspace, ("SET", "k", "é" * 1000))

    with pytest.raises(cost_model.AbandonedError):
        cost_model.abandonable_context(lambda: True).run(
            running.run_request, MACHINE, keyspace, command
        )


def test_building_a_reply_can_be_abandoned_after_its_cost_was_charged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The server would otherwise build it twice in one event loop iteration, once as a dry run."""
    keyspace = MACHINE.keyspace_of(populated_state().state, populated_state())
    converted: list[object] = []
    running.run_request(MACHINE, keyspace, ("SADD", "k", *map(str, range(2000))))
    monkeypatch.setattr(Set, "_parse_record", converted.append)

    with pytest.raises(cost_model.AbandonedError):
        cost_model.abandonable_context(lambda: bool(converted)).run(
            running.run_request, MACHINE, keyspace, ("SMEMBERS", "k")
        )

    assert len(converted) < 1000


@pytest.mark.parametrize("name, copies", [("RPUSH", 1), ("SADD", 3)])
def test_adding_long_elements_makes_no_concatenated_copy(name: str, copies: int) -> None:
    """A concatenation would be one long step that cannot be interrupted."""
    elements = [str(number).ljust(100_000) for number in range(32)]
    keyspace = MACHINE.keyspace_of(populated_state().state, populated_state())
    start_tracing()
    try:
        added = running.run_request(MACHINE, keyspace, (name, "k", *elements))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert added == len(elements)
    assert peak < copies * sum(map(len, elements))


def padded_transaction(*templates: str) -> Command:
    """
    Return a transaction that repeats *templates*, with a number in place of each #.

    The transaction is padded, because a longer request gets higher limits.
    """
    lines = (
        template.replace("#", str(number))
        for number in range(120 // len(templates))
        for template in templates
    )
    padding = ("EXISTS", *["x" * 4096] * 100)
    return pack_conditional_transaction(
        [], [padding, *(decode_and_timestamp((*line.encode().split(),)) for line in lines)]
    )


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "templates",
    [
        ("COPY text #",),
        ("COPY emoji #", "APPEND # x"),
        ("COPY r:several #",),
        ("SETRANGE # 100000 x",),
        ("SUNIONSTORE # s:binary s:several",),
        ("LRANGE r:several 0 -1",),
        ("HRANDFIELD h:many -1000",),
    ],
    ids=lambda templates: templates[0],
)
def test_padding_a_request_does_not_evade_the_allocation_limit(
    templates: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state machine enforces the limit, so it also protects servers that replay the request."""
    request = padded_transaction(*templates)
    state = populated_state()
    monkeypatch.setattr(running, "ALLOCATED_BYTES_MAX", SMALL_SCALE.value_bytes)
    monkeypatch.setattr(running, "QUICK_COST_MAX", cost_model.COST_BETWEEN_CHECKS)

    start_tracing()
    after, result, _, _ = apply_within_quota(
        quota_mib=0, machine=PipelinedMachine(MACHINE), before=state, command=request, time=0
    )
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert (after.state, result) == (state.state, cost_model.TOO_COSTLY)
    assert peak < 3 * running.BYTES_PER_CHARACTER * sum(map(len, request))


def test_version_6_charges_no_cost_for_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    """All servers that run one version of the state machine must refuse the same requests."""
    monkeypatch.setattr(running, "ALLOCATED_BYTES_MAX", 0)
    monkeypatch.setattr(legacy_cost_limits, "COMMAND_COST_MAX", 20 * cost_model.PAGE_COST)
    monkeypatch.setattr(
        legacy_cost_limits, "pipeline_cost_limit", lambda _: legacy_cost_limits.TRANSACTION_COST_MAX
    )
    request = padded_transaction("COPY text #", "COPY r:several l#")

    for machine, succeeds in (
        (MACHINE.of_version(6), True),
        (MACHINE.of_version(7), False),
    ):
        _, result, _, _ = apply_within_quota(
            quota_mib=0,
            machine=PipelinedMachine(machine),
            before=populated_state(),
            command=request,
            time=0,
        )

        assert (result == (0, *[1] * 120)) if succeeds else isinstance(result, Failure)


@pytest.mark.slow
@pytest.mark.parametrize("byte", [b"x", b"\xff"])
def test_the_largest_element_can_be_moved_next_to_another(byte: bytes) -> None:
    """No cost limit may leave an element stuck in its queue."""
    pushes = (
        decode_and_timestamp((b"RPUSH", key, byte * ELEMENT_BYTES_MAX)) for key in (b"a", b"b")
    )
    keyspace = MACHINE.keyspace_of(MACHINE.apply_all(MACHINE.initial(), pushes)[0])

    assert isinstance(running.run_request(MACHINE, keyspace, ("RPOPLPUSH", "a", "b")), str)


@pytest.mark.slow
@pytest.mark.no_coverage
def test_a_command_stores_as_many_long_elements_as_in_version_6() -> None:
    adds = (("ZADD", "z", "1", str(number) * 2_000_000) for number in range(10))
    state, _ = MACHINE.apply_all(MACHINE.initial(), adds)

    assert MACHINE.apply(state, ("ZUNIONSTORE", "all", "1", "z"))[1] == 10
