"""
Records which steps of the executable specification a simulation covers.

The steps are the methods of ``rules.World``, like actions in TLA+; ``require`` checks their guards.
"""

from collections.abc import Mapping
from functools import partialmethod
from typing import Any, Final, Self

from typing_extensions import override

from multipaxos.chain.links import NewMaster
from multipaxos.instruments.invariants.refinement import LinkNode
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.specification import rules

SPEC_STEPS = tuple(name for name in vars(rules.World) if name[0] != "_" and name != "require")
# Two cases of the step "decide", for which other steps have special rules.
HAND_OVER = "decide a hand-over"  # A leadership transfer.
NEW_MEMBERS = "decide new members or rules"

FAULTS = "faults"
VARIETY = "variety"
SPEC_STEP_PREREQUISITES: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(SPEC_STEPS, ()),
    "propose_as_master": ("master",),
    "trust": ("master",),  # The master begins to rely on its lease.
    "propose_early": ("pipelining",),
    "vote_early": ("pipelining",),
    "read": ("reads", VARIETY),  # By the lease, which is no default.
    "vouch": ("reads",),
    "read_vouched": ("reads",),
    "ask_renewal": ("heartbeats",),  # Of the master's lease.
    "grant_renewal": ("heartbeats",),
    "count_grants": ("heartbeats",),
    "restart": (FAULTS,),
    "lose_disk": (FAULTS,),
    NEW_MEMBERS: (FAULTS,),
    HAND_OVER: ("hand-over", FAULTS),
}
"""What a run needs for each step: certain strategies, injected faults, or varied settings."""


class StepCoverageChecker(ServiceRefinementChecker):
    """Records the *covered_steps*. A server's first start is neither restart nor disk loss."""

    def __new__(cls, *_arguments: Any) -> Self:
        """Give each instance a class of its own, which intercepts the steps not yet taken."""
        interceptors = {name: partialmethod(cls._record_step, name) for name in SPEC_STEPS}
        return super().__new__(type(cls.__name__, (cls,), interceptors))

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.covered_steps: set[str] = set()
        self._first_starts: set[tuple[str, rules.Server]] = set()

    def _record_step(self, name: str, *arguments: Any) -> None:
        getattr(rules.World, name)(self, *arguments)
        if (
            FAULTS in SPEC_STEP_PREREQUISITES[name]
            and (name, arguments[0]) not in self._first_starts
        ):
            self._first_starts.add((name, arguments[0]))
        else:
            self.covered_steps.add(name)
            delattr(type(self), name)  # From now on the step costs nothing extra.

    @override
    def decide_by_votes(self, node: LinkNode) -> None:
        super().decide_by_votes(node)
        if isinstance(node.content, NewMaster) and node.office.uid != node.content.uid:
            # The link names a master who is not the lease's owner (office), so another server
            # proposed it.
            self.covered_steps.add(HAND_OVER)
        elif node.charter is node:  # This link is itself the latest change of members or settings.
            self.covered_steps.add(NEW_MEMBERS)
