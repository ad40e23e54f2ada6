"""Two parts of large work, tried at a small size."""

import pytest
from immutables import Map

from multipaxos.machines import pieces
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.applying import apply_within
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.keyspace.quota import sized_state_of
from multipaxos.machines.keyspace.work import TOO_COSTLY, Meter


def test_a_single_command_beyond_the_bound_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has written some of the members by then."""
    monkeypatch.setattr(Meter, "work_max", 100_000)
    before, command = sized_state_of(Map()), ("SADD", "s", *map(str, range(500)))

    after, result, *_ = apply_within(0, Pipelined(Dictionary()), before, command, 0)

    assert (after, result) == (before, TOO_COSTLY)


@pytest.mark.parametrize("reverse", [False, True])
def test_many_items_are_sorted_by_a_key_as_few_are(
    reverse: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Equal ones keep their order."""
    monkeypatch.setattr(pieces, "PIECE_WORDS", 2)
    words = ["one", "two", "three", "four", "five", "six", "seven"]

    assert pieces.sorted_in_pieces(words, len, reverse=reverse) == sorted(
        words, key=len, reverse=reverse
    )
