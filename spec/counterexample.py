"""
Finds the shortest run in which three servers choose two values, and draws it.

It runs the five steps of ``rules.py`` as they are, in every order and with any arguments. Whatever
is refused, the rules refuse.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Hashable, Iterator
from itertools import combinations, product
from math import inf
from typing import Any

from spec.rules import NONE
from typing_extensions import override

from composable_paxos import ProposalID
from multipaxos.instruments.example.run_diagram import Row, draw_diagram
from multipaxos.instruments.invariants.quorums import QuorumTables, format_names
from multipaxos.instruments.invariants.refinement import RefinementChecker

UIDS = "ABC"
NUMBERS = (ProposalID(2, "A"), ProposalID(3, "B"), ProposalID(4, "C"))
CHANGING = ("promised", "accepted", "value", "numbers", "rounds", "requests", "votes", "promises")
"""The fields that tell one state from another."""

Step = tuple[Any, ...]
"""The name of a step, and its arguments."""


class RefusedError(Exception):
    """A rule does not allow the step."""


class SmallWorld(RefinementChecker):
    """Three servers, the values x and y, and a few *numbers*. The rule *without* is off."""

    def __init__(self, numbers: tuple[ProposalID, ...], without: str) -> None:
        quorums = QuorumTables(UIDS)
        super().__init__(lambda _: quorums, lambda: 0)
        self.numbers, self.without = numbers, without
        self.members = [self.server(uid) for uid in UIDS]
        self.groups = [frozenset(g) for size in (2, 1) for g in combinations(self.members, size)]
        self.values = [self.find_or_add_child(None, self.chain[0], value) for value in "xy"]
        self.chain[0].promise_times = defaultdict(lambda: -inf)
        things = [*self.members, *self.values, self.founding]
        self._fields = [(vars(t), name) for t in things for name in CHANGING if hasattr(t, name)]

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        if not condition and rule != self.without:
            raise RefusedError

    def state(self) -> tuple[Any, ...]:
        """Return all that can affect later steps."""
        values = (fields[name] for fields, name in self._fields)
        return tuple(frozenset(each) if isinstance(each, set) else each for each in values)

    def likeness(self) -> Hashable:
        """
        Return what matters of the state, so that the search can skip states that are alike.

        Left out: which acceptor is which, and the promises to rounds that have proposed already.
        """
        rounds = frozenset((s, b) for s in self.members for _, b in s.rounds)
        is_open = {b for _, b in rounds}
        facts: dict[object, set[object]] = {
            s: {(s.promised, s.accepted, s.value)} for s in self.members
        }
        for s, b, *report in self.founding.promises:
            if b in is_open:
                facts[s].add((b, *report, "promised"))
        for v in self.values:
            for s, b in v.votes:
                facts[s].add((b, v))
        acceptors = frozenset(Counter(map(frozenset, facts.values())).items())
        return rounds, acceptors, *(frozenset(v.requests) for v in self.values)

    def go_to(self, state: tuple[Any, ...]) -> None:
        """Undo all steps since *state*."""
        for (fields, name), each in zip(self._fields, state, strict=True):
            fields[name] = set(each) if isinstance(each, frozenset) else each

    def takes(self, step: Step) -> bool:
        """Take *step* if the rules allow it. A step that is refused has changed nothing."""
        try:
            getattr(self, step[0])(*step[1:])
        except RefusedError:
            return False
        return True

    def steps(self) -> Iterator[Step]:
        """Yield the steps to try. A server answers only a Prepare that was sent."""
        for b in self.numbers:
            begun_by = [s for s in self.members if (self.founding, b) in s.numbers]
            for s in self.members:
                yield "prepare", s, self.founding, b
                if begun_by:
                    yield "promise", s, b
                    yield from (("accept", s, b, v) for v in self.values)
            # Until a value is proposed, x and y are alike.
            values = self.values if any(v.requests for v in self.values) else self.values[:1]
            for s, v, (quorum, *reports) in product(begun_by, values, self._reports(b)):
                yield "propose", s, b, v, quorum, *reports

    def _reports(self, b: ProposalID) -> Iterator[tuple[Any, ...]]:
        """Yield each group, with what its servers have reported to *b*, or else with nothing."""
        said = {t: (c, v) for t, promised, c, v in self.founding.promises if promised == b}
        for quorum in self.groups:
            reports = {t: said.get(t, (NONE, self.founding)) for t in quorum}
            yield quorum, *({t: reports[t][part] for t in quorum} for part in (0, 1))

    def decisions(self) -> list[Step]:
        """Return a way to decide each value, if both can be decided."""
        found: list[Step] = []
        for v in self.values:
            tries = (("decide", b, v, group) for b, group in product(self.numbers, self.groups))
            if not (v.requests or v.votes) or not (step := next(filter(self.takes, tries), None)):
                return []
            found.append(step)
        return found


def shortest_run(world: SmallWorld) -> list[Step] | None:
    """Search breadth first for steps that decide two values."""
    seen: set[Hashable] = set()
    queue = deque([(world.state(), list[Step]())])
    while queue:
        state, run = queue.popleft()
        world.go_to(state)
        for step in filter(world.takes, list(world.steps())):
            if (likeness := world.likeness()) not in seen:
                seen.add(likeness)
                queue.append((world.state(), [*run, step]))
                if step[0] in ("propose", "accept") and (decisions := world.decisions()):
                    return [*run, step, *decisions]
            world.go_to(state)
    return None


def counterexample(without: str = "") -> str:
    """Return the diagram of the shortest bad run with the fewest rounds, or say there is none."""
    for count in range(1, len(NUMBERS) + 1):
        world = SmallWorld(NUMBERS[:count], without)
        start = world.state()
        if run := shortest_run(world):
            world.go_to(start)
            diagram = draw_diagram(UIDS, list(_rows(world, run)))
            return f"This is the shortest run that chooses two values:\n\n{diagram}"
    return (
        f"Yet no run of {len(UIDS)} servers and {len(NUMBERS)} rounds chooses two values.\n"
        "Your rules may fail only in a longer run, or be safe for another reason."
    )


def _rows(world: SmallWorld, run: list[Step]) -> Iterator[Row]:
    """Take the steps of *run*, and tell them as messages."""
    asker: dict[Any, str] = {}
    untold = [step for step in run if step[0] == "decide"]
    for step in run[: -len(untold)]:
        match step:
            case "prepare", s, _, b:
                asker[b] = s.uid
                yield Row(s.uid, f"begins round {b}")
            case "promise", s, b:
                report = "nothing" if s.accepted == NONE else f"{s.accepted} {s.value.content}"
                if s.uid != asker[b]:
                    yield Row(asker[b], f"Prepare {b}", s.uid)
                yield Row(s.uid, f"Promise {b} {report}", asker[b])
            case "propose", s, b, v, quorum, _, _:
                asker[b, v] = s.uid
                yield Row(s.uid, f"relies on {_names(quorum)}; proposes {v.content}")
            case "accept", s, b, v:
                if asker.get((b, v), s.uid) != s.uid:
                    yield Row(asker[b, v], f"Accept {b} {v.content}", s.uid)
                yield Row(s.uid, f"accepts {v.content} under {b}")
        world.takes(step)
        for decision in [each for each in untold if each[2].requests or each[2].votes]:
            if world.takes(decision):
                untold.remove(decision)
                _, b, v, quorum = decision
                yield Row("", f"{v.content} counts as chosen under {b}, by {_names(quorum)}")


def _names(quorum: frozenset[Any]) -> str:
    return format_names(sorted(s.uid for s in quorum))
