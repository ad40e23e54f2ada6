"""Tests the size limits on results and values, which must fit into a message."""

import json
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.chain.support import CLUSTER_CONFIG, link_with_updates, make_request_id

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import Chosen, Snapshot, Update
from multipaxos.client import UnknownOutcomeError
from multipaxos.client.calls import result_or_raise
from multipaxos.machines import find_machine
from multipaxos.machines.json_values import result_to_json
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts.sizes import REPLY_TOO_LONG, RESULT_TOO_LARGE, fits_message

MACHINE = find_machine("dictionary")  # The key-value state machine.
STATE = Map({"k": "x" * 2**20, "short": "y" * 100})

results = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63)
    | st.text()
    | st.builds(Failure, st.text()),
    lambda items: st.lists(items).map(tuple),
    max_leaves=8,
)


@pytest.mark.slow
@given(results)
def test_a_result_fits_exactly_if_its_json_does(result: Result) -> None:
    text = json.dumps(result_to_json(result), ensure_ascii=False, separators=(",", ":"))

    assert fits_message(result, len(text.encode()))
    assert not fits_message(result, len(text.encode()) - 1)


def test_the_library_reports_a_lost_result_as_an_unknown_outcome() -> None:
    """A CommandError would say that the command failed."""
    with pytest.raises(UnknownOutcomeError, match="it was applied"):
        result_or_raise(Chosen(link=1, result=RESULT_TOO_LARGE))


def test_mget_is_refused_if_its_reply_would_be_too_long() -> None:
    """A short request can name one large value many times."""
    assert MACHINE.apply(STATE, ("MGET", *"k" * 128))[1] == (STATE["k"],) * 128
    assert MACHINE.apply(STATE, ("MGET", *"k" * 129))[1] == REPLY_TOO_LONG


def test_a_long_transaction_drops_its_results_but_applies_its_writes() -> None:
    reads: list[Command] = [("GET", "k")] * 200

    state, result = MACHINE.apply(STATE, pack_pipeline([*reads, ("INCR", "n")], reads=False))

    assert (state["n"], result) == ("1", RESULT_TOO_LARGE)
    assert MACHINE.apply(STATE, pack_pipeline(reads, reads=True))[1] == REPLY_TOO_LONG
    assert MACHINE.apply(STATE, pack_pipeline([("INCR", "n")] * 200, reads=False))[1] == (
        *range(1, 201),
    )


@pytest.mark.parametrize(
    "commands, remembered",
    [
        (
            [("MGET", *"k" * 129), ("GET", "short"), ("INCR", "n")],
            (RESULT_TOO_LARGE, RESULT_TOO_LARGE, 1),
        ),
        ([*[("GET", "k")] * 200, ("INCR", "n")], RESULT_TOO_LARGE),
    ],
)
def test_sessions_remember_what_they_did_before_results_had_a_limit(
    commands: Sequence[Command], remembered: Result
) -> None:
    """Old links must replay to the same state."""
    update = Update(
        request_id=make_request_id(), command=pack_pipeline(commands, reads=False), since=1
    )
    before = Snapshot(value=STATE, charter=CLUSTER_CONFIG)

    after = apply_link(
        before, 1, link_with_updates(update), machine=MACHINE, sessions_max=9
    ).snapshot

    assert after.sessions["client"].result == remembered


@pytest.mark.no_coverage
@given(st.lists(st.tuples(st.none() | st.integers(0, 40), st.text('x"\0é', max_size=4))))
def test_a_batch_of_changes_is_bounded_like_each_one_alone(
    changes: list[tuple[int | None, str]],
) -> None:
    """A server that has just loaded the value must refuse the same commands."""
    machine = MACHINE
    size_limit = "60"
    commands = [
        ("APPEND", "k", text, size_limit)
        if offset is None
        else ("SETRANGE", "k", str(offset), text, size_limit)
        for offset, text in changes
    ]
    state = Map({"k": "x" * 20})

    after, results = machine.apply_all(state, commands)

    for command, result in zip(commands, results, strict=True):
        state, unbatched_result = machine.apply(Map({"k": state["k"].encode().decode()}), command)
        assert unbatched_result == result
    assert state == after
