"""Whatever a command really does, it has paid for. So the limits on work bound time and memory."""

import tracemalloc
from collections.abc import Sized
from functools import partial

import pytest
from tests.allocations import start_tracing
from tests.commands.costly import (
    BYTES_PER_UNIT,
    MACHINE,
    REPEATS,
    SMALL,
    Cost,
    as_command,
    cost_of,
    costliest_of,
    filled,
    search,
    together,
)

from multipaxos.machines.collections.kinds import ELEMENT_BYTES_MAX, Set
from multipaxos.machines.execution import running
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace import allowances, work
from multipaxos.machines.pipelines import pack_conditional
from multipaxos.machines.state_machine import Command, Failure

CALLS_PER_WORD = 100
UNITS_PER_CALL = 25
"""A call is free if the request is longer for it, and otherwise costs at least so much work."""
PASSES_AHEAD = 4
"""One value may be copied just before that is paid for, but not one for each operand."""
PASSES_TO_FREE = 3
"""What leaves the state is measured once more. That was paid for when it was added."""


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_pays_for_its_work_as_it_goes(name: str) -> None:
    """
    With repeated operands, large elements of each kind, extreme counts and slow patterns.

    The costliest are then repeated in a transaction, and in a script whose writes a link applies.
    """
    found = [*search(name)]
    for case, cost in found:
        assert_paid(cost, case.words(SMALL), freed_bytes=max(0, -cost.growth))
    for case in costliest_of(found):
        freed_bytes = REPEATS * abs(dict(found)[case].growth)
        for request in together(case):
            cost = cost_of(request)

            assert type(cost.result) is tuple, request
            assert_paid(cost, request, freed_bytes=freed_bytes)
            if (
                cost.spent > work.WORK_BETWEEN_CHECKS
            ):  # So its server can move it to the background.
                keys = MACHINE.keyspace_of(filled().state, filled())
                with pytest.raises(work.AbandonedError):
                    work.abandoning(lambda: True).run(running.run, MACHINE, keys, request)


def assert_paid(cost: Cost, words: Sized, *, freed_bytes: int) -> None:
    """Assert that a request of these *words* has spent enough for its real *cost*."""
    assert cost.calls <= CALLS_PER_WORD * (1 + len(words)) + cost.spent / UNITS_PER_CALL, words
    free_bytes = SMALL.size / 2 + PASSES_TO_FREE * freed_bytes
    assert cost.bytes <= BYTES_PER_UNIT * cost.spent + free_bytes, words
    assert cost.unpaid_bytes <= PASSES_AHEAD * SMALL.size + free_bytes, words
    assert cost.growth <= work.BYTES_PER_WORK * cost.spent + SMALL.size / 2, words


def test_commands_that_their_server_abandons_have_no_result() -> None:
    """Other servers may have more patience, so it must never become an error in the chain."""
    apply = partial(apply_within, 0, Pipelined(MACHINE), filled(), padded("SUNION s:text"), 0)

    with pytest.raises(work.AbandonedError):
        work.abandoning(lambda: True).run(apply)

    assert type(apply()[1]) is tuple


@pytest.mark.parametrize("command", [("DEL", "k"), ("SET", "k", "short"), ("PEXPIRE", "k", "0")])
def test_removing_long_text_that_is_not_ascii_can_be_abandoned(command: Command) -> None:
    """It must be encoded to be measured. That is free of charge, but may need the background."""
    keys = MACHINE.keyspace_of(filled().state, filled())
    running.run(MACHINE, keys, ("SET", "k", "é" * 1000))

    with pytest.raises(work.AbandonedError):
        work.abandoning(lambda: True).run(running.run, MACHINE, keys, command)


def test_a_reply_that_was_paid_ahead_can_be_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its server would otherwise finish it as a trial, and again in the same turn."""
    keys, converted = MACHINE.keyspace_of(filled().state, filled()), []
    running.run(MACHINE, keys, ("SADD", "k", *map(str, range(2000))))
    monkeypatch.setattr(Set, "_item", converted.append)

    with pytest.raises(work.AbandonedError):
        work.abandoning(lambda: bool(converted)).run(running.run, MACHINE, keys, ("SMEMBERS", "k"))

    assert len(converted) < 1000


@pytest.mark.parametrize("name, copies", [("RPUSH", 1), ("SADD", 3)])
def test_long_elements_are_not_joined_on_their_way_to_their_leaves(name: str, copies: int) -> None:
    """That would be one long step."""
    elements = [str(number).ljust(100_000) for number in range(32)]
    keys = MACHINE.keyspace_of(filled().state, filled())
    start_tracing()
    try:
        added = running.run(MACHINE, keys, (name, "k", *elements))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert added == len(elements)
    assert peak < copies * sum(map(len, elements))


def padded(*texts: str) -> Command:
    """Return a transaction that may spend the most. It repeats *texts*, with a number for #."""
    each = (text.replace("#", str(number)) for number in range(120 // len(texts)) for text in texts)
    padding = ("EXISTS", *["x" * 4096] * 100)
    return pack_conditional([], [padding, *(as_command((*one.encode().split(),)) for one in each)])


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize(
    "texts",
    [
        ("COPY text #",),
        ("COPY emoji #", "APPEND # x"),
        ("COPY r:several #",),
        ("SETRANGE # 100000 x",),
        ("SUNIONSTORE # s:binary s:several",),
        ("LRANGE r:several 0 -1",),
        ("HRANDFIELD h:many -1000",),
    ],
    ids=lambda texts: texts[0],
)
def test_a_long_request_builds_no_more_than_a_short_one(
    texts: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The machine itself stops it, so it also cannot end a server that applies or replays it."""
    request, state = padded(*texts), filled()
    monkeypatch.setattr(running, "BUILT_BYTES_MAX", SMALL.size)
    monkeypatch.setattr(running, "BRIEF_WORK", work.WORK_BETWEEN_CHECKS)

    start_tracing()
    after, result, _, _ = apply_within(0, Pipelined(MACHINE), state, request, 0)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert (after.state, result) == (state.state, work.TOO_COSTLY)
    assert peak < 3 * running.BYTES_PER_CHARACTER * sum(map(len, request))


def test_version_6_copies_for_free_as_its_release_does(monkeypatch: pytest.MonkeyPatch) -> None:
    """All servers of a chain must refuse the same requests."""
    monkeypatch.setattr(running, "BUILT_BYTES_MAX", 0)
    monkeypatch.setattr(allowances, "CHARGE_MAX", 20 * work.PAGE_WORK)
    monkeypatch.setattr(allowances, "work_allowed", lambda _: allowances.WORK_OF_LONGEST)
    request = padded("COPY text #", "COPY r:several l#")

    for machine, is_done in (
        (MACHINE.of_version(6), True),
        (MACHINE.of_version(7), False),
    ):
        _, result, _, _ = apply_within(0, Pipelined(machine), filled(), request, 0)

        assert (result == (0, *[1] * 120)) if is_done else isinstance(result, Failure)


@pytest.mark.slow
@pytest.mark.parametrize("byte", [b"x", b"\xff"])
def test_the_largest_element_can_be_moved_next_to_another(byte: bytes) -> None:
    """No charge may leave it stuck in its queue."""
    pushes = (as_command((b"RPUSH", key, byte * ELEMENT_BYTES_MAX)) for key in (b"a", b"b"))
    keys = MACHINE.keyspace_of(MACHINE.apply_all(MACHINE.initial(), pushes)[0])

    assert isinstance(running.run(MACHINE, keys, ("RPOPLPUSH", "a", "b")), str)


@pytest.mark.slow
@pytest.mark.uncounted
def test_a_command_stores_as_many_long_elements_as_in_version_6() -> None:
    """That takes a while, but in the background."""
    adds = (("ZADD", "z", "1", str(number) * 2_000_000) for number in range(10))
    state, _ = MACHINE.apply_all(MACHINE.initial(), adds)

    assert MACHINE.apply(state, ("ZUNIONSTORE", "all", "1", "z"))[1] == 10
