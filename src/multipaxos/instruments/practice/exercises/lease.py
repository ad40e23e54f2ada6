"""Exercise: the student times a master's lease so that it is safe despite clock drift."""

from collections.abc import Iterator
from dataclasses import dataclass

from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Link
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.instruments.practice.exercise import Case, Exercise, Run, runs_by_chance
from multipaxos.instruments.practice.solution import Solution, SolutionError, is_duration

SKELETON = '''\
"""
A lease.

The rule (Gray and Cheriton, Leases, 1989): the servers have elected a
master, which answers reads alone for a while. Until that is over, the
others elect nobody else: otherwise two servers would answer, and one of
them with an old value.

Nobody can compare two clocks. Each server measures time by its own, and any
clock may be wrong by a fraction, clock_error: with 0.01, 10 s on a clock
take from 9.9 to 10.1 s; it is never above 0.2. And news takes a while,
nobody knows how long: the others may know of an election before the master
does.

So the master must be the first to stop, in each run. It may stop early, or
the others may wait longer, or both. With good clocks, keep both times
between half the lease and twice the lease.
"""

from multipaxos.instruments.practice.exercises.lease import Server


def asked(server: Server) -> None:
    """
    Called when this server asks the others to elect it: its request leaves
    now.

    server.trust(seconds) lets it answer reads alone once it is elected, for
    that many seconds from now. A later call restarts the count.
    server.lease_seconds is how long a lease is to last; server.clock_error
    is the fraction above.
    """
    raise NotImplementedError


def elected(server: Server) -> None:
    """
    Called when this server learns of its election. There may be nothing to
    do.
    """
    raise NotImplementedError


def other_elected(server: Server) -> None:
    """
    Called when this server learns that another one is the master.

    It is called after a restart, too: a server that was down does not know
    how long ago that was.
    server.refuse_rivals(seconds) keeps this server from helping anybody
    else for that long.
    """
    raise NotImplementedError
'''

LEASE_SECONDS = 10.0
CLOCK_ERROR = 0.01
TIMER_SECONDS_MIN = 0.001
ROUNDING_TOLERANCE = 1e-12
PLACEHOLDER_TIMER_SECONDS = LEASE_SECONDS
"""Duration of a lease timer that the solution has not set yet; it must outlast the election."""
OWN_LEASE_TIMERS = (Timer.LEASE_LEFT, Timer.LEASE_RIGHT)
"""A master alternates between two timers: for its current lease, and for the requested lease."""


@dataclass
class Server:
    """The solution's interface."""

    lease_seconds: float
    """How long a lease is to last."""
    clock_error: float
    """The fraction by which any clock may be wrong."""
    trusted_seconds: float | None = None
    """The argument of the solution's last call to trust the lease; None if it made none."""
    refused_seconds: float | None = None
    """The argument of the solution's last call to :meth:`refuse_rivals`; None if it made none."""

    def trust(self, seconds: float) -> None:
        """Once elected, answer reads alone until *seconds* from now."""
        self.trusted_seconds = _validate_seconds("trust", seconds)

    def refuse_rivals(self, seconds: float) -> None:
        """Refuse everyone but the master for the next *seconds*."""
        self.refused_seconds = _validate_seconds("refuse_rivals", seconds)


def _validate_seconds(name: str, seconds: float) -> float:
    if not is_duration(seconds):
        raise SolutionError(f"{name} takes a number of seconds, not {seconds!r}")
    return max(seconds, TIMER_SECONDS_MIN)


def _call_solution(
    solution: Solution, event: str, lease: float = LEASE_SECONDS, clock_error: float = CLOCK_ERROR
) -> Server:
    """Call the solution's function *event*, and return the interface that recorded its calls."""
    server = Server(lease, clock_error)
    solution.ask(event, server)
    return server


class Leasing(BaseReplicatedValue):
    """Times leases as lease.py says."""

    strategy = Strategy(needs=("master",))  # This mixin needs the mixin that elects a master.
    solution: Solution
    was_timer_started = False
    """Whether the solution started the lease timer when this server last ran for master."""

    @override
    def set_timer(self, timer: Timer, seconds: float) -> None:
        if timer in OWN_LEASE_TIMERS:
            trusted = _call_solution(self.solution, "asked").trusted_seconds
            self.was_timer_started = trusted is not None
            seconds = PLACEHOLDER_TIMER_SECONDS if trusted is None else trusted
        elif timer is Timer.FOREIGN_LEASE:  # Another server's lease.
            refused = _call_solution(self.solution, "other_elected").refused_seconds
            seconds = refused or TIMER_SECONDS_MIN
        super().set_timer(timer, seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        old_lease = self.lease
        super().instance_began(learned=learned)
        if self.lease is not None and self.lease is not old_lease:
            trusted = _call_solution(self.solution, "elected").trusted_seconds
            if trusted is not None or not self.was_timer_started:
                super().set_timer(self.lease, trusted or TIMER_SECONDS_MIN)


# -- cases -----------------------------------------------------------------------------------------


def _duration_case(event: str, situation: str, hint: str, lease: float = LEASE_SECONDS) -> Case:
    """Return a test case: *event* must set a time between half the lease and twice the lease."""
    action = "trusts its lease" if event == "asked" else "refuses rivals"
    answer = f"{action} for {lease / 2:g} to {2 * lease:g} s"

    def ask(solution: Solution) -> str:
        server = _call_solution(solution, event, lease)
        seconds = server.trusted_seconds if event == "asked" else server.refused_seconds
        if seconds is None:
            return f"never {action}"
        if lease / 2 <= seconds <= 2 * lease:
            return answer
        return f"{action} for {seconds:.4g} s"

    return Case(situation=situation, ask=ask, answer=answer, hint=hint)


def _late_trust_case(event: str, situation: str, hint: str) -> Case:
    """Return a test case: *event* must not start the lease timer, because it comes too late."""
    answer = "begins no new count for its own lease"

    def ask(solution: Solution) -> str:
        seconds = _call_solution(solution, event).trusted_seconds
        is_harmless = seconds is None or (seconds == TIMER_SECONDS_MIN and event == "other_elected")
        return answer if is_harmless else f"trusts its lease for {seconds:.4g} s from now"

    return Case(situation=situation, ask=ask, answer=answer, hint=hint)


def _margin_case(lease: float, clock_error: float) -> Case:
    """Return a test case: the lease must end on a slow master before it ends on a fast follower."""
    answer = "the master stops first"

    def ask(solution: Solution) -> str:
        follower = _call_solution(solution, "other_elected", lease, clock_error)
        refused = follower.refused_seconds or 0.0
        master = _call_solution(solution, "asked", lease, clock_error)
        trusted = master.trusted_seconds or 0.0
        master_seconds = trusted * (1 + clock_error)
        follower_seconds = refused * (1 - clock_error)
        if master_seconds <= follower_seconds * (1 + ROUNDING_TOLERANCE):
            return answer
        return (
            f"the master stops after {master_seconds:.7g} s, the others after "
            f"{follower_seconds:.7g} s"
        )

    return Case(
        situation=(
            f"The lease is {lease:g} s, and clock_error is {clock_error:g}. The master's clock is "
            "slow, and those of the others are fast."
        ),
        ask=ask,
        answer=answer,
        hint="The slowest clock needs seconds * (1 + clock_error) to count that many seconds, and "
        "the fastest only seconds * (1 - clock_error).",
    )


def _variations() -> Iterator[Case]:
    yield _late_trust_case(
        "other_elected", "A server learns that another one is master.", "It has no lease to trust."
    )
    for lease in (LEASE_SECONDS, 60.0, 4.0):
        for clock_error in (0.1, 0.2, CLOCK_ERROR, 0.001, 0.0):
            yield _margin_case(lease, clock_error)
        hint = "Work the time out from server.lease_seconds."
        yield _duration_case("asked", f"A server asks for a lease of {lease:g} s.", hint, lease)
        situation = f"A server learns that another one is master, for {lease:g} s."
        yield _duration_case("other_elected", situation, hint, lease)


HINT = "Whatever the clocks and the network do, the master must stop before the others do."

# The long intervals keep periodic catch-up ("sync") and retransmissions out of the scenarios.
ELECTION_SETTINGS = """
set lease_seconds 10
set renewal_head_start_seconds 1
set election_seconds_max 0.01
set sync_seconds 1000
set retransmit_seconds 100
"""

EXERCISE = Exercise(
    title="A lease",
    level=9,
    skeleton=SKELETON,
    functions=("asked", "elected", "other_elected"),
    cases=(
        _duration_case(
            "asked",
            "A server asks the others to elect it, for a lease of 10 s.",
            "Count from here: later on, the others may have known of it for seconds.",
        ),
        _late_trust_case(
            "elected",
            "A server learns that it was elected.",
            "The others may have known of it for seconds. Only the time before it asked is "
            "certainly earlier than theirs.",
        ),
        _duration_case(
            "other_elected",
            "A server learns that another one is master, for 10 s.",
            "The master relies on the whole lease.",
        ),
        _margin_case(LEASE_SECONDS, CLOCK_ERROR),
    ),
    variations=_variations,
    mixin=Leasing,
    settings=("master",),
    attacks=(
        Run(
            script=f"""{ELECTION_SETTINGS}
# A asks to be master, and is elected. B and C know it at once, A hears of it 0.8 s later.
fire A election
deliver A->B Prepare, A->C Prepare, B->A Promise
deliver A->B Accept, A->C Accept
deliver B->C Accepted, C->B Accepted
advance 800ms
deliver B->A Accepted
# A is cut off. When the lease has run out, B and C elect another master.
drop *->* *
partition A | B C
advance 9.3s
deliver all
""",
            hint=HINT,
        ),
        Run(
            script=f"""{ELECTION_SETTINGS}
# A's clock is slow, those of B and C are fast, as much as is allowed.
clock A 0.99
clock B 1.01
clock C 1.01
fire A election
deliver all
# A is cut off. When the lease has run out, B and C elect another master.
partition A | B C
advance 9.95s
deliver all
""",
            hint=HINT,
        ),
        runs_by_chance(hint=HINT),  # Random faults.
    ),
)
