"""Which steps of the specification a run takes: a check shows nothing about the others."""

from collections.abc import Mapping
from functools import partialmethod
from typing import Any, Final, Self

from typing_extensions import override

from multipaxos.chain.links import NewMaster
from multipaxos.instruments.invariants.refinement import LinkNode
from multipaxos.instruments.invariants.service_refinement import ServiceRefinementChecker
from multipaxos.instruments.invariants.specification import rules

SPEC_STEPS = tuple(name for name in vars(rules.World) if name[0] != "_" and name != "require")
HAND_OVER, NEW_MEMBERS = "decide a hand-over", "decide new members or rules"
"""Two cases of ``decide``, for which other steps have rules of their own."""

FAULTS = "faults"
PREREQUISITES: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(SPEC_STEPS, ()),
    **dict.fromkeys(("propose_as_master", "trust"), ("master",)),
    **dict.fromkeys(("propose_early", "vote_early"), ("pipelining",)),
    "read": ("reads",),
    **dict.fromkeys(("ask_renewal", "grant_renewal", "count_grants"), ("heartbeats",)),
    **dict.fromkeys(("restart", "lose_disk", NEW_MEMBERS), (FAULTS,)),
    HAND_OVER: ("hand-over", FAULTS),
}
"""What a run needs to take each step: some strategies, or faults."""


class StepCoverageChecker(ServiceRefinementChecker):
    """Notes the steps that are *taken*. A server's first start and first life do not count."""

    def __new__(cls, *_arguments: Any) -> Self:
        """Give each instance a class of its own, which intercepts the steps not yet taken."""
        interceptors = {name: partialmethod(cls._record_step, name) for name in SPEC_STEPS}
        return super().__new__(type(cls.__name__, (cls,), interceptors))

    def __init__(self, *arguments: Any) -> None:
        """Take the arguments of :class:`ServiceRefinementChecker`."""
        super().__init__(*arguments)
        self.covered_steps: set[str] = set()
        self._first_starts: set[tuple[str, rules.Server]] = set()

    def _record_step(self, name: str, *arguments: Any) -> None:
        getattr(rules.World, name)(self, *arguments)
        if FAULTS in PREREQUISITES[name] and (name, arguments[0]) not in self._first_starts:
            self._first_starts.add((name, arguments[0]))
        else:
            self.covered_steps.add(name)
            delattr(type(self), name)  # From now on the step costs nothing extra.

    @override
    def decide_by_votes(self, node: LinkNode) -> None:
        super().decide_by_votes(node)
        if isinstance(node.content, NewMaster) and node.office.uid != node.content.uid:
            self.covered_steps.add(HAND_OVER)
        elif node.charter is node:
            self.covered_steps.add(NEW_MEMBERS)
