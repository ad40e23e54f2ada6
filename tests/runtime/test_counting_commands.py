"""Counting a long transaction's commands, for INFO and for metrics, must take linear time."""

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen
from multipaxos.front_end.statistics import Statistics
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.runtime.monitoring.metrics import Metrics

REPEATS = 20
DURATION_SECONDS = 0.001


class CountingName(str):
    """The name of a command, which counts how often it is compared."""

    __slots__ = ()
    __hash__ = str.__hash__
    comparisons = 0

    def __eq__(self, other: object) -> bool:
        CountingName.comparisons += 1
        return super().__eq__(other)


def count_for_info(commands: Any) -> None:
    statistics = Statistics(Mock(), Clock())
    statistics.add_calls(commands, DURATION_SECONDS)
    assert {counts.calls for counts in statistics.commands.values()} == {REPEATS}


def count_for_metrics(commands: Any) -> None:
    key_value_machine = Dictionary()
    successful_outcome = Chosen
    Metrics(key_value_machine).record_requests(commands, successful_outcome, DURATION_SECONDS)


@pytest.mark.parametrize("count", [count_for_info, count_for_metrics])
def test_the_cost_does_not_grow_with_the_number_of_different_commands(count: Any) -> None:
    """A pass per name would take over 0.5 s for 100,000 commands, and risk the master's lease."""
    names = [name for name in COMMANDS if name.startswith(("H", "L", "S", "Z"))]
    commands = [(CountingName(name), "key") for name in names * REPEATS]
    CountingName.comparisons = 0

    count(commands)

    assert CountingName.comparisons < 5 * len(commands)
