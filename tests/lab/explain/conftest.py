"""A fixture for testing how the browser UI explains a trace to learners."""

from collections.abc import Callable

import pytest

from multipaxos.instruments.lab.explain import Explanation, explain
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.trace import TraceEvent

ExplainedRun = tuple[list[TraceEvent], Explanation]


@pytest.fixture
def run_and_explain() -> Callable[[str], ExplainedRun]:
    """Return a function that runs a script on a simulated cluster, and explains its trace."""

    def run(script: str) -> ExplainedRun:
        simulated_cluster = run_script(script).stage
        events = list(simulated_cluster.events)
        return events, explain(events)

    return run
