"""Shrinks a failed fault-injection run of a user's program, while it violates the same property."""

import dataclasses
from collections.abc import Callable, Hashable, Sequence
from itertools import combinations
from operator import attrgetter

from msgspec.structs import replace

from multipaxos.instruments.attack.process import Program
from multipaxos.instruments.attack.protocol import PROGRESS, SPEED, Body
from multipaxos.instruments.attack.run import AttackRun, replay
from multipaxos.instruments.attack.steps import Action, ScheduleStep, Setup
from multipaxos.instruments.simulation.delta_debugging import minimize

COST_MAX = 100_000
"""The steps that all attempts may take together, once the run is short enough to read."""

READABLE_STEPS_MAX = 150
LONG_RUN_COST_MAX = 10 * COST_MAX

PROCESS_START_COST = 200
"""Starting a process takes about as long as this many steps."""

NODES_MIN = 3
SHORT_TIMEOUT_SECONDS = 3.0

GROUPINGS: Sequence[Callable[[ScheduleStep], Hashable]] = (
    attrgetter("node"),
    attrgetter("action", "name"),
    attrgetter("sender", "node"),
    attrgetter("action", "name", "node"),
)
"""Steps that are often needless together, such as all messages or timers with the same name."""


def is_liveness_failure(run: AttackRun) -> bool:
    """Return whether *run* fails by being stuck or slow after the faults have ended."""
    is_slow = run.violation is not None and run.violation.rule in (PROGRESS, SPEED)
    return is_slow and run.fault_free_from is not None


def steps_to_reproduce(run: AttackRun) -> tuple[ScheduleStep, ...]:
    """Return the steps that replay the failure of *run*."""
    if is_liveness_failure(run):
        return tuple(run.steps[: run.fault_free_from])
    return tuple(run.steps)


def shrink(program: Program, run: AttackRun) -> AttackRun:
    """Return the shortest run found that fails as *run* does."""
    if run.violation is not None and run.violation.rule == PROGRESS and is_liveness_failure(run):
        # Each failing attempt waits for the request timeout (patience_seconds). So shrink with a
        # shorter timeout, and confirm the result with the original.
        short_timeout_setup = replace(run.setup, patience_seconds=SHORT_TIMEOUT_SECONDS)
        short = _Shrinker(program, dataclasses.replace(run, setup=short_timeout_setup)).shortest()
        setup = replace(short.setup, patience_seconds=run.setup.patience_seconds)
        confirmed = replay(program, setup, steps_to_reproduce(short), checks_liveness=True)
        if confirmed.violation is not None and confirmed.violation.rule == PROGRESS:
            return confirmed
    return _Shrinker(program, run).shortest()


class _Shrinker:
    """A search for a shorter run that breaks the same rule."""

    def __init__(self, program: Program, run: AttackRun) -> None:
        assert run.violation is not None
        self.run = run
        """The shortest failing run so far."""
        self.cost = 0
        """The work done so far, in steps."""
        self._program = program
        self._rule = run.violation.rule
        self._checks_liveness = is_liveness_failure(run)

    @property
    def steps(self) -> tuple[ScheduleStep, ...]:
        return steps_to_reproduce(self.run)

    @property
    def is_exhausted(self) -> bool:
        is_long = len(self.steps) > READABLE_STEPS_MAX
        cost_max = LONG_RUN_COST_MAX if is_long else COST_MAX
        return self.cost >= cost_max

    def shortest(self) -> AttackRun:
        """Try all ways to make the run shorter, again and again, until none helps."""
        before = None
        while self.steps != before and not self.is_exhausted:
            before = self.steps
            self._try_fewer_nodes()
            self._leave_out_groups()
            for action in (Action.REQUEST, Action.CRASH, Action.TIMER):
                self._leave_out_causes(action)
            minimize(self.steps, self._adopt_if_still_failing)
            self._remove_mid_event_crashes()
        if self.run.setup.workload == "lin-kv":
            self._remove_coincidences()
        return self.run

    def _adopt_if_still_failing(
        self, steps: Sequence[ScheduleStep], setup: Setup | None = None
    ) -> bool:
        return not self.is_exhausted and self._try(steps, setup)

    def _try(self, steps: Sequence[ScheduleStep], setup: Setup | None = None) -> bool:
        starts = self._program.starts
        run = replay(
            self._program, setup or self.run.setup, steps, checks_liveness=self._checks_liveness
        )
        self.cost += len(run.steps) + PROCESS_START_COST * (self._program.starts - starts)
        breaks_same_rule = run.violation is not None and run.violation.rule == self._rule
        if not breaks_same_rule or len(steps_to_reproduce(run)) > len(self.steps):
            return False
        self.run = run
        return True

    def _leave_out_groups(self) -> None:
        for group_of in GROUPINGS:
            for group in dict.fromkeys(map(group_of, self.steps)):
                others = [step for step in self.steps if group_of(step) != group]
                if len(others) < len(self.steps):
                    self._adopt_if_still_failing(others)

    def _leave_out_causes(self, action: Action) -> None:
        """Leave out steps of *action*. The deliveries that they caused become impossible too."""

        def still_fails(kept: tuple[int, ...]) -> bool:
            steps = [
                other for other in self.steps if other.action is not action or other.number in kept
            ]
            return len(steps) < len(self.steps) and self._adopt_if_still_failing(steps)

        minimize(tuple(step.number for step in self.steps if step.action is action), still_fails)

    def _remove_mid_event_crashes(self) -> None:
        """Try to remove each step's *cut*: the point in its event at which the node crashes."""
        for step in self.steps:
            if step.cut is not None:
                whole_step = replace(step, cut=None)
                steps = [whole_step if other == step else other for other in self.steps]
                self._adopt_if_still_failing(steps)

    def _remove_coincidences(self) -> None:
        """Keep the value 0, or one msg_id at two clients, only if the failure needs it."""
        msg_ids: dict[tuple[str, int], int] = {}

        def with_unique_id(client: str, body: Body) -> Body:
            return body | {"msg_id": msg_ids.setdefault((client, body["msg_id"]), len(msg_ids) + 1)}

        def without_zero(_: str, body: Body) -> Body:
            return body | {name: body[name] + 1 for name in ("value", "from", "to") if name in body}

        for edit in (with_unique_id, without_zero):
            self._try(
                [replace(s, body=edit(s.sender, s.body)) if s.body else s for s in self.steps]
            )

    def _try_fewer_nodes(self) -> None:
        """Try each subset of the nodes, renumbered without gaps."""
        setup = self.run.setup
        for size in range(NODES_MIN, setup.nodes):
            for kept in combinations(setup.names, size):
                names = dict(zip(kept, setup.names, strict=False))
                steps = [
                    replace(step, node=names[step.node], sender=names.get(step.sender, step.sender))
                    for step in self.steps
                    if step.node in kept and (step.sender in kept or step.sender not in setup.names)
                ]
                if self._adopt_if_still_failing(steps, replace(setup, nodes=size)):
                    return
