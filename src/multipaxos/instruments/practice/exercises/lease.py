"""A lease."""

from typing import Any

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

The rule (Gray and Cheriton, Leases, 1989): the servers have elected a master, which answers reads
alone for a while. Until that is over, the others elect nobody else: otherwise two servers would
answer, and one of them with an old value.

Nobody can compare two clocks. Each server measures time by its own, and any clock may be wrong by a
fraction, clock_error: with 0.01, 10 s on a clock take from 9.9 to 10.1 s. And news takes a
while, nobody knows how long: the others may know of an election before the master does.

So the master must be the first to stop, in each run.
"""

from multipaxos.instruments.practice.exercises.lease import Server


def asked(server: Server) -> None:
    """
    Called when this server asks the others to elect it: its request leaves now.

    server.trust(seconds) lets it answer reads alone once it is elected, for that many seconds
    from now. A later call restarts the count.
    server.lease_seconds is how long a lease is to last; server.clock_error is the fraction above.
    """
    raise NotImplementedError


def elected(server: Server) -> None:
    """Called when this server learns of its election. There may be nothing to do."""
    raise NotImplementedError


def other_elected(server: Server) -> None:
    """
    Called when this server learns that another one is the master.

    It is called after a restart, too: a server that was down does not know how long ago that was.
    server.refuse_rivals(seconds) keeps this server from helping anybody else for that long.
    """
    raise NotImplementedError
'''

LEASE_SECONDS = 10.0
CLOCK_ERROR = 0.01
HELD_SECONDS = LEASE_SECONDS * (1 - CLOCK_ERROR) / (1 + CLOCK_ERROR)
"""A slow clock needs as long for this as a fast one for the whole lease."""
AT_ONCE = 0.001
UNTURNED = LEASE_SECONDS
"""Duration of a lease timer that the solution has not set yet; it must outlast the election."""
HOURGLASSES = (Timer.HOURGLASS_LEFT, Timer.HOURGLASS_RIGHT)


class Server:
    """The solution's interface. State: the argument of each method's last call, or None."""

    lease_seconds = LEASE_SECONDS
    clock_error = CLOCK_ERROR

    def __init__(self) -> None:
        """Begin with nothing called."""
        self.trusted_seconds: float | None = None
        self.refused_seconds: float | None = None

    def trust(self, seconds: float) -> None:
        """Once elected, answer reads alone until *seconds* from now."""
        self.trusted_seconds = _checked("trust", seconds)

    def refuse_rivals(self, seconds: float) -> None:
        """Refuse everyone but the master for the next *seconds*."""
        self.refused_seconds = _checked("refuse_rivals", seconds)


def _checked(name: str, seconds: float) -> float:
    if not is_duration(seconds):
        raise SolutionError(f"{name} takes a number of seconds, not {seconds!r}")
    return max(seconds, AT_ONCE)


def _tell(solution: Solution, event: str) -> Server:
    """Tell *solution* of *event*, and return what it used."""
    server = Server()
    solution.ask(event, server, gives=object)
    return server


class Leasing(BaseReplicatedValue):
    """
    Times leases as lease.py says.

    State: whether the solution started the lease timer when the latest bid was sent.
    """

    strategy = Strategy(needs=("master",))
    solution: Solution

    def __init__(self, **arguments: Any) -> None:
        """Begin without a bid."""
        super().__init__(**arguments)
        self.was_turned = False

    @override
    def set_timer(self, timer: Timer, seconds: float) -> None:
        if timer in HOURGLASSES:
            trusted = _tell(self.solution, "asked").trusted_seconds
            self.was_turned = trusted is not None
            seconds = UNTURNED if trusted is None else trusted
        elif timer is Timer.FOREIGN_LEASE:
            seconds = _tell(self.solution, "other_elected").refused_seconds or AT_ONCE
        super().set_timer(timer, seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        before = self.lease
        super().instance_began(learned=learned)
        if self.lease is not None and self.lease is not before:
            trusted = _tell(self.solution, "elected").trusted_seconds
            if trusted is not None or not self.was_turned:
                super().set_timer(self.lease, trusted or AT_ONCE)


# -- cases -----------------------------------------------------------------------------------------


def _told(solution: Solution, event: str) -> str:
    server = _tell(solution, event)
    trusted, refused = server.trusted_seconds, server.refused_seconds
    did = []
    if trusted is not None:
        is_good = LEASE_SECONDS / 2 <= trusted <= HELD_SECONDS + AT_ONCE
        did.append(f"trusts its lease for {'9.8' if is_good else format(trusted, '.4g')} s")
    if refused is not None:
        is_good = LEASE_SECONDS <= refused <= 2 * LEASE_SECONDS
        did.append(f"refuses rivals for {'10' if is_good else format(refused, '.4g')} s")
    return " and ".join(did) or "nothing"


HINT = "Whatever the clocks and the network do, the master must stop before the others do."

ELECTION = """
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
        Case(
            situation="A server asks the others to elect it, for a lease of 10 s.",
            ask=lambda solution: _told(solution, "asked"),
            answer="trusts its lease for 9.8 s",
            hint="Count from here, and stop so that the slowest clock ends before the fastest: "
            "10 (1 - 0.01) / (1 + 0.01).",
        ),
        Case(
            situation="It learns that it was elected.",
            ask=lambda solution: _told(solution, "elected"),
            answer="nothing",
            hint="The others may have known of it for seconds. Only the time before it asked is "
            "certainly earlier than theirs.",
        ),
        Case(
            situation="A server learns that another one is master, for 10 s.",
            ask=lambda solution: _told(solution, "other_elected"),
            answer="refuses rivals for 10 s",
            hint="The master relies on the whole lease.",
        ),
    ),
    mixin=Leasing,
    settings=("master",),
    attacks=(
        Run(
            script=f"""{ELECTION}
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
            script=f"""{ELECTION}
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
        runs_by_chance(hint=HINT),
    ),
)
