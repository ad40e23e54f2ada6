"""
Tests the limit on a transaction's estimated processor time in version 8 of the state machine.

The limit must never change, because stored links of that version are replayed with it.
"""

import pytest

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.legacy_cost_limits import PIPELINE_TOO_COSTLY
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_transaction

# The key-value state machine, wrapped to accept pipelines and transactions.
MACHINE = PipelinedMachine(Dictionary()).of_version(8)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kibibytes, appends, is_refused",
    [(0, 140, False), (0, 160, True), (128, 280, False)],
)
def test_each_64_kib_of_a_transaction_allows_about_150_appends_to_a_long_string(
    kibibytes: int, appends: int, is_refused: bool
) -> None:
    state = Map(text="x" * 2_000_000)
    commands = [("SET", "padding", "x" * 1024 * kibibytes), *[("APPEND", "text", "y")] * appends]

    after, result = MACHINE.apply(state, pack_transaction(watched={}, commands=commands))

    assert (result == PIPELINE_TOO_COSTLY, after == state) == (is_refused, is_refused)


@pytest.mark.parametrize("scans, is_refused", [(10, False), (13, True)])
def test_a_short_transaction_may_visit_130_000_keys(scans: int, is_refused: bool) -> None:
    state = Map({f"key:{number}": "" for number in range(13_000)})
    commands = [("DEL", "nothing"), *[("KEYS", "*")] * scans]

    _, result = MACHINE.apply(state, pack_transaction(watched={}, commands=commands))

    assert (result == PIPELINE_TOO_COSTLY) == is_refused
