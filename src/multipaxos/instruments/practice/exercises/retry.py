"""Retransmission and backoff."""

from collections.abc import Callable
from random import Random
from typing import Any

from typing_extensions import override

from composable_paxos import Prepare
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link
from multipaxos.chain.strategy import Strategy
from multipaxos.instruments.practice.exercise import Case, Exercise, Run, runs_by_chance
from multipaxos.instruments.practice.solution import Solution, SolutionError, is_duration
from multipaxos.strategies.resolution import Resolving

SKELETON = '''\
"""
Retransmission and backoff.

The rule (Paxos Made Simple, sections 2.1 and 2.4): messages can be lost, so a proposer repeats what
is not answered. And two proposers can keep each other from finishing for ever, each with a number
above the other's. Randomness breaks the tie: a round's loser waits for a random time, drawn from
a range that doubles with each lost round, up to some seconds.

These functions decide only the timing. A mistake in them cannot get two values chosen, but it can
keep any from being chosen.
"""

from multipaxos.instruments.practice.exercises.retry import Proposer


def round_began(proposer: Proposer) -> None:
    """
    Called when a round has begun: its request has just been sent to all.

    proposer.wait(seconds) schedules time_is_up. Only the newest wait counts, and none is
    left when a value is chosen. A server answers within a few milliseconds, if at all.
    """
    raise NotImplementedError


def round_lost(proposer: Proposer) -> None:
    """
    Called when too many servers refuse the round, because of a higher number.

    proposer.lost_rounds is how many were lost so far, this one included.
    proposer.random is a random.Random, a different one for each server.
    """
    raise NotImplementedError


def time_is_up(proposer: Proposer) -> None:
    """
    Called when a wait is over.

    proposer.is_lost tells whether the round is lost.
    proposer.begin_round() begins the next one, with a higher number.
    proposer.repeat() sends the round's request to all once more.
    """
    raise NotImplementedError
'''

SHORTEST_SECONDS = 0.001
PATIENT, IMPATIENT = 0.05, 30.0
"""Retransmitting sooner floods the network; retransmitting later keeps clients waiting."""


class Proposer:
    """
    The solution's interface.

    State: the number of rounds lost on this link, and whether the current one is lost.
    """

    def __init__(
        self,
        *,
        on_wait: Callable[[float], None],
        on_begin: Callable[[], None],
        on_repeat: Callable[[], None],
        random: Random,
    ) -> None:
        """Start with no lost rounds; the arguments implement the methods."""
        self._on_wait = on_wait
        self._on_begin = on_begin
        self._on_repeat = on_repeat
        self.random = random
        self.lost_rounds = 0
        self.is_lost = False

    def wait(self, seconds: float) -> None:
        """Call ``time_is_up`` after *seconds*, and no earlier."""
        if not is_duration(seconds):
            raise SolutionError(f"wait takes a number of seconds, not {seconds!r}")
        self._on_wait(max(seconds, SHORTEST_SECONDS))

    def begin_round(self) -> None:
        """Begin the next round."""
        self._on_begin()

    def repeat(self) -> None:
        """
        Retransmit the round's request to all servers.

        If a server has refused it, start a new round instead: that server will never grant this
        number, and the others may be down.
        """
        self._on_repeat()


class Retrying(Resolving):
    """Drives a link to a decision, with the timing of retry.py."""

    strategy = Strategy(inside="sync")
    solution: Solution

    def __init__(self, **arguments: Any) -> None:
        """Begin idle."""
        super().__init__(**arguments)
        self.proposer = self._new_proposer()

    def _new_proposer(self) -> Proposer:
        return Proposer(
            on_wait=self._let_wait,
            on_begin=self._begin_round,
            on_repeat=self._repeat_request,
            random=self.rng,
        )

    def _let_wait(self, seconds: float) -> None:
        timers = (Timer.RETRANSMIT, Timer.BACKOFF)
        running, other = reversed(timers) if self.proposer.is_lost else timers
        self.cancel_timer(other)
        self.set_timer(running, seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        self.proposer = self._new_proposer()
        super().instance_began(learned=learned)

    @override
    def start_round(self) -> None:
        super().start_round()
        self.cancel_timer(Timer.RETRANSMIT)
        self.proposer.is_lost = False
        self.solution.ask("round_began", self.proposer, gives=object)

    @override
    def round_lost(self, prepare: Prepare) -> None:
        """Wait as the solution says, instead of calling super()."""
        self.proposer.is_lost = True
        self.proposer.lost_rounds += 1
        self.cancel_timer(Timer.RETRANSMIT)
        self.solution.ask("round_lost", self.proposer, gives=object)

    @override
    def timeout(self, timer: Timer) -> None:
        if timer in (Timer.RETRANSMIT, Timer.BACKOFF):
            self.solution.ask("time_is_up", self.proposer, gives=object)
        else:
            super().timeout(timer)

    def _repeat_request(self) -> None:
        request = self.paxos.request_in_flight()
        if self.paxos.refused_by:
            self._begin_round()
        elif request is not None:
            self.broadcast(request)


# -- cases -----------------------------------------------------------------------------------------


def _watched(solution: Solution, function: str, *, lost: int = 0, seed: int = 0) -> str:
    """Return what *solution* does when *function* is called, in words."""
    did: list[str] = []

    def wait(seconds: float) -> None:
        is_sensible = lost or PATIENT <= seconds <= IMPATIENT
        did.append("wait" if is_sensible else f"wait {seconds:g} s")

    proposer = Proposer(
        on_wait=wait,
        on_begin=lambda: did.append("begin a round"),
        on_repeat=lambda: did.append("repeat"),
        random=Random(seed),
    )
    proposer.lost_rounds, proposer.is_lost = lost, lost > 0
    solution.ask(function, proposer, gives=object)
    return " and ".join(sorted(did)) or "nothing"


def _waits(solution: Solution, *, lost: int) -> list[float]:
    """Return the waits of twenty proposers after the given number of lost rounds."""
    waits: list[float] = []
    for seed in range(20):
        proposer = Proposer(
            on_wait=waits.append,
            on_begin=lambda: None,
            on_repeat=lambda: None,
            random=Random(seed),
        )
        proposer.lost_rounds, proposer.is_lost = lost, True
        solution.ask("round_lost", proposer, gives=object)
    return waits or [0.0]


def _spread(solution: Solution) -> str:
    return "for different times" if len(set(_waits(solution, lost=3))) > 1 else "equally long"


def _growth(solution: Solution) -> str:
    early, late = max(_waits(solution, lost=1)), max(_waits(solution, lost=7))
    return "a wider range" if late > early else "the same range"


def _bound(solution: Solution) -> str:
    longest = max(_waits(solution, lost=60))
    return "some seconds" if longest <= IMPATIENT else f"up to {longest:.3g} s"


EXERCISE = Exercise(
    title="Retransmission and backoff",
    level=7,
    skeleton=SKELETON,
    functions=("round_began", "round_lost", "time_is_up"),
    cases=(
        Case(
            situation="A round has begun. What does its proposer do?",
            ask=lambda solution: _watched(solution, "round_began"),
            answer="wait",
            hint="The request may be lost: wait, long enough for an answer, and look again.",
        ),
        Case(
            situation="No majority has answered in time.",
            ask=lambda solution: _watched(solution, "time_is_up"),
            answer="repeat and wait",
            hint="What is repeated may be lost as well.",
        ),
        Case(
            situation="A round was lost, and the wait after it is over.",
            ask=lambda solution: _watched(solution, "time_is_up", lost=1),
            answer="begin a round",
            hint="The old number will never be granted.",
        ),
        Case(
            situation="Two proposers have lost their third round at the same time. They wait ...",
            ask=_spread,
            answer="for different times",
            hint="Equal waits collide again: draw the time from proposer.random.",
        ),
        Case(
            situation="One proposer has lost one round, another seven. The second draws from ...",
            ask=_growth,
            answer="a wider range",
            hint="The more rounds were lost, the more time somebody needs to finish.",
        ),
        Case(
            situation="A proposer has lost 60 rounds. How long does it wait?",
            ask=_bound,
            answer="some seconds",
            hint="A range that doubles for ever soon lasts for years: give it an upper limit.",
        ),
    ),
    mixin=Retrying,
    settings=("without resolution",),
    attacks=(
        Run(
            script="""
# For ten seconds the network loses everything that A sends.
propose A x as ann/1
advance 10s
drop all
# Then it recovers.
flow
advance 60s
expect answered ann/1
""",
            otherwise="some messages were lost, and a minute later Ann has no answer",
            hint="Any message may be lost, even a retransmission.",
        ),
        Run(
            script="""
# A and C both have B's promise, one after the other.
propose A x
deliver A->B Prepare, B->A Promise
propose C y
deliver C->B Prepare, B->C Promise
# A is too late, and is refused. If it retries at once, C will be too late.
deliver A->B Accept, A->C Accept, B->A Nack, C->A Nack
deliver A->B Prepare, B->A Promise
deliver C->B Accept, C->A Accept, B->C Nack, A->C Nack
deliver C->B Prepare, B->C Promise
deliver A->B Accept, A->C Accept, B->A Nack, C->A Nack
deliver A->B Prepare, B->A Promise
expect chosen 1
""",
            otherwise="A and C undo each other's rounds, and nothing is ever chosen",
            hint="The loser of a round must give the other one time to finish.",
        ),
        runs_by_chance(hint="Think of messages that are lost, and of servers that come back."),
    ),
)
