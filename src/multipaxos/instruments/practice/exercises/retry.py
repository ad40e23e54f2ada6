"""Exercise: the student writes a proposer's retransmission and backoff."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import product
from random import Random
from statistics import mean, median
from typing import Any, Self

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

The rule (Paxos Made Simple, sections 2.1 and 2.4): messages can be lost, so
a proposer repeats what is not answered. And two proposers can keep each
other from finishing for ever, each with a number above the other's.
Randomness breaks the tie: a round's loser waits for a random time, drawn
from a range that doubles with each lost round, up to some seconds.

These functions decide only the timing. A mistake in them cannot get two
values chosen, but it can keep any from being chosen.
"""

from multipaxos.instruments.practice.exercises.retry import Proposer


def round_began(proposer: Proposer) -> None:
    """
    Called when a round has begun: its request has just been sent to all.

    proposer.wait(seconds) schedules time_is_up. Only the newest wait
    counts, and none is left when a value is chosen. A server answers within
    a few milliseconds, if at all: wait at least 20 ms, and never more than
    30 s.
    """
    raise NotImplementedError


def round_lost(proposer: Proposer) -> None:
    """
    Called when too many servers refuse the round, because of a higher
    number.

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

TIMER_SECONDS_MIN = 0.001
WAIT_SECONDS_MIN = 0.02
WAIT_SECONDS_MAX = 30.0
"""Retransmitting sooner floods the network; retransmitting later keeps clients waiting."""
ROUND_SECONDS = 0.004
MANY_ROUNDS = 100
GROWTH_MIN = 1.25
"""The mean wait must grow by this factor, which exceeds the sampling noise."""


@dataclass(kw_only=True, eq=False)
class Proposer:
    """
    What a solution can use, as the skeleton describes it.

    If a server has refused the round, *repeat* begins a new one instead: that server will never
    grant this number, and the others may be down.
    """

    on_wait: Callable[[float], None]
    begin_round: Callable[[], None]
    repeat: Callable[[], None]
    random: Random
    lost_rounds: int = 0
    is_lost: bool = False

    def wait(self, seconds: float) -> None:
        """Call ``time_is_up`` after *seconds*, and no earlier."""
        if not is_duration(seconds):
            raise SolutionError(f"wait takes a number of seconds, not {seconds!r}")
        self.on_wait(max(seconds, TIMER_SECONDS_MIN))


class Retrying(Resolving):
    """Drives a link to a decision, with the timing of retry.py."""

    # This mixin directly follows the catch-up mixin, "sync", in the method resolution order.
    strategy = Strategy(inside="sync")
    solution: Solution

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.proposer = self._new_proposer()

    def _new_proposer(self) -> Proposer:
        return Proposer(
            on_wait=self._start_wait_timer,
            begin_round=self._begin_round,
            repeat=self._repeat_request,
            random=self.rng,
        )

    def _start_wait_timer(self, seconds: float) -> None:
        if self.proposer.is_lost:
            self.cancel_timer(Timer.RETRANSMIT)
            self.set_timer(Timer.BACKOFF, seconds)
        else:
            self.cancel_timer(Timer.BACKOFF)
            self.set_timer(Timer.RETRANSMIT, seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        self.proposer = self._new_proposer()
        super().instance_began(learned=learned)

    @override
    def start_round(self) -> None:
        super().start_round()
        self.cancel_timer(Timer.RETRANSMIT)
        self.proposer.is_lost = False
        self.solution.ask("round_began", self.proposer)

    @override
    def round_lost(self, prepare: Prepare) -> None:
        """Wait as the solution says, instead of calling super()."""
        self.proposer.is_lost = True
        self.proposer.lost_rounds += 1
        self.cancel_timer(Timer.RETRANSMIT)
        self.solution.ask("round_lost", self.proposer)

    @override
    def timeout(self, timer: Timer) -> None:
        if timer in (Timer.RETRANSMIT, Timer.BACKOFF):
            self.solution.ask("time_is_up", self.proposer)
        else:
            super().timeout(timer)

    def _repeat_request(self) -> None:
        request = self.paxos.request_in_flight()
        if self.paxos.refused_by:
            self._begin_round()
        elif request is not None:
            self.broadcast(request)


# -- cases -----------------------------------------------------------------------------------------


class _ProposerHarness:
    """
    One proposer without a network, which remembers whatever a solution stores on it.

    *actions* holds what the solution did in the latest call, and *wait_seconds* its last wait.
    """

    def __init__(self, solution: Solution, seed: int, *, lost_rounds: int = 0) -> None:
        """Begin a round, after *lost_rounds* rounds."""
        self._solution = solution
        self.actions: set[str] = set()
        self.wait_seconds = 0.0
        self._proposer = Proposer(
            on_wait=self._wait,
            begin_round=lambda: self.actions.add("begin a round"),
            repeat=lambda: self.actions.add("repeat"),
            random=Random(seed),
        )
        self.call("round_began")
        for _ in range(lost_rounds):
            self.lose_round().call("time_is_up")
            self._proposer.is_lost = False
            self.call("round_began")

    def call(self, function: str) -> Self:
        self.actions = set()
        self.wait_seconds = 0.0
        self._solution.ask(function, self._proposer)
        return self

    def lose_round(self) -> Self:
        self._proposer.is_lost = True
        self._proposer.lost_rounds += 1
        return self.call("round_lost")

    def _wait(self, seconds: float) -> None:
        self.actions.add("wait")
        self.wait_seconds = seconds


def _observe_actions(solution: Solution, *, lost_rounds: int = 0, timeouts: int = 0) -> str:
    """Return what proposers do after *lost_rounds* rounds, and this many *timeouts* in the next."""
    harnesses = [_ProposerHarness(solution, seed, lost_rounds=lost_rounds) for seed in range(9)]
    for harness, _ in product(harnesses, range(timeouts)):
        harness.call("time_is_up")
    # A solution may randomize its waits or its actions.
    actions = min((proposer.actions for proposer in harnesses), key=len)
    waits = [proposer.wait_seconds for proposer in harnesses]
    seconds = max(waits) if max(waits) > WAIT_SECONDS_MAX else median(waits)
    if "wait" in actions and not WAIT_SECONDS_MIN <= seconds <= WAIT_SECONDS_MAX:
        actions = actions - {"wait"} | {f"wait {seconds:.3g} s"}
    return _format_actions(actions)


def _format_actions(actions: set[str]) -> str:
    return " and ".join(sorted(actions)) or "nothing"


def _actions_after_backoff(solution: Solution, *, lost_rounds: int = 1) -> str:
    harness = _ProposerHarness(solution, 0, lost_rounds=lost_rounds - 1)
    harness.lose_round()
    actions = harness.call("time_is_up").actions
    # The new round sets a wait of its own.
    return _format_actions(actions - {"wait"} or actions)


def _sample_waits(solution: Solution, *, lost_rounds: int, proposers: int = 10) -> list[float]:
    """Return how long some *proposers* wait after the given number of lost rounds."""
    return [
        _ProposerHarness(solution, seed, lost_rounds=lost_rounds - 1).lose_round().wait_seconds
        for seed in range(proposers)
    ]


def _describe_jitter(solution: Solution, *, lost_rounds: int = 3, seconds_min: float = 0.0) -> str:
    waits = _sample_waits(solution, lost_rounds=lost_rounds)
    return "for different times" if max(waits) - min(waits) > seconds_min else "equally long"


def _describe_growth(solution: Solution) -> str:
    early = mean(_sample_waits(solution, lost_rounds=1, proposers=200))
    late = mean(_sample_waits(solution, lost_rounds=7, proposers=200))
    return "a wider range" if late > GROWTH_MIN * early else "the same range"


def _describe_longest_wait(solution: Solution) -> str:
    longest = max(_sample_waits(solution, lost_rounds=MANY_ROUNDS))
    return "some seconds" if longest <= WAIT_SECONDS_MAX else f"up to {longest:.3g} s"


def _variations() -> Iterator[Case]:
    """Yield further test cases, which catch a solution that hard-codes the expected answers."""
    yield Case(
        situation="A round has just been lost.",
        ask=lambda solution: _format_actions(_ProposerHarness(solution, 0).lose_round().actions),
        answer="wait",
        hint="The loser of a round must give the other one time to finish.",
    )
    yield Case(
        situation=f"Two proposers have lost {MANY_ROUNDS} rounds at the same time. They wait ...",
        ask=partial(_describe_jitter, lost_rounds=MANY_ROUNDS, seconds_min=ROUND_SECONDS),
        answer="for different times",
        hint="They must differ by more than a round takes. Limit the range, then draw from it.",
    )
    yield Case(
        situation="A round has been repeated 40 times, and still no majority has answered.",
        ask=partial(_observe_actions, timeouts=41),
        answer="repeat and wait",
        accepts=("repeat and wait", "begin a round", "begin a round and wait").__contains__,
        hint="The network may recover at any time: never give up, and never wait for long.",
    )
    for lost_rounds in (2, MANY_ROUNDS):
        yield Case(
            situation=f"After {lost_rounds} lost rounds, another one has begun.",
            ask=partial(_observe_actions, lost_rounds=lost_rounds),
            answer="wait",
            hint="Every request may be lost: wait, long enough for an answer, and look again.",
        )
        yield Case(
            situation=f"After {lost_rounds} lost rounds, no majority answers the next one in time.",
            ask=partial(_observe_actions, lost_rounds=lost_rounds, timeouts=1),
            answer="repeat and wait",
            hint="Nobody has refused this round: look at proposer.is_lost.",
        )
        yield Case(
            situation=(
                f"A proposer has lost {lost_rounds} rounds, and the wait after the last is over."
            ),
            ask=partial(_actions_after_backoff, lost_rounds=lost_rounds),
            answer="begin a round",
            hint="Never give up: a client is waiting.",
        )


EXERCISE = Exercise(
    title="Retransmission and backoff",
    level=7,
    skeleton=SKELETON,
    functions=("round_began", "round_lost", "time_is_up"),
    cases=(
        Case(
            situation="A round has begun. What does its proposer do?",
            ask=_observe_actions,
            answer="wait",
            hint="The request may be lost: wait, long enough for an answer, and look again.",
        ),
        Case(
            situation="No majority has answered in time.",
            ask=partial(_observe_actions, timeouts=1),
            answer="repeat and wait",
            hint="What is repeated may be lost as well.",
        ),
        Case(
            situation="A round was lost, and the wait after it is over.",
            ask=_actions_after_backoff,
            answer="begin a round",
            hint="The old number will never be granted.",
        ),
        Case(
            situation="Two proposers have lost their third round at the same time. They wait ...",
            ask=_describe_jitter,
            answer="for different times",
            hint="Equal waits collide again: draw the time from proposer.random.",
        ),
        Case(
            situation="One proposer has lost one round, another seven. The second draws from ...",
            ask=_describe_growth,
            answer="a wider range",
            hint="The more rounds were lost, the more time somebody needs to finish.",
        ),
        Case(
            situation=f"A proposer has lost {MANY_ROUNDS} rounds. How long does it wait?",
            ask=_describe_longest_wait,
            answer="some seconds",
            hint="A range that doubles for ever soon lasts for years: give it an upper limit.",
        ),
    ),
    variations=_variations,
    mixin=Retrying,
    settings=("without resolution",),  # Turn off Resolving, the built-in mixin for retries.
    # In these scripts, "ann/1" is request 1 of the client Ann, and "flow" turns on automatic
    # delivery. *otherwise* is the message for a failed "expect".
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
        runs_by_chance(
            hint="Think of messages that are lost, and of servers that come back.",
            patience_seconds=180,  # Six of the longest waits that a solution may choose.
        ),
    ),
)
