"""
The classes that define an exercise, in which a student writes a part of Paxos.

Each exercise is a file with an :class:`Exercise` called ``EXERCISE``. The file's name is also the
name of the exercise and of the student's file. An attack tests a solution in a simulated cluster.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from composable_paxos import PaxosInstance, PeerID, Quorums
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.practice.solution import Solution


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """
    A test case: *ask* calls the solution's functions, and must return *answer*.

    *situation* describes the case, and *hint* is shown if it fails. If several answers are right,
    *accepts* recognizes them, and *answer* describes them.
    """

    situation: str
    ask: Callable[[Solution], object]
    answer: object
    hint: str
    accepts: Callable[[Any], bool] | None = None

    def is_right(self, answer: object) -> bool:
        """Return whether *answer* passes."""
        return answer == self.answer if self.accepts is None else self.accepts(answer)


FALSY_VALUES = ("", 0)
"""Valid values that ``if value`` and ``value or other`` mistake for None."""


STATES_MAX = 6_000
"""Enough states for every known mistake to lead to two chosen values."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Orders:
    """
    An attack: every order of events among *servers* that agree on one value.

    Two of them propose, up to *crashes* crash, and any message may be lost, delayed or duplicated.
    The search is breadth-first, up to *states_max* states.
    """

    hint: str
    servers: int = 3
    crashes: int = 0
    states_max: int = STATES_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """
    An attack: a simulation *script*, run once or with a number of *seeds*.

    The solution is wrong if an invariant breaks or an expectation fails; *otherwise* explains such
    a failure. If the script delivers a message that the solution never sent, the attack does not
    apply.
    """

    script: str
    hint: str
    otherwise: str = "the outcome is not the expected one"
    seeds: int = 1


def runs_by_chance(*, hint: str, patience_seconds: int = 10) -> Run:
    """Return an attack with random faults. Then a request has *patience_seconds* to finish."""
    return Run(
        script=f"""
# Clients ask. For four seconds messages are lost, servers crash and the network splits.
clients 3 4 4s
faults rough 4s
advance 15s
# The faults stop.
propose A last as ann/1
advance {patience_seconds}s
expect answered ann/1
""",
        otherwise=f"the faults are over, and Ann has no answer after {patience_seconds} s",
        hint=hint,
        seeds=3,
    )


Attack: TypeAlias = Orders | Run


@dataclass(frozen=True, slots=True, kw_only=True)
class Exercise:
    """
    A part of the protocol for a student to write.

    *level* orders the exercises, easiest first. *skeleton* is the student's starter file: it states
    the rule and leaves *functions* unwritten. The *cases* run first. Then come the
    *variations*, which are more cases, generated to vary what a solution might hard-code; and then
    the *attacks*.

    The functions plug into a server as the *roles* of single-decree Paxos (proposer, acceptor and
    learner), as the *quorums*, or as the replica's outermost *mixin*. Roles and mixin find the
    solution in their attribute *solution*. *settings* are the first lines of each script, which
    configure the simulated cluster.
    """

    title: str
    level: int
    skeleton: str
    functions: tuple[str, ...]
    cases: Sequence[Case]
    attacks: Sequence[Attack]
    variations: Callable[[], Iterable[Case]] = tuple
    roles: type[PaxosInstance] | None = None
    quorums: Callable[[Solution, Collection[PeerID]], Quorums] | None = None
    mixin: type[BaseReplicatedValue] | None = None
    settings: Sequence[str] = field(default=())


Exercises: TypeAlias = Mapping[str, Exercise]
"""Exercises by name, the easiest first."""
