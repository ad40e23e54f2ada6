"""Runs to be explained."""

from collections.abc import Callable

import pytest

from multipaxos.instruments.lab.explain import Explanation, explain
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.trace import TraceEvent

ExplainedRun = tuple[list[TraceEvent], Explanation]


@pytest.fixture
def told() -> Callable[[str], ExplainedRun]:
    """Return what plays a script and explains its trace."""

    def run_and_explain(script: str) -> ExplainedRun:
        events = list(run_script(script).stage.events)
        return events, explain(events)

    return run_and_explain
