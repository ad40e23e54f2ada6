"""
The lab draws a master's lease for as long as its holder believes it valid.

A correct master counts its lease from its bid. Scenario 14b has a deliberate bug: the master counts
from when it learns that it has won.
"""

from typing import Any

from multipaxos.instruments.lab.gallery import find_scenario
from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script_runner import run_script


def first_lease(name: str) -> dict[str, Any]:
    """Return the first lease that begins in the scenario *name*."""
    run = script_run_to_json(run_script(find_scenario(name).script))
    lease: dict[str, Any] = next(e for e in run["events"] if e["kind"] == "lease began")
    return lease


def test_a_correct_lease_starts_when_it_is_requested() -> None:
    lease = first_lease("14_lease_counts_from_the_bid")

    assert (lease["from"], round(lease["until"], 2), lease["time"]) == (0.0, 9.8, 0.8)


def test_a_lease_counted_from_learning_lasts_longer() -> None:
    """The picture must show what the server believes, or the two masters would not overlap."""
    lease = first_lease("14b_lease_from_learning")

    assert (lease["from"], round(lease["until"], 2)) == (0.8, 10.6)
