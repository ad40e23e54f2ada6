"""Which steps of the specification a run takes: a check shows nothing about the others."""

from collections.abc import Mapping
from functools import partialmethod
from typing import Any, Final, Self

from typing_extensions import override

from multipaxos.chain.links import NewMaster
from multipaxos.instruments.invariants.service_steps import ServiceSteps
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.steps import Node

STEPS = tuple(name for name in vars(rules.World) if name[0] != "_" and name != "require")
HAND_OVER, NEW_MEMBERS = "decide a hand-over", "decide new members or rules"
"""Two cases of ``decide``, for which other steps have rules of their own."""

FAULTS = "faults"
NEEDS: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(STEPS, ()),
    **dict.fromkeys(("propose_as_master", "trust"), ("master",)),
    **dict.fromkeys(("propose_early", "vote_early"), ("pipelining",)),
    "read": ("reads",),
    **dict.fromkeys(("ask_renewal", "grant_renewal", "count_grants"), ("heartbeats",)),
    **dict.fromkeys(("restart", "lose_disk", NEW_MEMBERS), (FAULTS,)),
    HAND_OVER: ("hand-over", FAULTS),
}
"""What a run needs to take each step: some strategies, or faults."""


class CountedSteps(ServiceSteps):
    """Notes the steps that are *taken*. A server's first start and first life do not count."""

    def __new__(cls, *_arguments: Any) -> Self:
        """Give each instance a class of its own, which intercepts the steps not yet taken."""
        noting = {name: partialmethod(cls._note, name) for name in STEPS}
        return super().__new__(type(cls.__name__, (cls,), noting))

    def __init__(self, *arguments: Any) -> None:
        """Take the arguments of :class:`ServiceSteps`."""
        super().__init__(*arguments)
        self.taken: set[str] = set()
        self._begun: set[tuple[str, rules.Server]] = set()

    def _note(self, name: str, *arguments: Any) -> None:
        getattr(rules.World, name)(self, *arguments)
        if FAULTS in NEEDS[name] and (name, arguments[0]) not in self._begun:
            self._begun.add((name, arguments[0]))
        else:
            self.taken.add(name)
            delattr(type(self), name)  # From now on the step costs nothing extra.

    @override
    def count(self, v: Node) -> None:
        super().count(v)
        if isinstance(v.content, NewMaster) and v.office.uid != v.content.uid:
            self.taken.add(HAND_OVER)
        elif v.charter is v:
            self.taken.add(NEW_MEMBERS)
