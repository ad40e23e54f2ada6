"""
Steers a campaign toward runs like those that reached a rare state.

Half of the runs are purely random. Each of the others imitates an earlier run that reached one of
the rarest states. It copies most of that run's plan, such as the number of servers, the limits and
the kinds of faults. The individual requests, faults and delays are new.

Runs are executed in batches, called *generations*.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Any, Self

from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.rare_states import RareState

IMITATION_FRACTION = 0.5
"""The fraction of runs that imitate an earlier one."""
MUTATION_PROBABILITY = 0.15
"""The probability that a run picks a setting at random, rather than from the run it imitates."""
EXAMPLES_MAX = 12
"""The number of example runs kept per state. A state with this many no longer counts as rare."""
MESSAGES_MAX = 1_000
"""
The most messages that a run may deliver and still be imitated. Several short runs find more bugs
than one long run in the same time.
"""
FIRST_GENERATION_SIZE = 28

COPIED_FIELD_GROUPS = (
    ("servers", "master", "without"),  # "without" lists the disabled protocol features.
    ("faults",),
    ("variety",),  # The seed for random settings and limits.
    # The duration, requests per second, the fault profile, and the servers that may join later.
    ("seconds", "rate", "focus", "spares"),
    ("sessions", "clients"),  # "sessions" limits the client sessions that servers keep.
    ("state",),  # The state machine.
    ("founded",),  # Whether the cluster starts out bootstrapped.
)
"""The fields that a run may copy from another, in groups that are copied together."""


class GuidedSearch:
    """The rare states that a campaign has reached so far."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(RareState, 0)
        """The number of runs that reached each rare state."""
        self.examples: dict[RareState, list[tuple[int, Mapping[str, Any]]]] = {
            rare_state: [] for rare_state in RareState
        }
        """For each rare state, the number and plan fields of the first short runs to reach it."""

    def record_run(
        self, number: int, plan: RunPlan, rare_states: Iterable[RareState], *, messages: int
    ) -> None:
        """Record that run *number* reached *rare_states* and delivered *messages* messages."""
        plan_fields = {name: getattr(plan, name) for names in COPIED_FIELD_GROUPS for name in names}
        # With plan.operations, a simulated administrator restores backups and the like.
        is_example = messages <= MESSAGES_MAX and not (plan.operations or plan.has_redis_clients)
        for rare_state in rare_states:
            self.counts[rare_state] += 1
            if is_example and len(self.examples[rare_state]) < EXAMPLES_MAX:
                self.examples[rare_state].append((number, plan_fields))

    def choose_plan(self, number: int, plan: RunPlan, rng: Random) -> RunPlan:
        """
        Return the plan for run *number*: the random *plan*, or an imitation of an earlier run.

        Only runs of earlier generations are imitated (see :func:`generation_of`). Those runs have
        all finished, so the result does not depend on the number of workers.
        """
        example_lists = self._examples_before(generation_of(number).start)
        if not example_lists or rng.random() >= IMITATION_FRACTION:
            return plan
        rarity = [1.0 / len(examples) for examples in example_lists]
        (examples,) = rng.choices(example_lists, rarity)
        plan_fields = rng.choice(examples)
        copied_fields: list[str] = []
        for names in COPIED_FIELD_GROUPS:
            if rng.random() >= MUTATION_PROBABILITY:
                copied_fields.extend(names)
        return replace(plan, **{name: plan_fields[name] for name in copied_fields})

    def to_json(self) -> dict[str, Any]:
        """Return the state as JSON data, so that the campaign can be resumed."""
        return {
            rare_state: {"runs": count, "examples": self.examples[rare_state]}
            for rare_state, count in self.counts.items()
        }

    @classmethod
    def from_json(cls, content: Mapping[str, Any]) -> Self:
        """Return a search with the counts and examples that :meth:`to_json` put in *content*."""
        search = cls()
        for rare_state in RareState:
            search.counts[rare_state] = content[rare_state]["runs"]
            search.examples[rare_state] = [
                (number, plan_fields | {"without": tuple(plan_fields["without"])})
                for number, plan_fields in content[rare_state]["examples"]
            ]
        return search

    def _examples_before(self, number: int) -> list[list[Mapping[str, Any]]]:
        example_lists = (
            [plan_fields for run_number, plan_fields in examples if run_number < number]
            for examples in self.examples.values()
        )
        return [examples for examples in example_lists if examples]


def generation_of(number: int) -> range:
    """
    Return the numbers of the runs in the same generation as run *number*.

    The runs of a generation are executed in parallel, so they cannot imitate each other.
    """
    first = 0
    end = FIRST_GENERATION_SIZE
    while end <= number:
        first = end
        end += max(FIRST_GENERATION_SIZE, end // 4)
    return range(first, end)
