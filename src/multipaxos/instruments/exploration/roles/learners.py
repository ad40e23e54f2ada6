"""Finds, for the model checker, all that a learner can conclude from a set of acceptances."""

from collections.abc import Callable, Iterable
from functools import cache
from typing import NamedTuple

from composable_paxos import Accepted, Learner, PaxosInstance, ProposalID, Quorums, Value
from multipaxos.instruments.exploration.state_keys import Numbering, clone, paxos_instance_key


class LearnerResolution(NamedTuple):
    """A learner's conclusion from *acceptances* that *value* was chosen under *proposal_id*."""

    proposal_id: ProposalID
    value: Value
    acceptances: tuple[Accepted, ...]


class LearnerModel:
    """Delivers acceptances to one real learner in every order."""

    def __init__(self, new_instance: Callable[[], PaxosInstance], quorums: Quorums) -> None:
        # The learner's attributes. Learning must change no others.
        self.learner_attributes = frozenset(vars(Learner(quorums)))
        self.instances = [new_instance()]
        """The learner's local states that were found so far."""
        self._state_numbers = Numbering(paxos_instance_key(self.instances[0]))
        """Maps a state to its index in ``instances``. A new state gets the next index."""
        self._step = cache(self._deliver)
        """Returns the step from one local state to the next, from a cache."""

    def possible_resolutions(self, acceptances: Iterable[Accepted]) -> list[LearnerResolution]:
        """Return all that a learner can resolve from any subset of *acceptances*, in any order."""
        messages = list(acceptances)
        resolutions: list[LearnerResolution] = []
        paths: dict[int, tuple[Accepted, ...]] = {0: ()}
        queue = [0]
        for number in queue:
            resolution = self.instances[number].resolution
            if resolution is not None:
                # A learner ignores all messages once it has resolved.
                resolutions.append(
                    LearnerResolution(resolution.proposal_id, resolution.value, paths[number])
                )
                continue
            for message in messages:
                after = self._step(number, message)
                if after not in paths:
                    paths[after] = (*paths[number], message)
                    queue.append(after)
        return resolutions

    def _deliver(self, number: int, message: Accepted) -> int:
        instance = clone(self.instances[number])
        instance.receive_accepted(message)
        before = vars(self.instances[number])
        changed = {name for name, value in vars(instance).items() if value != before[name]}
        # Otherwise learners cannot be checked apart from proposers and acceptors.
        assert changed <= self.learner_attributes, (
            f"to learn changes {changed}: explore with learners in place"
        )
        after = self._state_numbers[paxos_instance_key(instance)]
        if after == len(self.instances):
            self.instances.append(instance)
        return after
