"""
Steers a campaign (many simulated runs) toward runs like those that reached a rare situation.

Half of the runs are purely random. Each of the others imitates an earlier run that reached one of
the rarest situations. It copies most of that run's settings (its *traits*), such as the number of
servers, the limits and the kinds of faults. The individual requests, faults and delays are new.

Runs are played in batches, called *generations*.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from random import Random
from typing import Any, Self

from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.situations import Situation

SHARE = 0.5
"""The fraction of runs that imitate an earlier one."""
CHANGED = 0.15
"""The probability that a run picks a setting at random, rather than from the run it imitates."""
EXAMPLES_MAX = 12
"""The number of example runs kept per situation. A situation with this many is not rare."""
MESSAGES_MAX = 1_000
"""
The most messages that a run may deliver and still be imitated. Several short runs find more bugs
than one long run in the same time.
"""
FIRST_GENERATION = 28

TRAITS = (
    ("servers", "master", "without"),
    ("faults",),
    ("variety",),
    ("seconds", "rate", "focus", "spares"),
    ("sessions", "clients"),
    ("state",),
    ("founded",),
)
"""The fields that a run may copy from another, in groups that are copied together."""


class Search:
    """The situations that a campaign has reached so far."""

    def __init__(self) -> None:
        """Begin without any run."""
        self.counts = dict.fromkeys(Situation, 0)
        """The number of runs that reached each situation."""
        self.examples: dict[Situation, list[tuple[int, Mapping[str, Any]]]] = {
            situation: [] for situation in Situation
        }
        """For each situation, the numbers and traits of the first short runs that reached it."""

    def note(
        self, number: int, plan: RunPlan, situations: Iterable[Situation], *, messages: int
    ) -> None:
        """Record that run *number* reached *situations* and delivered *messages* messages."""
        traits = {name: getattr(plan, name) for names in TRAITS for name in names}
        is_example = messages <= MESSAGES_MAX and not (plan.operations or plan.has_redis_clients)
        for situation in situations:
            self.counts[situation] += 1
            if is_example and len(self.examples[situation]) < EXAMPLES_MAX:
                self.examples[situation].append((number, traits))

    def lead(self, number: int, plan: RunPlan, rng: Random) -> RunPlan:
        """
        Return the plan for run *number*: the drawn *plan*, or an imitation of an earlier run.

        Only runs of earlier generations are imitated (see :func:`generation_of`). Those runs have
        all finished, so the result does not depend on the number of workers.
        """
        known = self._known_before(generation_of(number).start)
        if not known or rng.random() >= SHARE:
            return plan
        rarity = [1.0 / len(examples) for examples in known]
        (examples,) = rng.choices(known, rarity)
        traits = rng.choice(examples)
        kept = [name for names in TRAITS if rng.random() >= CHANGED for name in names]
        return replace(plan, **{name: traits[name] for name in kept})

    def to_json(self) -> dict[str, Any]:
        """Return the state as plain data, for a campaign that goes on later."""
        return {
            situation: {"runs": count, "examples": self.examples[situation]}
            for situation, count in self.counts.items()
        }

    @classmethod
    def from_json(cls, content: Mapping[str, Any]) -> Self:
        """Return a search with the counts and examples that :meth:`to_json` put in *content*."""
        search = cls()
        for situation in Situation:
            search.counts[situation] = content[situation]["runs"]
            search.examples[situation] = [
                (number, traits | {"without": tuple(traits["without"])})
                for number, traits in content[situation]["examples"]
            ]
        return search

    def _known_before(self, number: int) -> list[list[Mapping[str, Any]]]:
        known = (
            [traits for of_run, traits in examples if of_run < number]
            for examples in self.examples.values()
        )
        return [examples for examples in known if examples]


def generation_of(number: int) -> range:
    """
    Return the numbers of the runs in the same generation as run *number*.

    The runs of a generation are played in parallel, so they cannot imitate each other.
    """
    first, end = 0, FIRST_GENERATION
    while end <= number:
        first, end = end, end + max(FIRST_GENERATION, end // 4)
    return range(first, end)
