"""The cost limit and the chunked sorting of large Redis commands, with lowered thresholds."""

import pytest

from multipaxos.machines import chunking
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.cost import TOO_COSTLY, CostMeter
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.maps import Map


def test_a_single_command_over_the_cost_limit_changes_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(CostMeter, "cost_max", 100_000)
    before = measure_state(Map())  # An empty state, with its size.
    command = ("SADD", "s", *map(str, range(500)))
    machine = PipelinedMachine(Dictionary())  # Adds pipelines and transactions.
    no_quota = 0
    now = 0

    after, result, *_ = apply_within_quota(no_quota, machine, before, command, now)

    assert (after, result) == (before, TOO_COSTLY)


@pytest.mark.parametrize("reverse", [False, True])
def test_sorted_in_chunks_with_a_key_is_stable(
    reverse: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunking, "CHUNK_ITEMS", 2)
    words = ["one", "two", "three", "four", "five", "six", "seven"]

    expected = sorted(words, key=len, reverse=reverse)
    assert chunking.sorted_in_chunks(words, len, reverse=reverse) == expected
