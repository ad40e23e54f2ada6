"""The milestones of the Paxos course, and the Maelstrom-style tests for a student's server."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import chain

from multipaxos.instruments.attack.campaign import generate_setups
from multipaxos.instruments.attack.protocol import PROTOCOL, Violation
from multipaxos.instruments.attack.steps import DEFAULT_FAULTS, FAULTS, Setup, WorkloadName

NETWORK_FAULTS = ("delay", "loss", "duplicates", "partitions", "pauses")


@dataclass(frozen=True, slots=True, eq=False)
class Milestone:
    """A goal with a *title*, which is worth *points*."""

    number: int
    title: str
    points: int
    faults: tuple[str, ...]
    runs: Mapping[WorkloadName, int]
    """How many runs of each workload must pass under the *faults*."""

    def setups(self, seed: str, runs: int | None = None, *, is_lockstep: bool) -> Iterator[Setup]:
        """
        Return the setups of the test runs for *seed*. *runs* overrides their number.

        Raises Violation unless the program *is_lockstep*: it lets the harness control its time.
        """
        if not is_lockstep:
            raise Violation(PROTOCOL, 'the milestones need "lockstep": true in the reply to init.')
        return chain.from_iterable(
            generate_setups(self._base_setup(workload, seed), runs or default_runs)
            for workload, default_runs in self.runs.items()
        )

    def _base_setup(self, workload: WorkloadName, seed: str) -> Setup:
        faults = () if workload == "leader" else self.faults
        # Students may not use Maelstrom's built-in key-value services.
        return Setup(workload=workload, seed=seed, faults=faults, services=False)


MILESTONES = (
    Milestone(1, "One value", points=15, faults=("delay",), runs={"consensus": 1000}),
    Milestone(2, "Messages get lost", points=15, faults=NETWORK_FAULTS, runs={"consensus": 2000}),
    Milestone(3, "Servers crash", points=20, faults=DEFAULT_FAULTS, runs={"consensus": 2000}),
    Milestone(4, "A log", points=15, faults=DEFAULT_FAULTS, runs={"log": 400}),
    Milestone(5, "A key-value store", points=20, faults=FAULTS, runs={"lin-kv": 300}),
    Milestone(
        6, "A leader", points=15, faults=FAULTS, runs={"leader": 3, "log": 300, "lin-kv": 200}
    ),
)
